//! Streams that fail while their connection goes on.

use bytes::BytesMut;
use verge_mqtt_proto::AckKind::{Puback, Pubcomp, Pubrec};

use crate::shard::api::{StreamCode, StreamNo};
use crate::shard::connection::streams::LOST_STREAMS_MAX;
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, v5, want};
use crate::shard::tests::connection::streams::OnStream;

#[test]
fn what_was_in_flight_comes_again_on_the_control_stream_however_the_stream_fails() {
    let ways: [fn(&mut Bed, OnStream); 3] = [
        |bed, data| bed.reset_with(data, 7),
        |bed, data| bed.send_on(data, BytesMut::from(&[0x30, 0x03, 0x00, 0x05, b'a'][..])),
        |bed, data| {
            let (now, conn) = (bed.clock(), data.client.conn);
            bed.shards[0].close_stream(conn, StreamNo(4), StreamCode::STALLED, "stalled", now);
            bed.settle();
        },
    ];
    for fail in ways {
        let (mut bed, car, data, lamp) = subscribed();
        bed.send(lamp, lamp.publish(post("spat", "red").q2(1)));
        bed.send(lamp, lamp.publish(post("spat", "amber").q2(2)));
        bed.send(lamp, lamp.publish(post("spat", "green").q1(3)));
        bed.send_on(data, car.ack(Pubrec, 16385));
        fail(&mut bed, data);
        bed.send(lamp, lamp.publish(post("spat", "off")));
        let again = [
            "pubrel 16385",
            "publish spat q2 id=16386 dup \"amber\"",
            "publish spat q1 id=16387 dup \"green\"",
            "publish spat \"off\"",
        ];
        bed.expect(car, &again);
        for (kind, id) in [(Pubcomp, 16385), (Pubrec, 16386), (Pubcomp, 16386), (Puback, 16387)] {
            bed.send(car, car.ack(kind, id));
        }
        bed.expect(car, &["pubrel 16386"]);
        assert_eq!((bed.held(), bed.ledger().dropped.values().sum::<u64>()), (0, 0));
    }
}

#[test]
fn another_stream_takes_the_subscription_over_whether_it_subscribes_before_or_after() {
    for is_before in [true, false] {
        let (mut bed, car, data, lamp) = subscribed();
        let next = bed.open_data(car, 8);
        if !is_before {
            bed.reset_with(data, 7);
        }
        bed.send_on(next, car.subscribe(1, want("spat", 1)));
        if is_before {
            bed.reset_with(data, 7);
        }
        bed.send(lamp, lamp.publish(post("spat", "red").q1(1)));
        bed.expect_on(next, &["suback 1 [1]", "publish spat q1 id=16385 \"red\""]);
        bed.expect(car, &[]);
    }
}

#[test]
fn nothing_is_said_before_it_is_stored_and_what_was_planned_for_the_stream_follows() {
    let (mut bed, car, data, lamp) = subscribed();
    bed.send(lamp, lamp.publish(post("spat", "red").q2(1)));
    bed.commits = false;
    bed.send_on(data, car.ack(Pubrec, 16385));
    bed.send(lamp, lamp.publish(post("spat", "green").q1(2)));
    bed.reset_with(data, 7);
    bed.expect(car, &[]);
    bed.commits = true;
    bed.commit_all();
    bed.expect(car, &["pubrel 16385", "publish spat q1 id=16386 dup \"green\""]);
}

#[test]
fn the_subscription_of_a_lost_stream_survives_the_node() {
    let (mut bed, _, data, _) = subscribed();
    bed.reset_with(data, 7);
    let mut bed = bed.crash();
    let (car, lamp) = (bed.connect(&v5("car").persistent()), bed.connect(&v5("lamp")));
    bed.send(lamp, lamp.publish(post("spat", "red")));
    bed.expect(car, &["connack present=1", "publish spat \"red\""]);
}

#[test]
fn a_session_that_ends_with_its_connection_keeps_nothing_of_a_stream() {
    let mut bed = Bed::new(1);
    let car = bed.connect(&v5("car"));
    let data = bed.open_data(car, 4);
    bed.send_on(data, car.subscribe(1, want("spat", 1)));
    bed.reset_with(data, 7);
    bed.send(car, car.publish(post("spat", "red").q1(1)));
    bed.expect(car, &["connack present=0", "puback 1 No matching subscribers"]);
}

#[test]
fn security_a_connection_ends_that_loses_streams_without_end() {
    let (mut bed, car, mut data, lamp) = subscribed();
    for number in 1..LOST_STREAMS_MAX as u64 {
        bed.reset_with(data, 7);
        data = bed.open_data(car, 4 + 4 * number);
        bed.send_on(data, car.subscribe(1, want("spat", 1)));
    }
    bed.expect(car, &[]);
    bed.reset_with(data, 7);
    assert!(bed.got(car)[0].starts_with("disconnect Quota exceeded"));
    bed.send(lamp, lamp.publish(post("spat", "red").q1(1)));
    assert_eq!(bed.held(), 1, "the session goes on");
}

/// A car whose session outlives connections, its stream with a subscription to `spat`, and a lamp.
fn subscribed() -> (Bed, Client, OnStream, Client) {
    let (mut bed, car, data, lamp) = crate::shard::tests::connection::streams_ends::bed();
    bed.send_on(data, car.subscribe(1, want("spat", 2)));
    (bed, car, data, lamp)
}
