//! Packets of many filters, and other long work of one client, while messages go through the node.

use std::time::Duration;

use bytes::BytesMut;

use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, v5, want};
use crate::shard::turn::UNWANTED_AT_ONCE;

/// A node through which a message has just gone, and its publisher.
fn live() -> (Bed, Client) {
    let mut bed = Bed::new(1);
    let other = bed.connect(&v5("other"));
    let now = bed.clock().mono;
    assert!(!bed.shards[0].look_for_others(now));
    bed.send(other, other.publish(post("t/7", "kept").retain()));
    assert!(!bed.shards[0].look_for_others(now), "it was only retained");
    bed.send(other, other.publish(post("other", "goes through")));
    assert!(bed.shards[0].look_for_others(now));
    bed.got(other);
    (bed, other)
}

fn with_filters(count: usize, packet: impl FnOnce(&[&str]) -> BytesMut) -> BytesMut {
    let filters: Vec<String> = (0..count).map(|number| format!("t/{number}")).collect();
    packet(&filters.iter().map(String::as_str).collect::<Vec<_>>())
}

fn subscribe(client: Client, count: usize) -> BytesMut {
    with_filters(count, |filters| client.subscribe_all(1, filters, want("", 0)))
}

fn connected(bed: &mut Bed, name: &'static str) -> Client {
    let client = bed.connect(&v5(name));
    bed.got(client);
    client
}

#[test]
fn others_are_served_between_the_pieces() {
    let (mut bed, other) = live();
    let greedy = connected(&mut bed, "greedy");
    bed.paused = true;
    bed.send(greedy, subscribe(greedy, 1_000));
    bed.turn_once();
    bed.send(other, other.publish(post("t/0", "early").q1(1)));
    bed.turn_once();
    bed.expect(other, &["puback 1"]);
    bed.expect(greedy, &["publish t/0 \"early\""]);
    bed.paused = false;
    bed.settle();
    assert!(bed.got(greedy)[0].starts_with("suback 1"));
}

#[test]
fn retained_messages_that_nobody_is_sent_are_long_work() {
    let (mut bed, other) = live();
    let hoarder = connected(&mut bed, "hoarder");
    bed.send(other, other.subscribe(1, want("wanted", 0)));
    assert!(bed.shards[0].take_is_long(other.conn) && !bed.shards[0].take_is_long(other.conn));
    bed.paused = true;
    for (topic, at_once, is_long) in [("wanted", 20, false), ("unwanted", UNWANTED_AT_ONCE, true)] {
        let (one, now) = (hoarder.publish(post(topic, "m").retain()), bed.clock());
        let used = bed.shards[0].handle_bytes(hoarder.conn, &one.repeat(20), now);
        assert_eq!(used / one.len(), at_once, "{topic}");
        assert_eq!(bed.shards[0].take_is_long(hoarder.conn), is_long, "{topic}");
        bed.turn_once();
    }
}

#[test]
fn a_client_hears_the_same_as_if_all_were_taken_at_once() {
    let heard = |later: Duration| {
        let (mut bed, _) = live();
        let now = bed.clock().mono + later;
        assert_eq!(bed.shards[0].look_for_others(now), later.is_zero());
        let client = connected(&mut bed, "greedy");
        let mut bytes = with_filters(300, |filters| {
            client.subscribe_all(1, &[filters, &["a/#/b", "c/#/d"]].concat(), want("", 0))
        });
        bytes.extend(client.publish(post("t/299", "wanted")));
        bytes.extend(with_filters(301, |filters| client.unsubscribe_all(2, filters)));
        bytes.extend(client.publish(post("t/299", "unwanted")));
        bed.send(client, bytes);
        bed.raw(client)
    };
    let in_turn = heard(Duration::ZERO);
    let says = |text: &str| String::from_utf8_lossy(&in_turn).contains(text);
    assert!(says("kept") && says("wanted") && !says("unwanted"));
    assert!(says("a/#/b") && !says("c/#/d"), "the first that is refused is named");
    assert_eq!(in_turn, heard(Duration::from_secs(1)));
}

#[test]
fn what_is_left_of_a_packet_ends_with_its_connection() {
    let (mut bed, other) = live();
    let first = bed.connect(&v5("greedy").persistent());
    bed.paused = true;
    bed.send(first, subscribe(first, 1_000));
    bed.turn_once();
    bed.lose(first);
    bed.paused = false;
    let second = bed.connect(&v5("greedy").persistent());
    assert_eq!(bed.got(second).len(), 1, "no SUBACK");
    bed.send(other, other.publish(post("t/0", "taken")));
    bed.send(other, other.publish(post("t/999", "not taken")));
    bed.expect(second, &["publish t/0 \"taken\""]);
}

#[test]
fn security_packets_beyond_what_may_wait_are_read_later() {
    let (mut bed, _) = live();
    let clients: Vec<_> =
        (0..24).map(|it| connected(&mut bed, format!("greedy-{it}").leak())).collect();
    bed.paused = true;
    for client in &clients {
        bed.send(*client, subscribe(*client, 7_000));
    }
    bed.paused = false;
    bed.settle();
    let answered = |bed: &mut Bed| {
        let lines = clients.iter().flat_map(|client| bed.got(*client));
        lines.filter(|line| line.starts_with("suback 1")).count()
    };
    assert_eq!(answered(&mut bed), 21);
    bed.wait(Duration::from_secs(1));
    assert_eq!(answered(&mut bed), 3);
}
