//! Messages that nobody keeps: for sessions that end with their connections.

use std::time::Duration;

use verge_mqtt_proto::{AckKind, PacketId, ProtocolVersion, ReasonCode};

use crate::ledger::DropReason;
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, read, v4, v5, want};

#[test]
fn what_nobody_keeps_is_acknowledged_in_both_directions() {
    let mut bed = Bed::new(1);
    let (sub, publisher) = pair(&mut bed, 2);
    bed.send(publisher, publisher.publish(post("t", "one").q1(7)));
    bed.send(publisher, publisher.publish(post("t", "two").q2(8)));
    bed.expect(publisher, &["puback 7", "pubrec 8"]);
    bed.expect(sub, &["publish t q1 id=16385 \"one\"", "publish t q2 id=16386 \"two\""]);
    assert_eq!((bed.held(), bed.rows()), (2, (0, 0)));
    bed.send(publisher, publisher.ack(AckKind::Pubrel, 8));
    bed.expect(publisher, &["pubcomp 8"]);
    bed.send(sub, sub.ack(AckKind::Pubrec, 16_386));
    bed.send(sub, sub.ack(AckKind::Pubrec, 16_386));
    bed.expect(sub, &["pubrel 16386", "pubrel 16386"]);
    bed.send(sub, sub.ack(AckKind::Pubcomp, 16_386));
    bed.send(sub, sub.ack(AckKind::Puback, 16_385));
    assert_eq!((bed.held(), bed.ledger().delivered), (0, 2));
    bed.send(sub, sub.ack(AckKind::Pubrec, 16_386));
    assert_eq!(bed.got(sub).len(), 1, "PUBREL says that it is not known");
    bed.send(publisher, publisher.publish(post("nobody", "m").q1(9)));
    bed.expect(publisher, &["puback 9 No matching subscribers"]);
}

#[test]
fn what_was_stored_waits_for_no_disk_once_nobody_keeps_its_session_mqtt_4_6_0_6() {
    let mut bed = Bed::new(1);
    let sub = bed.connect(&v5("sub").persistent());
    bed.send(sub, sub.subscribe(1, want("t", 2)));
    bed.lose(sub);
    let publisher = bed.connect(&v5("pub"));
    bed.send(publisher, publisher.publish(post("t", "one").q2(1)));
    bed.commits = false;
    let sub = bed.connect(&v5("sub").persistent().expiry(0));
    bed.commit();
    // Or a newer one, which has no row, would be there first.
    bed.expect(sub, &["connack present=1", "publish t q2 id=16385 \"one\""]);
    bed.send(sub, sub.ack(AckKind::Pubrec, 16_385));
    bed.expect(sub, &["pubrel 16385"]);
}

#[test]
fn each_subscriber_gets_its_own_packet_id_and_level() {
    let mut bed = Bed::new(1);
    let wanted = [("a", 1), ("b", 2), ("c", 0), ("d", 2)];
    let subs = wanted.map(|(name, qos)| {
        let sub = bed.connect(&v4(name));
        bed.send(sub, sub.subscribe(1, want("t", qos)));
        bed.got(sub);
        sub
    });
    // One of them is ahead.
    bed.send(subs[3], subs[3].subscribe(2, want("own", 1)));
    let publisher = bed.connect(&v5("pub"));
    bed.send(publisher, publisher.publish(post("own", "m").q1(1)));
    bed.got(subs[3]);
    bed.send(publisher, publisher.publish(post("t", "m").q2(2)));
    bed.expect(subs[0], &["publish t q1 id=16385 \"m\""]);
    bed.expect(subs[1], &["publish t q2 id=16385 \"m\""]);
    bed.expect(subs[2], &["publish t \"m\""]);
    bed.expect(subs[3], &["publish t q2 id=16386 \"m\""]);
}

#[test]
fn who_takes_no_more_now_is_owed_the_message_and_gets_it_in_order() {
    // [MQTT-4.9.0-2, MQTT-4.6.0-6]
    let mut bed = Bed::new(1);
    let sub = bed.connect(&v5("sub").receive_maximum(1));
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    bed.got(sub);
    let publisher = bed.connect(&v5("pub"));
    for (number, payload) in [(1, "one"), (2, "two"), (3, "three")] {
        bed.send(publisher, publisher.publish(post("t", payload).q1(number)));
    }
    bed.expect(sub, &["publish t q1 id=16385 \"one\""]);
    bed.send(sub, sub.ack(AckKind::Puback, 16_385));
    bed.expect(sub, &["publish t q1 id=16386 \"two\""]);
    bed.send(sub, sub.ack(AckKind::Puback, 16_386));
    bed.expect(sub, &["publish t q1 id=16387 \"three\""]);
    assert_eq!(bed.held(), 1);
}

#[test]
fn what_is_not_delivered_is_in_the_books() {
    let mut bed = Bed::new(1);
    let (sub, publisher) = pair(&mut bed, 2);
    bed.send(publisher, publisher.publish(post("t", "refused").q1(1)));
    bed.send(publisher, publisher.publish(post("t", "refused").q2(2)));
    bed.send(publisher, publisher.publish(post("t", "left").q2(3)));
    bed.got(sub);
    let refusal = ReasonCode::ImplementationSpecificError;
    bed.send(sub, sub.answer(AckKind::Puback, 16_385, refusal));
    bed.send(sub, sub.answer(AckKind::Pubrec, 16_386, refusal));
    assert_eq!(bed.ledger().dropped[&DropReason::Refused], 2);
    bed.lose(sub);
    assert_eq!((bed.held(), bed.ledger().dropped[&DropReason::SessionEnded]), (0, 1));

    let small = bed.connect(&v5("small").packet_max(100));
    bed.send(small, small.subscribe(1, want("t", 1)));
    bed.got(small);
    let large = "x".repeat(200).leak();
    bed.send(publisher, publisher.publish(post("t", large).q1(4)));
    bed.send(publisher, publisher.publish(post("t", "small").q1(5)));
    assert_eq!(bed.got(small).len(), 1);
    // [MQTT-3.1.2-25]
    assert_eq!(bed.ledger().dropped[&DropReason::TooLarge], 1);
}

/// A subscriber to `t` and a publisher, both of sessions that end with their connections.
fn pair(bed: &mut Bed, qos: u8) -> (Client, Client) {
    let sub = bed.connect(&v5("sub"));
    bed.send(sub, sub.subscribe(1, want("t", qos)));
    bed.got(sub);
    let publisher = bed.connect(&v5("pub"));
    bed.got(publisher);
    (sub, publisher)
}

#[test]
fn what_a_member_did_not_acknowledge_goes_on_as_it_was_published_and_in_order() {
    let mut bed = Bed::new(1);
    let first = bed.connect(&v5("first"));
    bed.send(first, first.subscribe(1, want("$share/g/t", 1)));
    let publisher = bed.connect(&v5("pub"));
    // One is too large to be copied, and is an entry between the loans.
    let large = &*"x".repeat(5_000).leak();
    let posts = [
        post("t", "taken").q1(1),
        post("t", "one").q2(2).expiry(60),
        post("t", large).q1(3),
        post("t", "stale").q1(4).expiry(5),
        post("t", "last").q1(5).saying(&[("lane", "left")]),
    ];
    for post in posts {
        bed.send(publisher, publisher.publish(post));
        bed.send(first, first.ack(AckKind::Puback, 16_385));
    }
    let second = bed.connect(&v5("second"));
    bed.send(second, second.subscribe(1, want("$share/g/t", 2)));
    bed.got(second);
    bed.wait(Duration::from_secs(10));
    bed.lose(first);
    bed.send(second, second.ack(AckKind::Puback, 16_386));
    let mut raw = bed.raw(second);
    assert!(raw.windows(10).any(|bytes| bytes == b"lane\0\x04left"), "[MQTT-3.3.2-17]");
    let large = format!("publish t q1 id=16386 {large:?}");
    let all = ["publish t q2 id=16385 expiry=50 \"one\"", &large, "publish t q1 id=16387 \"last\""];
    assert_eq!(read(ProtocolVersion::V5, &mut raw), all);
    assert_eq!((bed.held(), bed.ledger().redelivered, bed.ledger().delivered), (2, 3, 2));
}

/// A node whose disk takes long, and a message of "slow" to `kept` that waits for it; `sub` wants all.
fn behind_the_disk() -> (Bed, [Client; 3]) {
    let mut bed = Bed::new(1);
    let keeper = bed.connect(&v5("keeper").persistent());
    bed.send(keeper, keeper.subscribe(1, want("kept", 1)));
    let [sub, slow, other] = ["sub", "slow", "other"].map(|name| bed.connect(&v5(name)));
    bed.send(sub, sub.subscribe(1, want("+", 1)));
    for client in [sub, slow, other] {
        bed.got(client);
    }
    bed.commits = false;
    bed.send(slow, slow.publish(post("kept", "first").q1(1)));
    (bed, [sub, slow, other])
}

#[test]
fn only_its_own_publisher_waits_for_a_message_that_is_stored_mqtt_4_6_0_6() {
    let (mut bed, [sub, slow, other]) = behind_the_disk();
    bed.send(slow, slow.publish(post("t", "second").q1(2)));
    bed.send(other, other.publish(post("t", "warning").q1(1)));
    bed.expect(other, &["puback 1"]);
    bed.expect(slow, &[]);
    let all =
        ["kept q1 id=16385 \"first\"", "t q1 id=16386 \"second\"", "t q1 id=16387 \"warning\""];
    assert_eq!(bed.got(sub), all.map(|it| format!("publish {it}")));
    bed.commit_all();
    bed.expect(slow, &["puback 1", "puback 2"]);
    bed.expect(sub, &[]);
    bed.send(slow, slow.publish(post("t", "third").q1(3)));
    bed.expect(slow, &["puback 3"]);
}

#[test]
fn a_publisher_does_not_pass_its_message_by_another_connection() {
    let (mut bed, [sub, ..]) = behind_the_disk();
    let again = bed.connect(&v5("slow"));
    bed.send(again, again.publish(post("t", "second").q1(1)));
    bed.expect(sub, &["publish kept q1 id=16385 \"first\""]);
    bed.commit_all();
    bed.expect(sub, &["publish t q1 id=16386 \"second\""]);
}

#[test]
fn security_the_name_of_a_group_is_not_copied_for_each_message_if_it_is_long() {
    // The first message of a session is always an entry.
    for (name, loans) in [("g", 3), (&*"g".repeat(60_000), 0)] {
        let mut bed = Bed::new(1);
        let member = bed.connect(&v5("member"));
        bed.send(member, member.subscribe(1, want(format!("$share/{name}/t").leak(), 1)));
        let publisher = bed.connect(&v5("pub"));
        let burst = [1, 2, 3, 4].map(|id| publisher.publish(post("t", "m").q1(id))).concat();
        bed.send(publisher, burst[..].into());
        assert_eq!(bed.got(member).len(), 2 + 4);
        let shard = &bed.shards[0];
        let outbound = &shard.sessions[&shard.session_of(member.conn).unwrap()].outbound;
        let ids = (16_385..=16_388).filter_map(PacketId::new);
        assert_eq!(ids.filter(|id| outbound.is_passing(*id)).count(), loans);
    }
}

#[test]
fn a_turn_that_has_queued_much_ends_and_says_whose_acknowledgements_are_read_first() {
    let mut bed = Bed::new(1);
    let subs = (0..130).map(|number| {
        let sub = bed.connect(&v5(format!("sub-{number}").leak()).receive_maximum(1));
        bed.send(sub, sub.subscribe(1, want("t", 1)));
        sub.conn
    });
    let subs: Vec<_> = subs.collect();
    let publisher = bed.connect(&v5("pub"));
    bed.got(publisher);
    let packets = [1, 2, 3, 4].map(|id| publisher.publish(post("t", "m").q1(id)));
    let now = bed.clock();
    let used = bed.shards[0].handle_bytes(publisher.conn, &packets.concat(), now);
    assert_eq!(used, 3 * packets[0].len(), "one is in flight to each, and two wait");
    let first = bed.shards[0].take_backlogged();
    assert!(first.len() == 8 && first.iter().all(|conn| subs.contains(conn)), "{first:?}");
    assert_eq!(bed.shards[0].take_backlogged(), []);
    bed.settle();
    bed.send(publisher, packets[3].clone());
    bed.expect(publisher, &["puback 1", "puback 2", "puback 3", "puback 4"]);
}

#[test]
fn a_turn_queues_fewer_messages_the_larger_they_are() {
    let mut bed = Bed::new(1);
    let sub = bed.connect(&v5("sub").receive_maximum(1));
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    let publisher = bed.connect(&v5("pub"));
    let payload = "m".repeat(16 * 1024).leak();
    let packets: Vec<_> = (1..=9).map(|id| publisher.publish(post("t", payload).q1(id))).collect();
    let now = bed.clock();
    let used = bed.shards[0].handle_bytes(publisher.conn, &packets.concat(), now);
    assert_eq!(used, 5 * packets[0].len(), "one is in flight, and 64 KiB wait");
    assert_eq!(bed.shards[0].take_backlogged(), [sub.conn]);
}
