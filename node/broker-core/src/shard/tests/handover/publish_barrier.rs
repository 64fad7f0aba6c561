//! What a client publishes after a move waits for what it published before.

use std::time::Duration;

use verge_mesh_proto::{TrailFrame, TrailWord};
use verge_model::{ClientKey, NodeId, NodeKey};
use verge_mqtt_proto::ReasonCode;

use crate::mail::{HubMail, Mail};
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, v5, want};
use crate::shard::tests::mesh::Mesh;

const PASSED: TrailWord = TrailWord::Passed { carriers: Vec::new() };

#[test]
fn only_what_could_overtake_waits() {
    let (mut bed, car, app) = moved();
    bed.send(car, car.publish(post("t", "first").q1(1)));
    bed.send(car, car.publish(post("t", "second").q2(2)));
    bed.send(car, car.publish(post("t", "fleeting")));
    bed.send(car, car.publish(post("v2x/denm/v", "ice").q1(3)));
    bed.send(car, car.pingreq());
    bed.expect(app, &["publish t \"fleeting\"", "publish v2x/denm/v \"ice\""]);
    bed.expect(car, &["puback 3", "pingresp"]);
    hear(&mut bed, "a", 0, PASSED);
    bed.expect(app, &["publish t \"first\"", "publish t \"second\""]);
    bed.expect(car, &["puback 1", "pubrec 2"]);
    let counted = bed.shared.counters.snapshot();
    assert_eq!((counted.publishes_waited, counted.orders_given_up), (2, 0));
}

#[test]
fn a_node_that_says_no_more_is_given_up_and_one_out_of_reach_at_once() {
    for is_down in [false, true] {
        let (mut bed, car, _) = moved();
        bed.send(car, car.publish(post("t", "m").q1(1)));
        bed.wait(Duration::from_millis(1_999));
        bed.expect(car, &[]);
        match is_down {
            true => bed.mail(0, Mail::PeerDown(key("a"))),
            false => bed.wait(Duration::from_millis(1)),
        }
        bed.expect(car, &["puback 1"]);
        assert_eq!(bed.shared.counters.snapshot().orders_given_up, u64::from(!is_down));
    }
}

#[test]
fn carriers_in_reach_are_asked_in_turn_and_not_in_circles() {
    let (mut bed, car, _) = moved();
    bed.mail(0, Mail::PeerUp(key("north")));
    bed.send(car, car.publish(post("t", "m").q1(1)));
    for (hops, from) in [(0, "a"), (1, "north"), (2, "north")] {
        bed.expect(car, &[]);
        hear(&mut bed, from, hops, TrailWord::Passed { carriers: vec![key("north"), key("away")] });
    }
    bed.expect(car, &["puback 1"]);
    let asked = bed.hub.iter().filter_map(|(_, mail)| {
        if let HubMail::Trail { to, frame } = mail { Some((*to, frame.hops)) } else { None }
    });
    assert_eq!(asked.collect::<Vec<_>>(), [(key("north"), 1), (key("north"), 2)]);
}

#[test]
fn what_was_sent_before_disconnect_is_published() {
    let (mut bed, car, app) = moved();
    bed.send(car, car.publish(post("t", "last").q1(1)));
    bed.send(car, car.disconnect(ReasonCode::Success));
    bed.expect(app, &[]);
    hear(&mut bed, "a", 0, PASSED);
    bed.expect(app, &["publish t \"last\""]);
    assert!(!bed.is_open(car));
}

#[test]
fn what_a_lost_connection_left_comes_once_with_the_next() {
    let (mut bed, car, app) = moved();
    bed.send(car, car.publish(post("t", "m").q1(1)));
    bed.lose(car);
    let car = bed.connect(&v5("v").persistent());
    bed.send(car, car.publish(post("t", "m").q1(1).dup()));
    bed.expect(app, &[]);
    hear(&mut bed, "a", 0, PASSED);
    bed.expect(app, &["publish t \"m\""]);
}

#[test]
fn who_sends_more_than_is_set_aside_is_not_read_from() {
    let (mut bed, car, _) = moved();
    let large = "x".repeat(30_000).leak();
    for id in 1..=4 {
        bed.send(car, car.publish(post("t", large).q1(id)));
    }
    bed.send(car, car.pingreq());
    bed.expect(car, &[]);
    hear(&mut bed, "a", 0, PASSED);
    bed.expect(car, &["puback 1", "puback 2", "puback 3", "puback 4", "pingresp"]);
    assert_eq!(bed.shared.counters.snapshot().publishes_waited, 2);
}

#[test]
fn a_stream_ends_behind_its_answers_and_one_that_was_reset_publishes_nothing() {
    let (mut bed, car, app) = moved();
    let [finished, reset] = [4, 8].map(|no| bed.open_data(car, no));
    bed.send_on(finished, car.publish(post("t", "whole").q1(1)));
    bed.send_on(reset, car.publish(post("t", "broken").q1(1)));
    bed.finish(finished);
    bed.reset(reset);
    bed.expect_on(finished, &[]);
    hear(&mut bed, "a", 0, PASSED);
    bed.expect_on(finished, &["puback 1", "fin"]);
    bed.expect(app, &["publish t \"whole\""]);
}

/// The node to which a car has come from `a`, where its trail is open; the car; and who wants everything.
fn moved() -> (Bed, Client, Client) {
    let mut mesh = Mesh::new(&["a", "b"]);
    mesh.at(0, |a| a.connect(&v5("v").persistent()));
    let app = mesh.at(1, |b| b.connect(&v5("app")));
    mesh.at(1, |b| b.send(app, app.subscribe(1, want("#", 0))));
    mesh.cut(0, 1);
    let car = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| hear(b, "a", 0, TrailWord::Open));
    mesh.heal(0, 1);
    let mut bed = mesh.nodes.remove(1);
    bed.expect(car, &["connack present=1"]);
    bed.got(app);
    (bed, car, app)
}

fn hear(bed: &mut Bed, from: &str, hops: u8, word: TrailWord) {
    let frame = Box::new(TrailFrame { client: ClientKey::anonymous("v"), hops, word });
    bed.mail(0, Mail::Trail { from: key(from), frame });
}

fn key(name: &str) -> NodeKey {
    name.parse::<NodeId>().unwrap().key()
}
