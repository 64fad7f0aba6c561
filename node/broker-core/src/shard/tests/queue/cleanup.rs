//! Messages that several sessions are owed, some of which end.

use std::time::Duration;

use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{post, v5, want};

/// More than a session's end discards at once.
const OWED: usize = 1_500;

/// Sessions that expire soon after the node has started.
const GUESTS: usize = 4;

fn start(bed: &mut Bed) {
    bed.shards.iter_mut().for_each(|shard| shard.config.queue_messages_max = 2 * OWED);
}

/// A shard counts what earlier lives left in queues while another discards some of it: a message is
/// released once for each session.
#[test]
fn who_stays_has_all_though_others_with_the_same_messages_expire_after_a_start() {
    let mut bed = Bed::new(2);
    start(&mut bed);
    let names = (0..GUESTS).map(|at| (&*format!("guest-{at}").leak(), 1));
    for (name, expiry) in names.chain([("stays", 1_000)]) {
        let sub = bed.connect(&v5(name).expiry(expiry));
        bed.send(sub, sub.subscribe(1, want("t", 1)));
        bed.lose(sub);
    }
    let publisher = bed.connect(&v5("pub"));
    for _ in 0..OWED {
        bed.send(publisher, publisher.publish(post("t", "m").q1(1)));
    }
    bed.wait(Duration::from_millis(990));
    let mut bed = bed.crash();
    start(&mut bed);
    bed.commits = false;
    for _ in 0..1_000 {
        bed.wait(Duration::from_millis(2));
        if !bed.uncommitted.is_empty() {
            bed.commit();
        }
    }
    bed.commit_all();
    assert_eq!(bed.rows(), (OWED, OWED));
}
