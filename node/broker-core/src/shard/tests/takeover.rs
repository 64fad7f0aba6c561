//! A connection is heard out before another takes its session.

use verge_mqtt_proto::ReasonCode;

use super::bed::Bed;
use super::client::{post, v5, want};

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
