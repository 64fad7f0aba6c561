//! Sessions that move again before all of their older logs have come.

use std::time::Duration;

use verge_mqtt_proto::AckKind;

use super::client::{post, v5, want};
use super::mesh::Mesh;
use crate::router::ForwardTargets;

/// Each message would go through every log that it left, else.
#[test]
fn a_session_that_comes_back_takes_the_routes_of_its_older_logs() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let who = v5("v").persistent();
    let first = mesh.at(0, |a| a.connect(&who));
    mesh.at(0, |a| a.send(first, first.subscribe(1, want("t", 1))));
    for _ in 0..3 {
        mesh.at(1, |b| b.connect(&who));
        mesh.wait(1_100);
        mesh.at(0, |a| a.connect(&who));
        mesh.wait(1_100);
    }
    assert_eq!(mesh.nodes[0].shared.router.subscription_count(), 1);
    assert_eq!(mesh.nodes[1].shared.router.subscription_count(), 1, "what is late");
    let there = mesh.at(0, |a| a.connect(&who));
    let publisher = mesh.at(0, |a| a.connect(&v5("p")));
    let before = mesh.nodes[0].ledger().accepted;
    mesh.at(0, |a| {
        a.got(there);
        a.send(publisher, publisher.publish(post("t", "m").q1(1)));
        assert_eq!(a.got(there).len(), 1);
    });
    assert_eq!(mesh.nodes[0].ledger().accepted, before + 1);
    mesh.wait(60_000);
    assert_eq!(mesh.nodes[1].shared.router.subscription_count(), 0);
}

#[test]
fn two_clients_that_fight_for_a_session_have_it_for_a_second_each() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let who = v5("v").persistent();
    let mut moves = 0;
    for round in 0..40 {
        let node = round % 2;
        let client = mesh.at(node, |it| it.connect(&who));
        mesh.wait(250);
        let got = mesh.at(node, |it| it.got(client));
        moves += u32::from(got.iter().any(|line| line == "connack present=1"));
    }
    assert!((5..30).contains(&moves), "{moves} of 40");
    mesh.wait(3_000);
    let last = mesh.at(0, |it| it.connect(&who));
    mesh.wait(1_500);
    mesh.at(0, |it| it.expect(last, &["connack present=1"]));
}

/// A member may want the same messages for itself. (MQTT 5.0, 4.8.2)
#[test]
fn a_member_that_moved_gets_its_own_copy_and_the_groups() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let who = v5("v").persistent();
    let first = mesh.at(0, |a| a.connect(&who));
    mesh.at(0, |a| {
        a.send(first, first.subscribe(1, want("t", 1).id(1)));
        a.send(first, first.subscribe(2, want("$share/g/t", 1).id(2)));
        a.send(first, first.subscribe(3, want("$share/h/t", 1).id(3)));
    });
    let there = mesh.at(1, |b| b.connect(&who));
    let publisher = mesh.at(1, |b| b.connect(&v5("p")));
    mesh.at(1, |b| {
        b.got(there);
        b.send(publisher, publisher.publish(post("t", "m").q1(1)));
    });
    mesh.wait(100);
    let got = mesh.at(1, |b| b.got(there));
    assert_eq!(got.len(), 3, "{got:?}");
}

#[test]
fn what_the_second_owner_delivered_is_not_published_again_from_the_first_log() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let who = v5("v").persistent();
    let first = mesh.at(0, |a| a.connect(&who));
    mesh.at(0, |a| {
        a.send(first, first.subscribe(1, want("t", 2)));
        a.forward(1, "t", "once");
    });
    // The first owner does not hear that its entry has arrived.
    (mesh.lost, mesh.spared) = (vec!["Pull"], 1);
    let second = mesh.at(1, |b| b.connect(&who));
    mesh.at(1, |b| {
        b.expect(second, &["connack present=1", "publish t q2 id=16385 dup \"once\""]);
        b.send(second, second.ack(AckKind::Pubrec, 16_385));
        b.send(second, second.ack(AckKind::Pubcomp, 16_385));
    });
    mesh.lost = vec!["Sealed"];
    let third = mesh.at(0, |a| a.connect(&who));
    mesh.lost.clear();
    mesh.wait(1_000);
    mesh.at(0, |a| a.expect(third, &["connack present=1", "pubrel 16385"]));
}

#[test]
fn what_a_later_log_brought_waits_for_an_earlier_one_though_its_own_has_ended() {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    let who = v5("v").persistent();
    let first = mesh.at(0, |a| a.connect(&who));
    mesh.at(0, |a| {
        a.send(first, first.subscribe(1, want("t", 1)));
        a.lose(first);
        a.forward(1, "t", "one");
    });
    mesh.lost = vec!["Entries"];
    let second = mesh.at(1, |b| b.connect(&who));
    mesh.at(1, |b| b.lose(second));
    mesh.cut(0, 1);
    mesh.cut(0, 2);
    mesh.lost.clear();
    mesh.wait(10);
    mesh.at(1, |b| b.forward(2, "t", "two"));
    mesh.nodes[2].shards[0].config.handover_hold = Duration::from_secs(60);
    let third = mesh.at(2, |c| c.connect(&who));
    mesh.wait(40_000);
    assert!(mesh.frames.iter().any(|frame| frame == "c→b Drained"), "{:?}", mesh.frames);
    mesh.at(2, |c| c.expect(third, &["connack present=1"]));
    mesh.heal(0, 2);
    mesh.at(2, |c| {
        c.expect(third, &["publish t q1 id=49153 \"one\"", "publish t q1 id=49154 \"two\""])
    });
}

#[test]
fn what_the_old_log_brought_first_is_sent_again_in_its_order() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let who = v5("v").persistent();
    let first = mesh.at(0, |a| a.connect(&who));
    mesh.at(0, |a| a.send(first, first.subscribe(1, want("t", 2))));
    let second = mesh.at(1, |b| b.connect(&who));
    mesh.at(1, |b| b.forward(1, "t", "one"));
    let targets = ForwardTargets { plain: true, ..ForwardTargets::default() };
    let planned = [(2_u64, "two"), (3, "three")]
        .map(|(seq, text)| mesh.nodes[1].plan_forward(seq, "t", text, &targets));
    mesh.at(0, |a| a.forward(2, "t", "two"));
    for (_, mail) in planned.into_iter().flatten() {
        mesh.at(1, |b| b.mail(0, mail));
    }
    assert_eq!(mesh.at(1, |b| b.got(second)).len(), 4);
    mesh.crash(1);
    let third = mesh.at(1, |b| b.connect(&who));
    let again = [
        "connack present=1",
        "publish t q2 id=32769 dup \"one\"",
        "publish t q2 id=32770 dup \"two\"",
        "publish t q2 id=32771 dup \"three\"",
    ];
    mesh.at(1, |b| b.expect(third, &again));
}
