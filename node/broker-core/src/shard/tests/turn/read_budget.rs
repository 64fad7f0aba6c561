//! Floods and connection storms are read in chunks.

use std::time::Duration;

use bytes::BytesMut;
use verge_mqtt_proto::AckKind;

use crate::shard::api::Output;
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{post, v4, v5, want};
use crate::shard::turn::read_budget::{ACK, PACKET, PIECE, ROWS};

#[test]
fn security_a_flood_of_whatever_packets_has_one_piece_in_a_turn() {
    let mut bed = Bed::new(1);
    let (client, other) = (bed.connect(&v5("flood")), bed.connect(&v5("other")));
    for (one, at_once) in [
        (client.pingreq(), PIECE.div_ceil(PACKET)),
        (client.publish(post("nobody", "m")), PIECE.div_ceil(PACKET)),
        (client.ack(AckKind::Puback, 7), PIECE / ACK),
        (client.ack(AckKind::Pubrel, 7), PIECE / ACK),
    ] {
        let (now, shard) = (bed.clock(), &mut bed.shards[0]);
        // However the bytes were read.
        let used = [3, 5_000].map(|count| shard.handle_bytes(client.conn, &one.repeat(count), now));
        assert_eq!(used.map(|used| used / one.len()), [3, at_once - 3], "{one:x?}");
        assert!(!shard.wants_bytes(client.conn) && !shard.is_turn_full());
        assert_eq!(shard.handle_bytes(other.conn, &other.pingreq(), now), 2);
        shard.end_turn(now);
        assert!(shard.take_has_rested(client.conn) && !shard.take_has_rested(other.conn));
        bed.settle();
    }
}

#[test]
fn security_the_driver_is_told_of_who_gives_the_store_much_to_do() {
    let mut bed = Bed::new(1);
    let client = bed.connect(&v5("flood"));
    let (retained, passing) = (post("t", "m").retain(), post("t", "m"));
    let large = post("t", "x".repeat(50_000).leak()).retain();
    for (what, count, is_told) in [
        (retained, PIECE, true),
        (retained, 3, false),
        (large, 3, true),
        (large, 2, false),
        (passing, PIECE, false),
    ] {
        let (now, shard) = (bed.clock(), &mut bed.shards[0]);
        shard.handle_bytes(client.conn, &client.publish(what).repeat(count), now);
        shard.end_turn(now);
        let is_it =
            |output: &Output| matches!(output, Output::Storing(conn) if *conn == client.conn);
        assert_eq!(shard.turn.outputs.iter().any(is_it), is_told, "{count}");
        bed.settle();
    }
}

#[test]
fn security_the_rows_of_a_publication_count_for_its_piece() {
    let mut bed = Bed::new(1);
    for number in 0..400 {
        let parked = bed.connect(&v5(format!("parked-{number}").leak()).persistent());
        bed.send(parked, parked.subscribe(1, want("t", 1)));
        bed.lose(parked);
    }
    let client = bed.connect(&v5("flood"));
    let all: Vec<u8> = (1..=50).flat_map(|id| client.publish(post("t", "m").q1(id))).collect();
    let now = bed.clock();
    let used = bed.shards[0].handle_bytes(client.conn, &all, now);
    assert_eq!(used * 50 / all.len(), PIECE.div_ceil(PACKET + 400 / ROWS));
}

#[test]
fn a_subscriber_that_acknowledges_what_it_was_sent_is_no_flood() {
    let mut bed = Bed::new(1);
    let (reader, writer) = (bed.connect(&v5("reader")), bed.connect(&v5("writer")));
    bed.send(reader, reader.subscribe(1, want("t", 1)));
    bed.got(reader);
    // As many as its queue holds.
    (1..=8).for_each(|id| bed.send(writer, writer.publish(post("t", "m").q1(id))));
    assert_eq!(bed.got(reader).len(), 8);
    // With its Reason Code, so that each is read by itself.
    let ids = (16_385..16_385 + 8).map(u16::to_be_bytes);
    let due: Vec<u8> = ids.flat_map(|[high, low]| [0x40, 3, high, low, 0]).collect();
    let input = [due.clone(), reader.pingreq().repeat(PIECE)].concat();
    let now = bed.clock();
    let used = bed.shards[0].handle_bytes(reader.conn, &input, now);
    assert_eq!(used, due.len() + 2 * PIECE.div_ceil(PACKET));
}

#[test]
fn nothing_of_a_flood_is_lost_or_out_of_order() {
    let mut bed = Bed::new(1);
    let client = bed.connect(&v5("flood"));
    bed.got(client);
    let mut bytes = BytesMut::new();
    (1..=2_000).for_each(|id| bytes.extend_from_slice(&client.publish(post("t", "m").q1(id))));
    bed.send(client, bytes);
    let answered = bed.got(client);
    assert_eq!(answered.len(), 2_000);
    assert!((1..).zip(&answered).all(|(id, line)| line.starts_with(&format!("puback {id} "))));
}

#[test]
fn security_a_crowd_times_out_a_few_at_a_time_while_messages_go_through() {
    for (is_live, at_once) in [(true, 2), (false, 100)] {
        let mut bed = Bed::new(1);
        let other = bed.connect(&v5("other").keep_alive(0));
        bed.send(other, other.subscribe(1, want("t", 0)));
        let silent = |number| v4(format!("silent-{number}").leak()).keep_alive(2);
        let crowd: Vec<_> = (0..100).map(|number| bed.connect(&silent(number))).collect();
        bed.now += 3_100;
        if is_live {
            bed.send(other, other.publish(post("t", "m")));
        }
        let now = bed.clock();
        assert_eq!(bed.shards[0].look_for_others(now.mono), is_live);
        bed.shards[0].handle_timeout(now);
        bed.settle();
        let ended = |bed: &Bed| crowd.iter().filter(|client| !bed.is_open(**client)).count();
        assert_eq!(ended(&bed), at_once);
        bed.wait(Duration::ZERO);
        assert_eq!(ended(&bed), 100);
    }
}
