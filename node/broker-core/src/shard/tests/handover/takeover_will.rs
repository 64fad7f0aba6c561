//! The Will of a connection that another node takes over.

use std::time::Duration;

use verge_broker_types::options::TakeoverWill;
use verge_mesh_proto::{TrailFrame, TrailWord};
use verge_model::{ClientKey, NodeKey};

use crate::hub::WILL_HOPS;
use crate::mail::Mail;
use crate::shard::api::{DrainPlan, Terms};
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, Who, post, v4, v5, want};
use crate::shard::tests::handover::offer::tell;
use crate::shard::tests::mesh::Mesh;
use crate::shard::tests::will::watch;

/// The node of the client's last connection.
const OLD: NodeKey = NodeKey(4);

#[test]
fn a_takeover_by_another_node_publishes_the_will_if_configured() {
    // [MQTT-3.1.2-8]
    for clean in [v4("v"), v5("v")] {
        let kept = clean.clone().persistent();
        for (old, new) in [(&clean, &clean), (&kept, &kept), (&kept, &clean), (&clean, &kept)] {
            let old = old.clone().will("w", "gone", 0);
            assert_eq!(wills(TakeoverWill::Publish, &old, new), 1, "{old:?} by {new:?}");
            assert_eq!(wills(TakeoverWill::Suppress, &old, new), 0, "{old:?} by {new:?}");
        }
    }
}

#[test]
fn a_delayed_will_is_published_only_if_the_takeover_ends_its_session() {
    // [MQTT-3.1.3-9]
    let old = v5("v").persistent().will("w", "gone", 10);
    assert_eq!(wills(TakeoverWill::Publish, &old, &v5("v").persistent()), 0);
    assert_eq!(wills(TakeoverWill::Publish, &old, &v5("v")), 1);
}

#[test]
fn a_planned_move_publishes_no_will() {
    let mut mesh = mesh(TakeoverWill::Publish);
    tell(&mesh, false, |_| true);
    let who = v5("v").persistent().will("w", "gone", 0).retained_will();
    let old = mesh.at(0, |a| a.connect(&who));
    mesh.at(0, |a| a.got(old));
    let plan = DrainPlan { over: Duration::from_millis(100), ends: false };
    mesh.at(0, |a| a.mail(0, Mail::Drain(Some(plan))));
    mesh.wait(300);
    mesh.at(0, |a| a.expect(old, &["disconnect Use another server to=10.0.0.2:1883", "closed"]));
    let new = mesh.at(1, |b| b.connect(&who));
    mesh.wait(60_000);
    mesh.at(1, |b| b.expect(new, &["connack present=1"]));
    assert!(mesh.nodes.iter().all(|node| node.shared.retained.get("w").is_none()));
}

#[test]
fn publications_of_a_new_session_wait_for_the_node_that_has_the_will() {
    let (mut bed, app) = publishing(TakeoverWill::Publish);
    let own = bed.id.key();
    passed(&mut bed, own, WILL_HOPS.start, vec![OLD]);
    bed.expect(app, &[]);
    passed(&mut bed, OLD, WILL_HOPS.start + 1, Vec::new());
    bed.expect(app, &["publish t \"zero\"", "publish t \"one\""]);
    assert_eq!(bed.shared.counters.snapshot().orders_given_up, 0);
}

#[test]
fn publications_wait_no_longer_than_the_hold_and_by_default_not_at_all() {
    let (mut bed, app) = publishing(TakeoverWill::Publish);
    bed.wait(Duration::from_millis(1_999));
    bed.expect(app, &[]);
    bed.wait(Duration::from_millis(1));
    bed.expect(app, &["publish t \"zero\"", "publish t \"one\""]);

    let (mut bed, app) = publishing(TakeoverWill::Suppress);
    bed.expect(app, &["publish t \"zero\"", "publish t \"one\""]);
}

fn node(name: &str, takeover_will: TakeoverWill) -> Bed {
    Bed::in_mesh_with(name, Terms { takeover_will, ..Terms::default() })
}

fn mesh(policy: TakeoverWill) -> Mesh {
    let mut mesh = Mesh::new(&[]);
    mesh.nodes = vec![node("a", policy), node("b", policy)];
    mesh
}

/// How many Wills the two nodes publish when `new` connects at one and `old` is at the other.
fn wills(policy: TakeoverWill, old: &Who, new: &Who) -> usize {
    let mut mesh = mesh(policy);
    let here = mesh.at(0, watch);
    let there = mesh.at(1, |b| b.connect(&v5("other watcher")));
    mesh.at(1, |b| b.send(there, there.subscribe(1, want("w", 1))));
    let old = mesh.at(0, |a| a.connect(old));
    let new = mesh.at(1, |b| b.connect(new));
    mesh.wait(60_000);
    assert!(!mesh.nodes[0].is_open(old) && mesh.nodes[1].is_open(new));
    let got = [mesh.at(0, |a| a.got(here)), mesh.at(1, |b| b.got(there))].concat();
    got.iter().filter(|line| line.starts_with("publish w ")).count()
}

/// A node at which `v` has begun a session and published at QoS 0 and 1, and a subscriber.
fn publishing(policy: TakeoverWill) -> (Bed, Client) {
    let mut bed = node("b", policy);
    bed.mail(0, Mail::PeerUp(OLD));
    let app = bed.connect(&v5("app"));
    bed.send(app, app.subscribe(1, want("t", 0)));
    bed.got(app);
    let car = bed.connect(&v5("v"));
    bed.send(car, car.publish(post("t", "zero")));
    bed.send(car, car.publish(post("t", "one").q1(1)));
    (bed, app)
}

fn passed(bed: &mut Bed, from: NodeKey, hops: u8, carriers: Vec<NodeKey>) {
    let word = TrailWord::Passed { carriers };
    let frame = Box::new(TrailFrame { client: ClientKey::anonymous("v"), hops, word });
    bed.mail(0, Mail::Trail { from, frame });
}
