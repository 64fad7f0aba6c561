//! The ledger counts the pending deliveries of earlier incarnations without loading their sessions.

use std::time::Duration;

use verge_broker_types::queue::{QueuePolicy, QueueSettings};

use crate::extension::Extensions;
use crate::ledger::DropReason;
use crate::shard::tests::bed::{Bed, LIMIT};
use crate::shard::tests::client::{post, v5, want};
use crate::shared::NodeShared;

const SECOND: Duration = Duration::from_secs(1);
const AGE: Duration = Duration::from_secs(60);

/// More sessions than a page has rows of theirs.
const SESSIONS: usize = 120;
const OWED: u16 = 5;

fn names() -> Vec<&'static str> {
    (0..SESSIONS).map(|at| &*format!("s{at}").leak()).collect()
}

/// Sessions that are away and owed messages, in a node that begins its next life.
fn restarted(shards: u16, names: &[&'static str]) -> Bed {
    let mut bed = Bed::new(shards);
    owe(&mut bed, names);
    bed.crash()
}

fn owe(bed: &mut Bed, names: &[&'static str]) {
    for name in names {
        let sub = bed.connect(&v5(name).persistent().receive_maximum(1));
        bed.send(sub, sub.subscribe(1, want("t", 2)));
        bed.lose(sub);
    }
    let publisher = bed.connect(&v5("pub"));
    for id in 1..=OWED {
        bed.send(publisher, publisher.publish(post("t", "m").q1(id)));
    }
    bed.wait(10 * SECOND);
}

fn in_memory(bed: &Bed) -> usize {
    bed.shards.iter().map(|shard| shard.sessions.len()).sum()
}

fn assert_balanced(bed: &mut Bed) -> u64 {
    let held = bed.held();
    assert_eq!(bed.ledger().balance(held), 0, "{:?}", bed.ledger());
    held
}

#[test]
fn the_books_are_whole_some_time_after_a_start() {
    for shards in [1, 3] {
        let mut bed = restarted(shards, &names());
        let mut held = vec![assert_balanced(&mut bed)];
        assert!(bed.shared.parked.is_counting());
        while bed.shared.parked.is_counting() {
            bed.wait(Duration::from_millis(1));
            held.push(assert_balanced(&mut bed));
            assert!(bed.now < 30_000, "it ends: {held:?}");
        }
        assert!(held.is_sorted());
        assert_eq!(held.last(), Some(&(SESSIONS as u64 * u64::from(OWED))));
        assert!(held.iter().any(|held| (1..=256).contains(held)), "little by little: {held:?}");
        assert_eq!((in_memory(&bed), bed.ledger().recovered), (0, *held.last().unwrap()));
    }
}

#[test]
fn sessions_that_are_touched_meanwhile_are_counted_once() {
    let names = names();
    let mut bed = restarted(2, &names);
    let mut touched = 0;
    for (at, name) in names.iter().enumerate() {
        if at % 3 == 0 {
            let sub = bed.connect(&v5(name).persistent());
            touched += bed.got(sub).iter().filter(|line| line.starts_with("publish")).count();
            bed.lose(sub);
        }
        if at % 10 == 0 {
            let publisher = bed.connect(&v5("pub"));
            bed.send(publisher, publisher.publish(post("t", "more").q1(1)));
        }
        bed.wait(Duration::from_millis(1));
        assert_balanced(&mut bed);
    }
    assert!(touched > 0);
    bed.wait(30 * SECOND);
    assert!(!bed.shared.parked.is_counting());
    // Each was owed five, and all that came later, up to the bound.
    assert_eq!(assert_balanced(&mut bed), (SESSIONS * LIMIT) as u64);
}

#[test]
fn reads_that_fail_are_tried_again() {
    let names = names();
    let mut bed = restarted(1, &names);
    bed.break_reads(true);
    bed.wait(5 * SECOND);
    assert!(bed.shared.parked.is_counting());
    bed.break_reads(false);
    bed.wait(5 * SECOND);
    assert_eq!(assert_balanced(&mut bed), SESSIONS as u64 * u64::from(OWED));
}

fn with(shared: NodeShared, policy: QueuePolicy, age_max: Option<Duration>) -> NodeShared {
    let queues = QueueSettings { policy, age_max };
    shared.with_extensions(Extensions { queues, ..Extensions::default() })
}

#[test]
fn that_a_queue_is_full_is_known_before_a_message_comes_for_it() {
    let mut bed = Bed::configured(2, |shared| with(shared, QueuePolicy::Reject, None));
    owe(&mut bed, &["sub"]);
    let publisher = bed.connect(&v5("pub"));
    for id in u64::from(OWED)..LIMIT as u64 {
        bed.send(publisher, publisher.publish(post("t", "m").q1(id as u16 + 1)));
    }
    let mut bed = bed.crash();
    bed.wait(SECOND);
    let publisher = bed.connect(&v5("pub"));
    bed.send(publisher, publisher.publish(post("t", "one too many").q1(1)));
    bed.expect(publisher, &["connack present=0", "puback 1 Quota exceeded"]);
    assert_eq!(assert_balanced(&mut bed), LIMIT as u64);
}

#[test]
fn what_waited_too_long_is_dropped_though_nobody_touches_its_session() {
    let mut bed = Bed::configured(2, |shared| with(shared, QueuePolicy::DropNewest, Some(AGE)));
    owe(&mut bed, &names());
    let mut bed = bed.crash();
    bed.wait(AGE / 2);
    assert_eq!(in_memory(&bed), 0, "nothing is due");
    assert_eq!(assert_balanced(&mut bed), SESSIONS as u64 * u64::from(OWED));
    bed.wait(AGE / 2);
    assert_eq!((assert_balanced(&mut bed), bed.rows()), (0, (0, 0)));
    let dropped = bed.ledger().dropped[&DropReason::TooOld];
    assert_eq!(dropped, SESSIONS as u64 * u64::from(OWED));
}
