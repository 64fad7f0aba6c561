//! Sessions move before their clients, and nodes are emptied.

use std::time::Duration;

use verge_model::NodeKey;
use verge_mqtt_proto::AckKind;

use crate::mail::Mail;
use crate::places::Place;
use crate::shard::api::{Answer, DrainPlan, DrainView, Query};
use crate::shard::tests::client::{Who, post, v4, v5, want};
use crate::shard::tests::mesh::Mesh;

const PLAN: DrainPlan = DrainPlan { over: Duration::from_millis(100), ends: false };

#[test]
fn a_session_is_at_the_next_node_before_its_client_is_told_to_go() {
    let mut mesh = mesh(&["a", "b"]);
    let who = v5("v").persistent();
    let sub = mesh.at(0, |a| a.connect(&who));
    mesh.at(0, |a| {
        a.send(sub, sub.subscribe(1, want("t", 2)));
        a.forward(1, "t", "one");
        a.got(sub);
    });
    drain(&mut mesh, 0);
    mesh.at(0, |a| a.expect(sub, &["disconnect Use another server to=10.0.0.2:1883", "closed"]));
    let frames = ["a→b Offer", "b→a Takeover", "a→b Sealed", "b→a Pull", "a→b Entries"];
    assert_eq!(mesh.frames[..5], frames);
    // Nobody is asked when the client comes: its session is there.
    mesh.cut(0, 1);
    let new = mesh.at(1, |b| b.connect(&who));
    mesh.at(1, |b| {
        b.expect(new, &["connack present=1", "publish t q2 id=16385 dup \"one\""]);
        b.send(new, new.ack(AckKind::Pubrec, 16_385));
        b.expect(new, &["pubrel 16385"]);
    });
}

#[test]
fn a_client_that_stays_away_or_comes_back_loses_nothing() {
    for back in [0, 2] {
        let mut mesh = mesh(&["a", "b", "c"]);
        let who = v5("v").persistent();
        let sub = mesh.at(0, |a| a.connect(&who));
        mesh.at(0, |a| a.send(sub, sub.subscribe(1, want("t", 1))));
        refuse(&mesh, 2);
        drain(&mut mesh, 0);
        mesh.at(1, |b| b.forward(1, "t", "while it is nowhere"));
        mesh.at(0, |a| a.mail(0, Mail::Drain(None)));
        let new = mesh.at(back, |node| node.connect(&who));
        mesh.wait(100);
        let got = mesh.at(back, |node| node.got(new));
        assert_eq!(got.first().map(String::as_str), Some("connack present=1"));
        assert!(got.iter().any(|line| line.contains("while it is nowhere")), "{got:?}");
    }
}

#[test]
fn sessions_of_clients_that_are_away_go_too_and_come_again_when_nobody_takes_them() {
    let mut mesh = mesh(&["a", "b"]);
    for id in ["one", "two", "three"] {
        let client = mesh.at(0, |a| a.connect(&v4(id).persistent()));
        mesh.at(0, |a| {
            a.send(client, client.subscribe(1, want("t", 1)));
            a.lose(client);
        });
    }
    // They leave memory first.
    mesh.wait(5_000);
    mesh.cut(0, 1);
    drain(&mut mesh, 0);
    assert_eq!((view(&mut mesh, 0).sessions, view(&mut mesh, 0).through), (3, false));
    mesh.heal(0, 1);
    mesh.wait(12_000);
    let left = view(&mut mesh, 0);
    assert_eq!((left.sessions, left.moved, left.through), (0, 3, true), "{left:?}");
    mesh.at(1, |b| b.forward(1, "t", "m"));
    let back = mesh.at(1, |b| b.connect(&v4("two").persistent()));
    mesh.at(1, |b| b.expect(back, &["connack present=1", "publish t q1 id=32769 \"m\""]));
}

#[test]
fn who_connects_to_a_node_that_is_emptied_is_sent_on() {
    let mut mesh = mesh(&["a", "b"]);
    drain(&mut mesh, 0);
    let new = mesh.at(0, |a| a.connect(&v5("v")));
    mesh.at(0, |a| a.expect(new, &["connack Use another server to=10.0.0.2:1883", "closed"]));
    let old = mesh.at(0, |a| a.connect(&v4("w")));
    mesh.at(0, |a| a.expect(old, &["connack Server unavailable", "closed"]));
    refuse(&mesh, 1);
    let late = mesh.at(0, |a| a.connect(&v5("v")));
    mesh.at(0, |a| a.expect(late, &["connack Connection rate exceeded", "closed"]));
    mesh.at(0, |a| a.mail(0, Mail::Drain(None)));
    let served = mesh.at(0, |a| a.connect(&v5("v")));
    mesh.at(0, |a| a.expect(served, &["connack present=0"]));
}

#[test]
fn a_client_whose_session_ends_with_its_connection_is_told_at_once() {
    let mut mesh = mesh(&["a", "b"]);
    let client = mesh.at(0, |a| a.connect(&v5("v")));
    let publisher = mesh.at(1, |b| b.connect(&v5("p")));
    drain(&mut mesh, 0);
    let told = ["connack present=0", "disconnect Use another server to=10.0.0.2:1883", "closed"];
    mesh.at(0, |a| a.expect(client, &told));
    assert!(!mesh.frames.iter().any(|frame| frame.contains("Offer")), "{:?}", mesh.frames);
    mesh.at(1, |b| b.send(publisher, publisher.publish(post("t", "m").q1(1))));
}

#[test]
fn the_will_of_a_client_that_was_sent_on_is_said_only_if_it_never_comes() {
    for comes in [true, false] {
        let mut mesh = mesh(&["a", "b"]);
        let who: Who = v5("v").persistent().will("gone", "v", 0);
        mesh.at(0, |a| a.connect(&who));
        let heir = mesh.at(1, |b| b.connect(&v5("heir")));
        mesh.at(1, |b| {
            b.send(heir, heir.subscribe(1, want("gone", 0)));
            b.got(heir);
        });
        drain(&mut mesh, 0);
        mesh.wait(5_000);
        if comes {
            mesh.at(1, |b| b.connect(&who));
        }
        mesh.wait(20_000);
        let said: &[&str] = if comes { &[] } else { &["publish gone \"v\""] };
        mesh.at(1, |b| b.expect(heir, said));
    }
}

#[test]
fn the_will_moves_along_although_the_target_restarts_after_its_claim() {
    let mut mesh = mesh(&["a", "b"]);
    mesh.at(0, |a| a.connect(&v5("v").persistent().will("gone", "v", 0)));
    mesh.lost = vec!["Sealed"];
    drain(&mut mesh, 0);
    mesh.crash(1);
    mesh.lost.clear();
    let heir = mesh.at(1, |b| b.connect(&v5("heir")));
    mesh.at(1, |b| b.send(heir, heir.subscribe(1, want("gone", 0))));
    mesh.heal(0, 1);
    mesh.wait(25_000);
    mesh.at(1, |b| b.expect(heir, &["connack present=0", "suback 1 [0]", "publish gone \"v\""]));
}

#[test]
fn many_clients_are_told_over_the_time_that_is_given() {
    let mut mesh = mesh(&["a", "b"]);
    for number in 0..80 {
        let id: &'static str = Box::leak(number.to_string().into_boxed_str());
        mesh.at(0, |a| a.connect(&v5(id)));
    }
    let plan = DrainPlan { over: Duration::from_millis(400), ends: false };
    mesh.at(0, |a| a.mail(0, Mail::Drain(Some(plan))));
    let mut left = Vec::new();
    for _ in 0..4 {
        mesh.wait(100);
        left.push(view(&mut mesh, 0).connected);
    }
    assert_eq!(left, [56, 36, 16, 0]);
}

/// Nodes that take clients, all in one region.
pub(in crate::shard::tests) fn mesh(names: &[&str]) -> Mesh {
    let mesh = Mesh::new(names);
    tell(&mesh, false, |_| true);
    mesh
}

/// One of the nodes takes no clients any more, as all are told.
fn refuse(mesh: &Mesh, closed: usize) {
    tell(mesh, false, |node| node != closed);
}

/// Tells all nodes which of them take clients, and, if they are to `stand` somewhere, that they do so
/// along a road, some kilometres from each other.
pub(in crate::shard::tests) fn tell(mesh: &Mesh, stand: bool, open: impl Fn(usize) -> bool) {
    let place = |index: usize| {
        let door = format!("tcp://10.0.0.{}:1883", index + 1);
        let doors = if open(index) { vec![door] } else { vec![] };
        let position = format!("48,11.{index}").parse().ok().filter(|_| stand);
        Place { region: "r".into(), position, doors }
    };
    let all = mesh.nodes.iter().enumerate().map(|(index, node)| (node.id.key(), place(index)));
    let all: std::collections::BTreeMap<NodeKey, Place> = all.collect();
    for node in &mesh.nodes {
        node.shared.places.set(node.id.key(), all.clone());
    }
}

fn drain(mesh: &mut Mesh, node: usize) {
    mesh.at(node, |node| node.mail(0, Mail::Drain(Some(PLAN))));
    mesh.wait(300);
}

fn view(mesh: &mut Mesh, node: usize) -> DrainView {
    match mesh.nodes[node].query(Query::Drain)[..] {
        [Answer::Drain(view)] => view,
        ref other => panic!("{other:?}"),
    }
}
