//! Pages of queues are read while the shard goes on, and come when they come.

use std::time::Duration;

use verge_broker_types::queue::{QueuePolicy, QueueSettings};
use verge_mqtt_proto::AckKind;

use super::bed::Bed;
use super::client::{Client, post, v5, want};
use crate::extension::Extensions;
use crate::ledger::DropReason;
use crate::shard::api::QUEUE_READS_MAX;

/// A client that is owed these, and comes back; its pages wait.
fn owed(bed: &mut Bed, texts: &[&'static str]) -> Client {
    let sub = bed.connect(&v5("sub").persistent());
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    bed.lose(sub);
    publish(bed, texts);
    bed.pages_wait = true;
    let sub = bed.connect(&v5("sub").persistent());
    bed.expect(sub, &["connack present=1"]);
    sub
}

fn publish(bed: &mut Bed, texts: &[&'static str]) {
    let publisher = bed.connect(&v5("pub"));
    for (id, text) in (1..).zip(texts) {
        bed.send(publisher, publisher.publish(post("t", text).q1(id)));
    }
}

#[test]
fn what_comes_meanwhile_is_sent_after_the_page() {
    let mut bed = Bed::new(1);
    let sub = owed(&mut bed, &["one", "two"]);
    publish(&mut bed, &["three"]);
    assert!(bed.got(sub).is_empty(), "it would overtake the others");
    assert_eq!(bed.pages_come(), 1);
    let first = ["publish t q1 id=16385 \"one\"", "publish t q1 id=16386 \"two\""];
    bed.expect(sub, &first);
    assert_eq!(bed.pages_come(), 1);
    bed.expect(sub, &["publish t q1 id=16387 \"three\""]);
    assert_eq!(bed.pages_come(), 0, "there is nothing to read");
}

#[test]
fn a_page_for_a_client_that_has_gone_stays_in_the_store() {
    let mut bed = Bed::new(1);
    let sub = owed(&mut bed, &["one", "two"]);
    bed.lose(sub);
    assert_eq!(bed.pages_come(), 1);
    let owed = bed.shards[0].sessions.values().flat_map(|session| session.outbound.away());
    assert_eq!(owed.map(|(_, count)| count).sum::<usize>(), 2, "nobody needs it in memory");
    let sub = bed.connect(&v5("sub").persistent());
    assert_eq!(bed.pages_come(), 1);
    bed.expect(
        sub,
        &["connack present=1", "publish t q1 id=16385 \"one\"", "publish t q1 id=16386 \"two\""],
    );
}

#[test]
fn what_was_dropped_while_it_was_read_is_not_sent() {
    let mut bed = Bed::configured(1, |shared| {
        let queues = QueueSettings { policy: QueuePolicy::DropOldest, age_max: None };
        shared.with_extensions(Extensions { queues, ..Extensions::default() })
    });
    let sub = owed(&mut bed, &["0", "1", "2", "3", "4", "5", "6", "7"]);
    publish(&mut bed, &["8", "9"]);
    assert_eq!(bed.ledger().dropped[&DropReason::Displaced], 2);
    while bed.pages_come() > 0 {}
    let got = bed.got(sub);
    let texts = got.iter().map(|line| line.split('"').nth(1).unwrap());
    assert!(texts.eq(["2", "3", "4", "5", "6", "7", "8", "9"]), "{got:?}");
    for id in 0..8 {
        bed.send(sub, sub.ack(AckKind::Puback, 16_385 + id));
    }
    assert_eq!((bed.held(), bed.rows()), (0, (0, 0)));
}

#[test]
fn few_pages_are_read_at_a_time_and_everybody_gets_theirs() {
    const CLIENTS: usize = 2 * QUEUE_READS_MAX + 1;
    let mut bed = Bed::new(1);
    let names: Vec<&str> = (0..CLIENTS).map(|at| &*format!("s{at}").leak()).collect();
    for name in &names {
        let sub = bed.connect(&v5(name).persistent());
        bed.send(sub, sub.subscribe(1, want("t", 1)));
        bed.lose(sub);
    }
    publish(&mut bed, &["m"]);
    bed.pages_wait = true;
    let subs: Vec<Client> = names.iter().map(|name| bed.connect(&v5(name).persistent())).collect();
    assert_eq!([(); 4].map(|()| bed.pages_come()), [QUEUE_READS_MAX, QUEUE_READS_MAX, 1, 0]);
    for sub in subs {
        assert_eq!(bed.got(sub).len(), 2);
    }
}

/// How many pages a client takes its queue in that pauses so long before it acknowledges.
fn pages_with_pauses(pause: Duration) -> usize {
    const OWED: usize = 2_000;
    let mut bed = Bed::new(1);
    bed.shards[0].config.queue_messages_max = OWED;
    let sub = owed(&mut bed, &["m"; OWED]);
    let (mut pages, mut taken) = (0, 0);
    while taken < OWED {
        pages += bed.pages_come();
        let got = bed.got(sub);
        taken += got.len();
        for line in got {
            let id = line.split("id=").nth(1).and_then(|rest| rest.split(' ').next()).unwrap();
            bed.send(sub, sub.ack(AckKind::Puback, id.parse().unwrap()));
        }
        bed.wait(pause);
    }
    pages
}

#[test]
fn who_takes_a_queue_quickly_is_given_longer_pages() {
    let of = |millis| pages_with_pauses(Duration::from_millis(millis));
    let (quick, slow) = (of(10), of(500));
    assert!(quick <= 4 && slow >= 8, "{quick} pages, {slow} pages");
}
