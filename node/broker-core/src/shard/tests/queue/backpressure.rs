//! Publishers wait for subscribers that do not keep up, within bounds.

use std::time::Duration;

use bytes::BytesMut;
use verge_broker_types::memory::Memory;
use verge_mqtt_proto::AckKind;

use crate::shard::api::Terms;
use crate::shard::queue::backpressure::{Holds, RECONNECT};
use crate::shard::queue::slow_consumer::{GROWTH_BYTES_MAX, HOARD_BYTES, SILENCE};
use crate::shard::tests::bed::{Bed, LIMIT};
use crate::shard::tests::client::{Client, post, v5, want};

const HOLD: Duration = Duration::from_secs(1);

fn bed(shards: u16) -> Bed {
    Bed::granting(shards, Terms { publisher_hold_max: HOLD, ..Terms::default() })
}

fn subscriber(bed: &mut Bed, id: &'static str, filter: &'static str) -> Client {
    let client = bed.connect(&v5(id).receive_maximum(1));
    bed.send(client, client.subscribe(1, want(filter, 2)));
    bed.got(client);
    client
}

fn publisher(bed: &mut Bed, id: &'static str) -> Client {
    let client = bed.connect(&v5(id));
    bed.got(client);
    client
}

/// Publishes `count` messages at QoS 1; how many were acknowledged.
fn publish(bed: &mut Bed, client: Client, topic: &'static str, count: u16) -> usize {
    for number in 1..=count {
        bed.send(client, client.publish(post(topic, "m").q1(number)));
    }
    acknowledged(bed, client)
}

fn acknowledged(bed: &mut Bed, client: Client) -> usize {
    bed.got(client).iter().filter(|line| line.starts_with("puback")).count()
}

/// Acknowledges everything it is sent; how much that is.
fn drain(bed: &mut Bed, client: Client) -> usize {
    let mut count = 0;
    loop {
        let got = bed.got(client);
        if got.is_empty() {
            return count;
        }
        for line in got {
            if let Some(id) = packet_id(&line) {
                count += 1;
                bed.send(client, client.ack(AckKind::Puback, id));
            }
        }
    }
}

fn packet_id(line: &str) -> Option<u16> {
    line.split("id=").nth(1)?.split(' ').next()?.parse().ok()
}

fn counts(bed: &Bed) -> [u64; 3] {
    let metrics = bed.shared.router.pressure().metrics();
    [metrics[0].value, metrics[1].value, metrics[2].value]
}

#[test]
fn a_closed_loop_loses_nothing_however_slow_its_subscriber() {
    for shards in [1, 4] {
        let mut bed = bed(shards);
        let slow = subscriber(&mut bed, "slow", "t/#");
        let publishers = ["p", "q", "r"].map(|id| publisher(&mut bed, id));
        let (mut acked, mut got) = (0, 0);
        for client in &publishers {
            acked += publish(&mut bed, *client, "t/x", 10);
        }
        assert!((LIMIT / 2..LIMIT).contains(&acked), "{acked} of 30 are read so far");
        for _ in 0..30 {
            got += drain(&mut bed, slow);
            acked += publishers.iter().map(|client| acknowledged(&mut bed, *client)).sum::<usize>();
        }
        assert_eq!((acked, got), (30, 30));
        let [held, awaited, given_up] = counts(&bed);
        assert!(held >= 3 && awaited >= 1 && given_up == 0, "{held} {awaited}");
        assert!(bed.ledger().dropped.values().all(|count| *count == 0));
    }
}

#[test]
fn a_subscriber_that_stops_reading_is_given_up_and_then_its_bound_holds() {
    let mut bed = bed(1);
    let stopped = subscriber(&mut bed, "stopped", "t");
    let publisher = publisher(&mut bed, "p");
    assert_eq!(publish(&mut bed, publisher, "t", 12), LIMIT / 2);
    assert!(bed.shards[0].must_keep_up(), "backlogs get no backoff while a publisher waits");
    bed.wait(HOLD);
    assert!(!bed.shards[0].must_keep_up());
    assert_eq!(acknowledged(&mut bed, publisher), 12 - LIMIT / 2, "everything is read");
    assert_eq!(bed.ledger().dropped.values().sum::<u64>(), 12 - LIMIT as u64);
    assert_eq!(counts(&bed), [1, 1, 1]);
    // It reads again, and is not waited for at once.
    assert_eq!(drain(&mut bed, stopped), LIMIT);
    assert_eq!(publish(&mut bed, publisher, "t", 6), 6);
    drain(&mut bed, stopped);
    // A minute later it is.
    bed.wait(Duration::from_secs(60));
    assert_eq!(publish(&mut bed, publisher, "t", 6), LIMIT / 2);
    assert_eq!(counts(&bed), [2, 2, 1]);
}

#[test]
fn a_paused_publisher_does_not_time_out() {
    let mut bed = Bed::with(Terms { publisher_hold_max: 10 * HOLD, ..Terms::default() });
    subscriber(&mut bed, "stopped", "t");
    let publisher = bed.connect(&v5("p").keep_alive(1));
    assert_eq!(publish(&mut bed, publisher, "t", 12), LIMIT / 2);
    bed.wait(9 * HOLD);
    assert!(bed.is_open(publisher));
    bed.wait(4 * HOLD);
    assert!(!bed.is_open(publisher));
}

#[test]
fn a_quick_subscriber_is_not_given_up_because_its_queue_is_long() {
    let mut bed = bed(1);
    let config = &mut bed.shards[0].config;
    (config.queue_messages_max, config.queue_bytes_max) = (20_000, 1 << 30);
    let quick = bed.connect(&v5("quick").receive_maximum(50));
    bed.send(quick, quick.subscribe(1, want("t", 1)));
    bed.got(quick);
    let publisher = publisher(&mut bed, "p");
    bed.send(
        publisher,
        (1..=10_010).flat_map(|id| publisher.publish(post("t", "m").q1(id))).collect(),
    );
    assert_eq!(acknowledged(&mut bed, publisher), 10_000);
    for _ in 0..90 {
        let ids = bed.got(quick).into_iter().filter_map(|line| packet_id(&line));
        bed.send(quick, ids.flat_map(|id| quick.ack(AckKind::Puback, id)).collect());
    }
    bed.wait(HOLD);
    assert_eq!((acknowledged(&mut bed, publisher), counts(&bed)), (10, [1, 1, 0]));
}

#[test]
fn security_nobody_waits_for_a_subscriber_that_has_long_been_silent() {
    let mut bed = bed(1);
    subscriber(&mut bed, "deaf", "t");
    let publisher = publisher(&mut bed, "p");
    assert_eq!(publish(&mut bed, publisher, "t", 1), 1);
    bed.wait(HOLD);
    assert_eq!(publish(&mut bed, publisher, "t", 12), 12);
    assert_eq!(counts(&bed), [0, 0, 1]);
}

#[test]
fn security_who_says_little_goes_on_while_who_fills_a_queue_waits() {
    const QUEUE: usize = 320;
    let mut bed = bed(1);
    let shard = &mut bed.shards[0];
    shard.config.queue_messages_max = QUEUE;
    shard.holds = Holds::of(&shard.config, &shard.shared);
    let slow = subscriber(&mut bed, "slow", "#");
    let [hasty, sparse] = ["hasty", "sparse"].map(|id| publisher(&mut bed, id));
    let flood = (1..=400).flat_map(|id| hasty.publish(post("a", "m").q1(id)));
    bed.send(hasty, flood.collect::<BytesMut>());
    assert_eq!(acknowledged(&mut bed, hasty), QUEUE / 2);
    // Half of three sixteenths at once, and as many in the second that it lasts.
    assert_eq!(publish(&mut bed, sparse, "b", 20), 20);
    bed.wait(HOLD / 2);
    assert_eq!(publish(&mut bed, sparse, "b", 40), 10 + 15);
    assert_eq!(acknowledged(&mut bed, hasty), 0);
    let got: usize = (0..10).map(|_| drain(&mut bed, slow)).sum();
    assert_eq!(got, 400 + 20 + 40);
}

/// A node whose memory is full from 1,000 bytes on, with a subscriber of `t` and a publisher.
fn small(is_durable: bool) -> (Bed, Client, Client) {
    let mut bed = Bed::configured(1, |shared| shared.with_memory(Memory::with_max(1_500)));
    let config = &mut bed.shards[0].config;
    config.terms.publisher_hold_max = HOLD;
    (config.queue_messages_max, config.queue_bytes_max) = (1_000, 16 * GROWTH_BYTES_MAX);
    let hello = v5("hoarder").receive_maximum(1);
    let hoarder = bed.connect(&if is_durable { hello.persistent() } else { hello });
    bed.send(hoarder, hoarder.subscribe(1, want("t", 1)));
    bed.got(hoarder);
    let publisher = publisher(&mut bed, "p");
    (bed, hoarder, publisher)
}

/// Publishes messages of which two are a hoard; how many were acknowledged.
fn publish_large(bed: &mut Bed, client: Client, count: u16) -> usize {
    let payload = "x".repeat(HOARD_BYTES / 2).leak();
    (1..=count).for_each(|id| bed.send(client, client.publish(post("t", payload).q1(id))));
    acknowledged(bed, client)
}

fn is_ended_for_memory(bed: &mut Bed, client: Client) -> bool {
    bed.wait(Duration::ZERO);
    bed.got(client).iter().any(|line| line.starts_with("disconnect Quota exceeded"))
}

#[test]
fn security_who_is_silent_and_owed_much_is_ended_when_memory_is_full() {
    for (used, is_durable, count, ends) in [
        (1_001, false, 3, true),
        (1_001, true, 2, true),
        (1_001, false, 1, false),
        (1_200, true, 1, true),
    ] {
        let (mut bed, hoarder, publisher) = small(is_durable);
        publish_large(&mut bed, publisher, count);
        bed.wait(SILENCE);
        assert!(!is_ended_for_memory(&mut bed, hoarder));
        bed.shared.memory.note(used);
        let now = bed.clock();
        bed.shards[0].handle_memory_full(now);
        assert_eq!(is_ended_for_memory(&mut bed, hoarder), ends, "{is_durable} {count}");
        if is_durable {
            bed.shared.memory.note(0);
            let back = bed.connect(&v5("hoarder").persistent());
            assert_eq!(drain(&mut bed, back), usize::from(count), "it has lost nothing");
        }
    }
}

#[test]
fn while_memory_is_full_publishers_wait_sooner_and_who_makes_no_room_is_ended() {
    let (mut bed, hoarder, publisher) = small(false);
    bed.shared.memory.note(1_001);
    assert_eq!(publish_large(&mut bed, publisher, 10), 2);
    assert_eq!(drain(&mut bed, hoarder), 10, "who reads loses nothing");
    assert_eq!(acknowledged(&mut bed, publisher), 8);
    assert_eq!(publish_large(&mut bed, publisher, 10), 3, "one is passed on, and not kept");
    bed.wait(HOLD);
    assert!(is_ended_for_memory(&mut bed, hoarder));
    assert_eq!(acknowledged(&mut bed, publisher), 7);
}

#[test]
fn security_who_fills_its_own_queue_is_ended_while_memory_is_full() {
    let (mut bed, hoarder, _) = small(false);
    bed.shared.memory.note(1_001);
    let payload = "x".repeat(GROWTH_BYTES_MAX / 40).leak();
    (1..=50).for_each(|id| bed.send(hoarder, hoarder.publish(post("t", payload).q1(id))));
    assert!(is_ended_for_memory(&mut bed, hoarder));
}

#[test]
fn while_memory_is_short_a_stored_queue_has_little_in_flight_and_loses_nothing() {
    for (used, at_once) in [(0, 10), (900, 1)] {
        let (mut bed, _, publisher) = small(true);
        let hoarder = bed.connect(&v5("hoarder").persistent());
        bed.got(hoarder);
        bed.shared.memory.note(used);
        assert_eq!(publish_large(&mut bed, publisher, 10), 10, "nobody waits");
        assert_eq!(in_flight_and_read_ahead(&bed), (at_once, 0));
        assert_eq!(drain(&mut bed, hoarder), 10);
    }
}

#[test]
fn security_few_large_messages_are_read_ahead() {
    let (mut bed, hoarder, publisher) = small(true);
    bed.lose(hoarder);
    publish_large(&mut bed, publisher, 100);
    let back = bed.connect(&v5("hoarder").persistent().receive_maximum(1));
    let (_, ahead) = in_flight_and_read_ahead(&bed);
    assert!((1..=24).contains(&ahead), "{ahead}");
    assert_eq!(drain(&mut bed, back), 100);
}

fn in_flight_and_read_ahead(bed: &Bed) -> (usize, usize) {
    let owed = &bed.shards[0].sessions.values().find(|it| it.is_durable()).unwrap().outbound;
    (owed.inflight_len(), owed.len() - owed.inflight_len() - owed.all_away().len())
}

#[test]
fn who_is_away_is_not_waited_for() {
    let mut bed = bed(1);
    let parked = bed.connect(&v5("parked").persistent().receive_maximum(1));
    bed.send(parked, parked.subscribe(1, want("t", 1)));
    let publisher = publisher(&mut bed, "p");
    let acked = publish(&mut bed, publisher, "t", 6);
    assert!(acked < 6, "it waits with {acked}");
    // Its connection is lost while they wait.
    bed.lose(parked);
    assert_eq!(acknowledged(&mut bed, publisher), 6 - acked);
    assert_eq!(publish(&mut bed, publisher, "t", 6), 6);
    assert_eq!(bed.ledger().dropped.values().sum::<u64>(), 12 - LIMIT as u64);
}

#[test]
fn a_circle_of_clients_does_not_wait_for_itself() {
    let mut bed = bed(1);
    let a = subscriber(&mut bed, "a", "to/b");
    let b = subscriber(&mut bed, "b", "to/a");
    assert_eq!(publish(&mut bed, a, "to/a", 6), LIMIT / 2, "a waits for b");
    // What b publishes fills the queue of a, who is read again: its acknowledgements are wanted.
    let mut acked = publish(&mut bed, b, "to/b", 6);
    acked += acknowledged(&mut bed, a);
    assert_eq!(acked, 2 + 6);
    drain(&mut bed, a);
    drain(&mut bed, b);
    assert_eq!(counts(&bed)[2], 0);
    // Nor does a client wait for itself.
    let echo = subscriber(&mut bed, "echo", "echo");
    for number in 1..=6 {
        bed.send(echo, echo.publish(post("echo", "m").q1(number)));
    }
    let got = bed.got(echo);
    assert_eq!(got.iter().filter(|line| line.starts_with("puback")).count(), 6);
}

#[test]
fn a_group_goes_past_members_without_room_and_then_waits() {
    let mut bed = bed(2);
    let slow = subscriber(&mut bed, "slow", "$share/g/t");
    let quick = subscriber(&mut bed, "quick", "$share/g/t");
    let publisher = publisher(&mut bed, "p");
    let (mut acked, mut got) = (0, 0);
    for number in 1..=40 {
        bed.send(publisher, publisher.publish(post("t", "m").q1(number)));
        acked += acknowledged(&mut bed, publisher);
        got += drain(&mut bed, quick);
    }
    assert_eq!((acked, got), (40, 40 - LIMIT / 2), "one has room and gets them all");
    assert_eq!(counts(&bed), [0, 1, 0]);
    // Nobody reads: the publisher waits until one does.
    let acked = publish(&mut bed, publisher, "t", 20);
    assert_eq!(acked, LIMIT / 2);
    assert_eq!(counts(&bed), [1, 2, 0]);
    let mut rest = 0;
    for _ in 0..20 {
        rest += drain(&mut bed, quick) + drain(&mut bed, slow);
    }
    assert_eq!((rest, acknowledged(&mut bed, publisher)), (20 + LIMIT / 2, 20 - LIMIT / 2));
    assert!(bed.ledger().dropped.values().all(|count| *count == 0));
}

#[test]
fn security_a_publisher_that_leaves_while_it_waits_is_forgotten() {
    let mut bed = bed(1);
    let slow = subscriber(&mut bed, "slow", "t");
    for id in ["p", "q", "r", "s"] {
        let publisher = publisher(&mut bed, id);
        publish(&mut bed, publisher, "t", 6);
        bed.lose(publisher);
    }
    assert!(drain(&mut bed, slow) >= LIMIT / 2);
    let publisher = publisher(&mut bed, "last");
    assert_eq!(publish(&mut bed, publisher, "t", 2), 2);
}

#[test]
fn a_burst_from_another_node_is_kept_while_its_lagging_subscriber_reconnects() {
    for (away, kept) in [(RECONNECT / 2, 30), (RECONNECT, 20)] {
        let mut bed = bed(1);
        let hello = v5("sub").persistent().receive_maximum(1);
        let sub = bed.connect(&hello);
        bed.send(sub, sub.subscribe(1, want("t", 1)));
        (1..=20).for_each(|seq| bed.forward(seq, "t", "m"));
        bed.lose(sub);
        bed.wait(away);
        (21..=30).for_each(|seq| bed.forward(seq, "t", "m"));
        let sub = bed.connect(&hello);
        (31..=35).for_each(|seq| bed.forward(seq, "t", "m"));
        assert_eq!(drain(&mut bed, sub), kept + 5);
    }
}
