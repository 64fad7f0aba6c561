//! Those who are behind are sent to in turn, a bounded amount a turn, and hold nobody up.

use std::time::Duration;

use verge_mqtt_proto::AckKind;

use crate::shard::tests::bed::{Bed, LIMIT};
use crate::shard::tests::client::{Client, post, v5, want};
use crate::shard::turn::scheduler::{MESSAGES_A_TURN, PART_BESIDE_OTHERS};
use crate::shard::turn::{SETTLED_MAX, WOKEN};

/// Sessions that return at once, and what each is owed: more than a turn may do.
const SESSIONS: usize = 150;
const OWED: u16 = 3;

#[test]
fn a_turn_is_bounded_every_session_gets_on_and_live_messages_pass() {
    let mut bed = Bed::new(1);
    let (names, publisher) = owed_while_away(&mut bed);
    let live = bed.connect(&v5("live"));
    bed.send(live, live.subscribe(1, want("live", 1)));
    bed.got(live);
    bed.got(publisher);

    bed.paused = true;
    let subs: Vec<Client> = names.iter().map(|name| bed.connect(&v5(name).persistent())).collect();
    // The sessions are stored, and their clients told; what they are owed is read.
    bed.turn_once();
    bed.turn_once();
    let mut came = vec![0; SESSIONS];
    let mut turns = 0;
    while came.iter().any(|came| *came < OWED) {
        turns += 1;
        bed.send(publisher, publisher.publish(post("live", "now").q1(OWED + turns)));
        bed.turn_once();
        let got = bed.got(live);
        assert!(got.len() == 1 && got[0].ends_with("\"now\""), "it waits for nobody: {got:?}");
        let ids: u16 =
            got[0].split("id=").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
        bed.send(live, live.ack(AckKind::Puback, ids));
        let mut sent = 0;
        for (sub, came) in subs.iter().zip(&mut came) {
            let new = bed.got(*sub).iter().filter(|line| line.starts_with("publish")).count();
            *came += u16::try_from(new).unwrap();
            sent += new;
        }
        assert!(0 < sent && sent <= MESSAGES_A_TURN, "{sent} in turn {turns}");
        // In the order in which they came.
        let mut rest = came.iter().skip_while(|came| **came > 0);
        assert!(rest.all(|came| *came == 0), "{came:?}");
        assert!(turns <= 2 * SESSIONS as u16 * OWED / MESSAGES_A_TURN as u16 + 2);
    }
    assert!(turns > 1);
    bed.paused = false;
    bed.settle();
    assert_eq!(bed.held(), (SESSIONS * usize::from(OWED)) as u64);
}

#[test]
fn acknowledgements_of_full_windows_are_more_than_one_turn() {
    let mut bed = Bed::new(1);
    let names: Vec<&str> = (0..SESSIONS).map(|at| &*format!("s{at}").leak()).collect();
    let subs: Vec<Client> = names.iter().map(|name| bed.connect(&v5(name).persistent())).collect();
    for sub in &subs {
        bed.send(*sub, sub.subscribe(1, want("t", 1)));
    }
    let publisher = bed.connect(&v5("pub"));
    for id in 1..=LIMIT as u16 {
        bed.send(publisher, publisher.publish(post("t", "m").q1(id)));
    }
    bed.got(publisher);
    let mut held = bed.held();
    assert!(held as usize == SESSIONS * LIMIT && held as usize > 2 * SETTLED_MAX);

    bed.paused = true;
    for sub in &subs {
        let acks = (0..LIMIT as u16).flat_map(|id| sub.ack(AckKind::Puback, 16_385 + id));
        bed.send(*sub, acks.collect());
    }
    let mut turns = 0;
    while held > 0 {
        let left = bed.held();
        assert_eq!(held - left, held.min(SETTLED_MAX as u64), "in turn {turns}");
        held = left;
        turns += 1;
        bed.turn_once();
    }
    bed.paused = false;
    bed.settle();
    assert_eq!((turns, bed.rows()), ((SESSIONS * LIMIT).div_ceil(SETTLED_MAX), (0, 0)));
}

#[test]
fn those_who_are_behind_have_smaller_parts_beside_others() {
    let mut bed = Bed::new(1);
    let (names, _) = owed_while_away(&mut bed);
    bed.paused = true;
    let subs: Vec<Client> = names.iter().map(|name| bed.connect(&v5(name).persistent())).collect();
    bed.turn_once();
    let mut sent_in_a_turn = |beside_others| {
        bed.shards[0].set_beside_others(beside_others);
        bed.turn_once();
        let got = subs.iter().flat_map(|sub| bed.got(*sub));
        got.filter(|line| line.starts_with("publish")).count()
    };
    sent_in_a_turn(true);
    let small = sent_in_a_turn(true);
    assert!(0 < small && small <= MESSAGES_A_TURN / PART_BESIDE_OTHERS, "{small}");
    sent_in_a_turn(false);
    let large = sent_in_a_turn(false);
    assert!(2 * small < large && large <= MESSAGES_A_TURN, "{small}, then {large}");
}

#[test]
fn who_has_more_than_a_turn_may_do_takes_turns_with_the_others() {
    let mut bed = Bed::new(1);
    let names = ["one", "two"];
    for name in names {
        let sub = bed.connect(&v5(name).persistent().receive_maximum(2));
        bed.send(sub, sub.subscribe(1, want("t", 1)));
        bed.lose(sub);
    }
    let publisher = bed.connect(&v5("pub"));
    for id in 1..=OWED {
        bed.send(publisher, publisher.publish(post("t", "m").q1(id)));
    }
    let subs = names.map(|name| bed.connect(&v5(name).persistent().receive_maximum(2)));
    for sub in subs {
        let got = bed.got(sub);
        assert_eq!(got.len(), 1 + 2, "no more than its Receive Maximum: {got:?}");
        bed.send(sub, sub.ack(AckKind::Puback, 16_385));
        bed.expect(sub, &["publish t q1 id=16387 \"m\""]);
        bed.send(sub, sub.ack(AckKind::Puback, 16_386));
        bed.send(sub, sub.ack(AckKind::Puback, 16_387));
    }
    assert_eq!((bed.held(), bed.rows()), (0, (0, 0)));
}

#[test]
fn what_is_not_stored_does_not_wait_for_rows_of_those_who_drain() {
    let mut bed = Bed::new(1);
    let sub = bed.connect(&v5("sub").persistent());
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    let publisher = bed.connect(&v5("pub"));
    bed.send(publisher, publisher.publish(post("t", "m").q1(1)));
    let live = bed.connect(&v5("live"));
    bed.send(live, live.subscribe(1, want("live", 1)));
    for client in [sub, publisher, live] {
        bed.got(client);
    }
    bed.commits = false;
    bed.send(sub, sub.ack(AckKind::Puback, 16_385));
    assert_eq!(bed.uncommitted.len(), 1, "the end of the debt is on its way");
    bed.send(publisher, publisher.publish(post("live", "now").q1(2)));
    bed.expect(publisher, &["puback 2"]);
    bed.expect(live, &["publish live q1 id=16385 \"now\""]);
    // The acknowledgement of what is stored waits, and holds those after it. [MQTT-4.6.0-2]
    bed.send(publisher, publisher.publish(post("t", "stored").q1(3)));
    bed.send(publisher, publisher.publish(post("live", "after").q1(4)));
    bed.expect(publisher, &[]);
    bed.expect(live, &["publish live q1 id=16386 \"after\""]);
    bed.commit_all();
    bed.expect(publisher, &["puback 3", "puback 4"]);
}

#[test]
fn sessions_that_must_be_read_are_more_than_one_turn() {
    let mut bed = Bed::new(1);
    let names: Vec<&str> = (0..SESSIONS).map(|at| &*format!("s{at}").leak()).collect();
    for name in &names {
        let sub = bed.connect(&v5(name).persistent());
        bed.lose(sub);
    }
    let live = bed.connect(&v5("live"));
    bed.got(live);
    bed.wait(Duration::from_secs(3));
    assert_eq!(bed.shards[0].sessions.len(), 1, "those who are away have left memory");

    bed.paused = true;
    let subs: Vec<Client> = names.iter().map(|name| bed.connect(&v5(name).persistent())).collect();
    assert!(subs.iter().all(|sub| bed.shards[0].is_behind(sub.conn)), "others go first");
    assert!(!bed.shards[0].is_behind(live.conn));
    let (mut turns, mut before) = (0, 0);
    while before < SESSIONS {
        let read = bed.shards[0].sessions.len() - 1;
        assert_eq!(read - before, (SESSIONS - before).min(SETTLED_MAX / WOKEN), "in turn {turns}");
        before = read;
        bed.turn_once();
        turns += 1;
    }
    bed.paused = false;
    bed.settle();
}

/// Sessions that are away and owed messages: their names, and who published.
fn owed_while_away(bed: &mut Bed) -> (Vec<&'static str>, Client) {
    let names: Vec<&'static str> = (0..SESSIONS).map(|at| &*format!("s{at}").leak()).collect();
    for name in &names {
        let sub = bed.connect(&v5(name).persistent());
        bed.send(sub, sub.subscribe(1, want("t", 1)));
        bed.lose(sub);
    }
    let publisher = bed.connect(&v5("pub"));
    for id in 1..=OWED {
        bed.send(publisher, publisher.publish(post("t", "m").q1(id)));
    }
    (names, publisher)
}

#[test]
fn those_for_whom_more_comes_than_they_are_sent_must_keep_up_until_it_ends() {
    let mut bed = Bed::new(1);
    let (names, publisher) = owed_while_away(&mut bed);
    bed.pages_wait = true;
    for name in names {
        bed.connect(&v5(name).persistent());
    }
    assert!(!bed.shards[0].must_keep_up(), "what came while they were away does not count");
    bed.paused = true;
    for id in 1..=5 {
        bed.send(publisher, publisher.publish(post("t", "m").q1(id)));
    }
    let must: Vec<bool> =
        (0..30).map(|_| (bed.turn_once(), bed.shards[0].must_keep_up()).1).collect();
    assert!(must.contains(&true) && must.last() == Some(&false), "{must:?}");
}

#[test]
fn a_turn_takes_as_many_acknowledgements_as_messages_came_to_wait() {
    let mut bed = Bed::new(1);
    let name = |number| &*format!("v{number}").leak();
    let subs: Vec<Client> = (0..2 * SETTLED_MAX)
        .map(|it| bed.connect(&v5(name(it)).persistent().receive_maximum(1)))
        .collect();
    subs.iter().for_each(|sub| bed.send(*sub, sub.subscribe(1, want("t", 1))));
    let publisher = bed.connect(&v5("pub"));
    (1..=2).for_each(|id| bed.send(publisher, publisher.publish(post("t", "m").q1(id))));
    subs.iter().for_each(|sub| drop(bed.got(*sub)));
    bed.paused = true;
    subs.iter().for_each(|sub| bed.send(*sub, sub.ack(AckKind::Puback, 16_385)));
    assert!(!bed.shards[0].is_turn_full());
    bed.turn_once();
    assert!(subs.iter().all(|sub| bed.got(*sub).len() == 1));
}
