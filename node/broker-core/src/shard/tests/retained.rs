//! Retained messages.

use std::time::Duration;

use verge_mqtt_proto::{AckKind, RetainHandling};

use super::bed::{Bed, LIMIT};
use super::client::{Client, post, v5, want};
use crate::shard::access::capabilities::Terms;

#[test]
fn a_new_subscription_gets_the_last_retained_message_after_its_suback() {
    // [MQTT-3.3.1-9]
    let mut bed = Bed::new(1);
    let client = bed.connect(&v5("v").persistent());
    bed.send(client, client.publish(post("s/1", "old").q1(1).retain()));
    bed.send(client, client.publish(post("s/1", "new").q1(2).retain()));
    bed.send(client, client.publish(post("s/2", "zero").retain()));
    bed.got(client);
    bed.send(client, client.subscribe(1, want("s/#", 1)));
    let mut got = bed.got(client);
    assert_eq!(got.remove(0), "suback 1 [1]");
    got.sort();
    assert_eq!(got, ["publish s/1 q1 id=16385 retain \"new\"", "publish s/2 retain \"zero\""]);
    assert_eq!(bed.rows().0, 1);
}

#[test]
fn an_empty_payload_removes_it() {
    // [MQTT-3.3.1-6]
    let mut bed = Bed::new(1);
    let client = bed.connect(&v5("v"));
    bed.send(client, client.publish(post("t", "m").q1(1).retain()));
    bed.send(client, client.publish(post("t", "").q1(2).retain()));
    bed.got(client);
    bed.send(client, client.subscribe(1, want("t", 1)));
    bed.expect(client, &["suback 1 [1]"]);
}

#[test]
fn retain_handling_is_kept() {
    // [MQTT-3.3.1-10, MQTT-3.3.1-11]
    let mut bed = Bed::new(1);
    let client = bed.connect(&v5("v"));
    bed.send(client, client.publish(post("t", "m").retain()));
    bed.got(client);
    let table = [
        (RetainHandling::DoNotSend, 1),
        (RetainHandling::SendIfNew, 1),
        (RetainHandling::Send, 2),
        (RetainHandling::SendIfNew, 1),
    ];
    for (number, (handling, packets)) in (1..).zip(table) {
        bed.send(client, client.subscribe(number, want("t", 0).retained(handling)));
        assert_eq!(bed.got(client).len(), packets, "{handling:?}");
    }
}

#[test]
fn the_flag_is_kept_for_who_asks_and_cleared_for_others() {
    // [MQTT-3.3.1-12, MQTT-3.3.1-13]
    let mut bed = Bed::new(1);
    let plain = bed.connect(&v5("plain"));
    let kept = bed.connect(&v5("kept"));
    bed.send(plain, plain.subscribe(1, want("t", 0)));
    bed.send(kept, kept.subscribe(1, want("t", 0).as_published()));
    bed.got(plain);
    bed.got(kept);
    bed.send(plain, plain.publish(post("t", "m").retain()));
    bed.expect(plain, &["publish t \"m\""]);
    bed.expect(kept, &["publish t retain \"m\""]);
}

#[test]
fn retained_messages_survive_a_crash_and_their_expiry_does_not_stop() {
    let mut bed = Bed::new(1);
    let client = bed.connect(&v5("v"));
    bed.send(client, client.publish(post("long", "l").q1(1).retain()));
    bed.send(client, client.publish(post("short", "s").q1(2).retain().expiry(30)));
    bed.wait(Duration::from_secs(20));
    let mut bed = bed.crash();
    let client = bed.connect(&v5("v"));
    bed.send(client, client.subscribe(1, want("short", 0)));
    bed.expect(
        client,
        &["connack present=0", "suback 1 [0]", "publish short retain expiry=10 \"s\""],
    );
    bed.wait(Duration::from_secs(20));
    bed.send(client, client.subscribe(2, want("#", 0)));
    bed.expect(client, &["suback 2 [0]", "publish long retain \"l\""]);
}

#[test]
fn a_client_that_reads_slowly_gets_every_retained_message_at_qos_0() {
    let mut bed = Bed::new(1);
    let publisher = bed.connect(&v5("p"));
    for number in 0..200 {
        let topic: &'static str = Box::leak(format!("s/{number:03}").into_boxed_str());
        bed.send(publisher, publisher.publish(post(topic, "as long as a message may be").retain()));
    }
    let client = bed.connect(&v5("v"));
    bed.got(client);
    bed.reading = false;
    bed.send(client, client.subscribe(1, want("s/#", 0)));
    // Live, it finds no room; it is what the client gets in place of the old one.
    bed.send(publisher, publisher.publish(post("s/000", "new").retain()));
    let mut got = Vec::new();
    for _ in 0..200 {
        bed.read_all();
        got.extend(bed.got(client));
        bed.reading = false;
    }
    got.retain(|line| line.starts_with("publish "));
    got.sort();
    assert_eq!(got.len(), 200);
    assert_eq!(got[0], "publish s/000 retain \"new\"");
    assert!(got[199].starts_with("publish s/199 "), "{}", got[199]);
}

#[test]
fn all_retained_messages_come_however_many_there_are() {
    // More than are sent at once, and than a queue holds.
    const COUNT: usize = 3_000;
    let mut bed = Bed::new(1);
    retain(&mut bed, COUNT);
    for (name, qos) in [("zero", 0), ("one", 1)] {
        let client = bed.connect(&v5(name));
        bed.send(client, client.subscribe(1, want("s/#", qos)));
        bed.send(client, client.subscribe(2, want("s/#", qos)));
        // Asked again it begins anew.
        let mut topics = receive(&mut bed, client);
        assert!(topics.len() <= COUNT + 1_000, "{name}: {}", topics.len());
        topics.dedup();
        assert_eq!(topics.len(), COUNT, "{name}");
    }
    let client = bed.connect(&v5("lasting").persistent());
    bed.send(client, client.subscribe(1, want("s/#", 1)));
    assert_eq!(receive(&mut bed, client).len(), COUNT);
    assert_eq!(bed.held(), 0);
}

#[test]
fn who_unsubscribes_is_sent_no_more_of_them() {
    // [MQTT-3.10.4-2]
    let mut bed = Bed::new(1);
    retain(&mut bed, 3_000);
    let client = bed.connect(&v5("v"));
    bed.send(client, client.subscribe(1, want("s/#", 1)));
    bed.send(client, client.unsubscribe(2, "s/#"));
    let topics = receive(&mut bed, client);
    assert!((1..=1_000).contains(&topics.len()), "{}", topics.len());
}

#[test]
fn who_leaves_before_all_have_come_finds_the_others_in_its_queue() {
    // More than half a queue.
    const COUNT: usize = LIMIT - 1;
    let mut bed = Bed::new(1);
    retain(&mut bed, COUNT);
    let client = bed.connect(&v5("v").persistent().receive_maximum(1));
    bed.send(client, client.subscribe(1, want("s/#", 1)));
    bed.lose(client);
    bed.wait(Duration::from_secs(2));
    let client = bed.connect(&v5("v").persistent());
    let mut topics = receive(&mut bed, client);
    topics.dedup();
    assert_eq!(topics.len(), COUNT);
}

#[test]
fn security_who_subscribes_and_unsubscribes_is_not_remembered_for_all_of_it() {
    let mut bed = Bed::with(Terms { subscriptions_max: 5, ..Terms::default() });
    retain(&mut bed, 100);
    // It takes no message, so that all its subscriptions still want theirs.
    let client = bed.connect(&v5("v").receive_maximum(1));
    for number in 1..100 {
        let filter = format!("s/+/{number}").leak();
        bed.send(client, client.subscribe(1, want("s/#", 1)));
        bed.send(client, client.subscribe(2, want(filter, 1)));
        bed.send(client, client.unsubscribe(3, filter));
    }
    let got = bed.got(client);
    assert_eq!(got.iter().filter(|line| line.starts_with("suback")).count(), 198);
}

/// Retains messages of different topics.
fn retain(bed: &mut Bed, count: usize) {
    let publisher = bed.connect(&v5("publisher"));
    for number in 0..count {
        let topic: &'static str = format!("s/{}/{number}", number % 7).leak();
        bed.send(publisher, publisher.publish(post(topic, "m").q1(1).retain()));
        bed.got(publisher);
    }
}

/// Reads and acknowledges until nothing comes; the topics of what came, sorted.
fn receive(bed: &mut Bed, client: Client) -> Vec<String> {
    let mut topics = Vec::new();
    let mut quiet = 0;
    while quiet < 10 {
        bed.read_all();
        let lines = bed.got(client);
        quiet = if lines.is_empty() { quiet + 1 } else { 0 };
        for line in lines {
            let mut words = line.split(' ');
            if words.next() != Some("publish") {
                continue;
            }
            topics.extend(words.next().map(str::to_owned));
            let id = words.find_map(|word| word.strip_prefix("id="));
            if let Some(id) = id.and_then(|id| id.parse().ok()) {
                bed.send(client, client.ack(AckKind::Puback, id));
            }
        }
        bed.wait(Duration::from_millis(500));
    }
    topics.sort();
    topics
}
