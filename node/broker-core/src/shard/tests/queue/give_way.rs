//! Queues without a bound of the operator's.

use std::time::Duration;

use verge_broker_types::memory::Memory;
use verge_broker_types::queue::{QueuePolicy, QueueSettings};
use verge_mqtt_proto::AckKind;
use verge_storage::meta::QUEUE_POSITIONS;
use verge_storage::{Family, KeyRange, Store as _};

use crate::extension::Extensions;
use crate::mail::Mail;
use crate::shard::api::{Answer, Command, Query};
use crate::shard::tests::bed::{Bed, Setup};
use crate::shard::tests::client::{post, v5, want};

/// A node whose sessions `large` and `small` are only on disk.
fn unbounded(setup: Setup) -> Bed {
    let mut bed = Bed::configured(1, setup);
    let terms = &mut bed.shards[0].config.terms;
    (terms.bounds_queue_messages, terms.bounds_queue_bytes) = (false, false);
    for name in ["large", "small"] {
        let client = bed.connect(&v5(name).persistent());
        bed.send(client, client.subscribe(1, want(name, 1)));
        bed.lose(client);
    }
    bed.wait(Duration::from_secs(3));
    bed
}

fn publish(bed: &mut Bed, topic: &'static str, numbers: std::ops::Range<usize>) {
    let client = bed.connect(&v5("pub"));
    for number in numbers {
        bed.send(client, client.publish(post(topic, format!("{number:04}").leak()).q1(1)));
    }
}

fn drained(bed: &mut Bed, name: &'static str) -> Vec<usize> {
    let (client, mut numbers) = (bed.connect(&v5(name).persistent()), Vec::new());
    loop {
        let before = numbers.len();
        for line in bed.got(client).iter().filter(|line| line.starts_with("publish")) {
            let id = line.split("id=").nth(1).unwrap().split(' ').next().unwrap();
            numbers.push(line.split('"').nth(1).unwrap().parse().unwrap());
            bed.send(client, client.ack(AckKind::Puback, id.parse().unwrap()));
        }
        if numbers.len() == before {
            return numbers;
        }
    }
}

fn largest(bed: &mut Bed) -> usize {
    let [Answer::Backlogs(view)] = bed.query(Query::Backlogs)[..] else { panic!("one shard") };
    view.largest as usize
}

fn give_way(bed: &mut Bed, level: Option<usize>) {
    let now = bed.clock();
    bed.shards[0].handle_mail(Mail::Command(Command::GiveWay(level).into(), Box::new(drop)), now);
    bed.settle();
}

#[test]
fn only_queues_above_the_level_lose_their_oldest_and_stay_within_it() {
    let mut bed = unbounded(|shared| shared);
    publish(&mut bed, "large", 0..400);
    publish(&mut bed, "small", 0..99);
    let level = largest(&mut bed) / 4;
    give_way(&mut bed, Some(level));
    publish(&mut bed, "large", 400..410);
    give_way(&mut bed, None);
    publish(&mut bed, "large", 410..420);
    assert_eq!(drained(&mut bed, "large"), Vec::from_iter((300..400).chain(410..420)));
    assert_eq!(drained(&mut bed, "small"), Vec::from_iter(0..99));
    assert_eq!(bed.rows(), (0, 0));
}

#[test]
fn a_queue_that_rejects_loses_nothing() {
    let mut bed = unbounded(|shared| {
        let queues = QueueSettings { policy: QueuePolicy::Reject, age_max: None };
        shared.with_extensions(Extensions { queues, ..Extensions::default() })
    });
    publish(&mut bed, "large", 0..40);
    give_way(&mut bed, Some(100));
    assert_eq!(largest(&mut bed), 0, "it counts no more");
    assert_eq!(drained(&mut bed, "large"), Vec::from_iter(0..40));
}

#[test]
fn positions_that_memory_has_no_room_for_come_back_from_the_store() {
    let spilled = |bed: &Bed| {
        bed.store
            .scan(Family::Meta, &KeyRange::prefix(QUEUE_POSITIONS.prefix), 99)
            .unwrap()
            .rows
            .len()
    };
    for crashes in [false, true] {
        let mut bed = unbounded(|shared| shared.with_memory(Memory::with_max(400_000)));
        for name in ["large", "small", "third"] {
            let client = bed.connect(&v5(name).persistent());
            bed.send(client, client.subscribe(1, want("more", 1)));
            bed.lose(client);
        }
        bed.wait(Duration::from_secs(3));
        publish(&mut bed, "more", 0..1_500);
        assert!(spilled(&bed) > 2);
        if crashes {
            bed = bed.crash();
        }
        for name in ["large", "small", "third"] {
            assert_eq!(drained(&mut bed, name), Vec::from_iter(0..1_500));
        }
        assert_eq!(spilled(&bed), 0);
    }
}
