//! A connection gets a final read before another takes over its session.

use verge_mqtt_proto::ReasonCode;

use crate::shard::session::takeover::TAKERS_MAX;
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{post, v5, want};
use crate::shard::tests::mesh::Mesh;

#[test]
fn what_has_arrived_on_the_earlier_connection_counts() {
    for is_persistent in [false, true] {
        let mut bed = Bed::new(1);
        let watcher = bed.connect(&v5("watcher"));
        bed.send(watcher, watcher.subscribe(1, want("+", 0)));
        let who = if is_persistent { v5("v").persistent() } else { v5("v") }.will("w", "gone", 0);
        let first = bed.connect(&who);
        bed.got(watcher);
        bed.got(first);
        let said = [first.publish(post("t", "last")), first.disconnect(ReasonCode::Success)];
        bed.wires.get_mut(&first.conn).unwrap().unread = said.concat();
        let second = bed.connect(&who);
        bed.expect(watcher, &["publish t \"last\""]);
        bed.expect(first, &["closed"]);
        bed.expect(second, &[&format!("connack present={}", u8::from(is_persistent))]);
    }
}

#[test]
fn of_several_that_wait_the_last_has_the_session() {
    let mut bed = Bed::new(1);
    let first = bed.connect(&v5("v"));
    bed.paused = true;
    let (second, third) = (bed.connect(&v5("v")), bed.connect(&v5("v")));
    bed.paused = false;
    bed.settle();
    for client in [first, second] {
        bed.expect(client, &["connack present=0", "disconnect Session taken over", "closed"]);
    }
    bed.expect(third, &["connack present=0"]);
}

#[test]
fn who_does_not_wait_takes_nothing_over() {
    let mut bed = Bed::new(1);
    let first = bed.connect(&v5("v"));
    bed.paused = true;
    let second = bed.connect(&v5("v"));
    bed.lose(second);
    bed.paused = false;
    bed.settle();
    bed.expect(first, &["connack present=0"]);
}

#[test]
fn a_third_connection_does_not_cut_the_hearing_of_the_first_short() {
    let mut bed = Bed::new(1);
    let watcher = bed.connect(&v5("watcher"));
    bed.send(watcher, watcher.subscribe(1, want("+", 0)));
    let first = bed.connect(&v5("v"));
    bed.got(watcher);
    bed.wires.get_mut(&first.conn).unwrap().unread = first.publish(post("t", "last")).to_vec();
    bed.paused = true;
    let (_, third) = (bed.connect(&v5("v")), bed.connect(&v5("v")));
    bed.paused = false;
    bed.settle();
    bed.expect(watcher, &["publish t \"last\""]);
    bed.expect(third, &["connack present=0"]);
}

#[test]
fn of_more_than_may_wait_all_are_answered_and_the_last_has_the_session() {
    let mut bed = Bed::new(1);
    let first = bed.connect(&v5("v"));
    bed.paused = true;
    let earlier: Vec<_> = (0..3 * TAKERS_MAX).map(|_| bed.connect(&v5("v"))).collect();
    let last = bed.connect(&v5("v"));
    bed.paused = false;
    bed.settle();
    for client in std::iter::once(first).chain(earlier) {
        bed.expect(client, &["connack present=0", "disconnect Session taken over", "closed"]);
    }
    bed.expect(last, &["connack present=0"]);
}

#[test]
fn what_has_arrived_counts_when_the_client_is_at_another_node() {
    let (kept, passing) = (|| v5("v").persistent(), || v5("v"));
    for (before, after, present) in [
        (kept(), kept(), 1),
        (kept(), kept().clean(), 0),
        (kept(), passing(), 0),
        (passing(), passing(), 0),
        (passing(), kept(), 0),
    ] {
        let mut mesh = Mesh::new(&["a", "b"]);
        mesh.heal(0, 1);
        let watcher = mesh.at(0, |a| a.connect(&v5("watcher")));
        let first = mesh.at(0, |a| a.connect(&before));
        mesh.at(0, |a| {
            a.send(watcher, watcher.subscribe(1, want("+", 0)));
            a.got(watcher);
            a.got(first);
            a.wires.get_mut(&first.conn).unwrap().unread = first.publish(post("t", "m")).to_vec();
        });
        let second = mesh.at(1, |b| b.connect(&after));
        mesh.at(0, |a| a.expect(watcher, &["publish t \"m\""]));
        mesh.at(0, |a| a.expect(first, &["disconnect Session taken over", "closed"]));
        mesh.at(1, |b| b.expect(second, &[&format!("connack present={present}")]));
    }
}
