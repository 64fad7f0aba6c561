//! Queues that are long when the node starts again.

use std::time::Duration;

use verge_mqtt_proto::AckKind;

use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{post, v5, want};
use crate::shard::tests::mesh::Mesh;

/// More than some pages.
const OWED: usize = 2_000;

/// A client that is owed much, in a node that begins its next life.
fn restarted() -> Bed {
    let mut bed = Bed::new(1);
    unbounded(&mut bed);
    let sub = bed.connect(&v5("sub").persistent());
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    bed.lose(sub);
    let publisher = bed.connect(&v5("pub"));
    for number in 0..OWED {
        bed.send(publisher, publisher.publish(post("t", text(number)).q1(1)));
    }
    let mut bed = bed.crash();
    unbounded(&mut bed);
    bed
}

fn unbounded(bed: &mut Bed) {
    bed.shards[0].config.queue_messages_max = 2 * OWED;
}

fn text(number: usize) -> &'static str {
    number.to_string().leak()
}

/// What a client was sent, which acknowledges nothing: all that may be in flight.
fn first(lines: &[String]) -> Vec<&str> {
    let sent = lines.iter().filter(|line| line.starts_with("publish"));
    sent.filter_map(|line| line.split('"').nth(1)).collect()
}

fn balance(bed: &mut Bed) -> (i64, u64) {
    let held = bed.held();
    (bed.ledger().balance(held), held)
}

#[test]
fn others_are_served_while_a_long_queue_is_read() {
    let mut bed = restarted();
    let other = bed.connect(&v5("other"));
    bed.got(other);
    bed.paused = true;
    let sub = bed.connect(&v5("sub").persistent());
    let mut turns = 0;
    while bed.got(sub).is_empty() {
        bed.send(other, other.publish(post("t", "live").q1(7)));
        bed.turn_once();
        turns += 1;
    }
    assert!(turns > OWED / 512, "{turns} turns");
    assert!(bed.got(other).len() >= turns / 2, "others wait");
    bed.paused = false;
    bed.settle();
    bed.read_all();
    let (balance, held) = balance(&mut bed);
    assert_eq!((balance, held >= OWED as u64), (0, true));
    assert!(bed.shards[0].ahead.is_empty());
}

#[test]
fn a_client_that_comes_again_meanwhile_is_served_once_and_one_that_leaves_is_forgotten() {
    let mut bed = restarted();
    bed.paused = true;
    let early = bed.connect(&v5("sub").persistent());
    let late = bed.connect(&v5("sub").persistent());
    bed.paused = false;
    bed.settle();
    bed.expect(early, &["connack Unspecified error", "closed"]);
    let lines = bed.got(late);
    assert_eq!((lines[0].as_str(), &first(&lines)[..2]), ("connack present=1", &["0", "1"][..]));

    let mut bed = restarted();
    bed.paused = true;
    let sub = bed.connect(&v5("sub").persistent());
    bed.lose(sub);
    bed.paused = false;
    bed.settle();
    assert!(bed.shards[0].ahead.is_empty() && bed.shards[0].sessions.len() == 0);
    bed.wait(Duration::from_secs(5));
    assert_eq!(balance(&mut bed), (0, OWED as u64));
}

#[test]
fn a_message_for_a_long_queue_leaves_it_to_be_counted() {
    // Its client comes before that, or after.
    for wait in [0, 5] {
        let mut bed = restarted();
        let publisher = bed.connect(&v5("pub"));
        bed.send(publisher, publisher.publish(post("t", "new").q1(1)));
        assert_eq!(balance(&mut bed), (0, 1));
        bed.wait(Duration::from_secs(wait));
        let all = OWED as u64 + 1;
        assert_eq!(balance(&mut bed), (0, if wait == 0 { 1 } else { all }));
        let sub = bed.connect(&v5("sub").persistent());
        assert_eq!(first(&bed.got(sub))[0], "0");
        assert_eq!(balance(&mut bed), (0, all));
        assert_eq!(bed.ledger().recovered, OWED as u64);
    }
}

#[test]
fn a_long_queue_goes_after_its_session_a_page_a_turn() {
    for is_killed in [false, true] {
        let mut bed = restarted();
        bed.paused = true;
        let sub = bed.connect(&v5("sub"));
        let mut turns = 0;
        while bed.got(sub).is_empty() {
            bed.turn_once();
            turns += 1;
        }
        bed.turn_once();
        assert!(turns > OWED / 512 && !bed.shards[0].cleanup.is_empty(), "{turns} turns");
        assert_eq!(balance(&mut bed), (0, 0), "it is in nobody's books");
        let left = bed.rows().0;
        assert!(left > 0 && left < OWED, "{left} rows are left");
        let mut bed = if is_killed { bed.crash() } else { bed };
        bed.paused = false;
        bed.settle();
        bed.wait(Duration::from_secs(5));
        assert_eq!((balance(&mut bed), bed.rows()), ((0, 0), (0, 0)));
        assert!(bed.shards[0].cleanup.is_empty());
    }
}

#[test]
fn a_session_with_a_long_queue_expires_while_the_node_is_down_or_after() {
    for away in [1, 100] {
        let mut bed = Bed::new(1);
        unbounded(&mut bed);
        let sub = bed.connect(&v5("sub").expiry(60));
        bed.send(sub, sub.subscribe(1, want("t", 1)));
        bed.lose(sub);
        let publisher = bed.connect(&v5("pub"));
        for number in 0..OWED {
            bed.send(publisher, publisher.publish(post("t", text(number)).q1(1)));
        }
        bed.now += away * 1_000;
        let mut bed = bed.crash();
        bed.wait(Duration::from_secs(if away == 1 { 70 } else { 10 }));
        assert_eq!((balance(&mut bed), bed.rows()), ((0, 0), (0, 0)));
        assert_eq!(bed.shards[0].sessions.len(), 0);
    }
}

#[test]
fn a_long_queue_moves_a_part_at_a_time_also_after_a_restart() {
    for restarts in [false, true] {
        let mut mesh = Mesh::new(&["a", "b"]);
        mesh.nodes.iter_mut().for_each(unbounded);
        let who = v5("v").persistent().receive_maximum(60_000);
        let sub = mesh.at(0, |a| a.connect(&who));
        mesh.at(0, |a| {
            a.send(sub, sub.subscribe(1, want("t", 1)));
            a.lose(sub);
            for number in 0..OWED {
                a.forward(number as u64 + 1, "t", text(number));
            }
        });
        if restarts {
            mesh.crash(0);
            unbounded(&mut mesh.nodes[0]);
        }
        let sealed = |mesh: &Mesh| mesh.frames.iter().any(|frame| frame == "a→b Sealed");
        assert!(!sealed(&mesh));
        let new = mesh.at(1, |b| b.connect(&who));
        let mut got = mesh.at(1, |b| b.got(new));
        assert!(sealed(&mesh) && got[0] == "connack present=1", "{:?}", mesh.frames);
        while let Some(last) = got.iter().rev().find_map(|line| line.split("id=").nth(1)) {
            if first(&got).len() >= OWED {
                break;
            }
            let id: u16 = last.split(' ').next().unwrap().parse().unwrap();
            mesh.at(1, |b| b.send(new, new.ack(AckKind::Puback, id)));
            let more = mesh.at(1, |b| b.got(new));
            assert!(!more.is_empty(), "{} came", first(&got).len());
            got.extend(more);
        }
        let all: Vec<String> = (0..OWED).map(|number| number.to_string()).collect();
        assert_eq!(first(&got), all);
        mesh.wait(40_000);
        assert_eq!((mesh.nodes[0].held(), mesh.nodes[0].rows()), (0, (0, 0)));
    }
}

#[test]
fn many_long_queues_that_are_due_at_once_are_read_a_few_at_a_time() {
    let mut bed = Bed::new(1);
    unbounded(&mut bed);
    for number in 0..80 {
        let sub = bed.connect(&v5(text(number)).expiry(60));
        bed.send(sub, sub.subscribe(1, want("t", 1)));
        bed.lose(sub);
    }
    let publisher = bed.connect(&v5("pub"));
    for _ in 0..300 {
        bed.send(publisher, publisher.publish(post("t", "m").q1(1)));
    }
    bed.now += 100_000;
    let mut bed = bed.crash();
    bed.paused = true;
    bed.wait(Duration::from_millis(20));
    assert!(bed.shards[0].ahead.is_full() && bed.shards[0].ahead.len() < 80);
    bed.paused = false;
    bed.settle();
    bed.wait(Duration::from_secs(10));
    assert_eq!((balance(&mut bed), bed.rows()), ((0, 0), (0, 0)));
    assert_eq!((bed.shards[0].sessions.len(), bed.shards[0].ahead.len()), (0, 0));
}
