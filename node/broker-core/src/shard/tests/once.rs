//! QoS 2 where a move meets another move, or the end of a node.

use verge_broker_types::options::Copying;
use verge_mqtt_proto::AckKind;

use super::bed::Bed;
use super::client::{Client, post, v5, want};
use super::handover::moves::subscribed;
use super::mesh::Mesh;
use crate::mail::Mail;
use crate::router::ForwardTargets;
use crate::shard::api::{CopyMail, CopySaid};

#[test]
fn a_publish_is_not_taken_again_after_a_node_that_its_client_only_passed() {
    for is_late in [false, true] {
        let mut mesh = Mesh::new(&["a", "b", "c"]);
        let first = comes(&mut mesh, 0);
        mesh.at(0, |a| a.send(first, first.publish(post("t", "m").q2(7))));
        mesh.cut(0, 1);
        let passed = comes(&mut mesh, 1);
        mesh.at(1, |b| b.expect(passed, &[]));
        let witness = mesh.at(2, |c| c.connect(&v5("witness")));
        mesh.at(2, |c| c.send(witness, witness.subscribe(1, want("t", 0))));
        mesh.at(2, |c| c.got(witness));
        if is_late {
            mesh.cut(0, 2);
        }
        let last = comes(&mut mesh, 2);
        if is_late {
            mesh.at(2, |c| c.expect(last, &[]));
            mesh.heal(0, 2);
        }
        mesh.at(2, |c| {
            c.send(last, last.publish(post("t", "m").q2(7).dup()));
            c.expect(last, &["connack present=1", "pubrec 7"]);
            c.expect(witness, &[]);
        });
    }
}

#[test]
fn nor_after_its_client_came_back_and_left_again_before_anybody_answered() {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    let first = comes(&mut mesh, 0);
    mesh.at(0, |a| a.send(first, first.publish(post("t", "m").q2(7))));
    mesh.cut(0, 1);
    comes(&mut mesh, 1);
    // It asks the homes who had the session meanwhile.
    mesh.crash(0);
    let back = comes(&mut mesh, 0);
    mesh.at(0, |a| a.expect(back, &[]));
    let last = comes(&mut mesh, 2);
    mesh.at(2, |c| {
        c.send(last, last.ack(AckKind::Pubrel, 7));
        c.expect(last, &["connack present=1", "pubcomp 7"]);
    });
}

#[test]
fn a_second_copy_that_was_stored_when_its_node_ended_is_not_delivered() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    let client = comes(&mut mesh, 1);
    mesh.at(0, |a| a.forward(1, "t", "m"));
    mesh.at(1, |b| {
        b.expect(client, &["connack present=1", "publish t q2 id=32769 \"m\""]);
        b.send(client, client.ack(AckKind::Pubrec, 32_769));
        b.send(client, client.ack(AckKind::Pubcomp, 32_769));
        let plain = ForwardTargets { plain: true, ..ForwardTargets::default() };
        b.plan_forward(1_u32, "t", "m", &plain);
        b.plan_forward(2_u32, "t", "new", &plain);
    });
    mesh.crash(1);
    mesh.heal(0, 1);
    let again = comes(&mut mesh, 1);
    mesh.wait(5_000);
    mesh.at(1, |b| b.expect(again, &["connack present=1", "publish t q2 id=32769 \"new\""]));
}

#[test]
fn under_strict_the_next_owner_does_not_acknowledge_what_one_node_has_alone() {
    let mut mesh = Mesh::new(&[]);
    mesh.nodes = ["a", "b", "k"].map(|name| Bed::copying(name, Copying::Strict)).into();
    mesh.heal(1, 2);
    mesh.heal(0, 1);
    let first = comes(&mut mesh, 0);
    mesh.at(0, |a| a.send(first, first.subscribe(1, want("t", 1))));
    mesh.at(0, |a| a.send(first, first.publish(post("t", "m").q2(7))));
    let next = comes(&mut mesh, 1);
    mesh.wait(1_500);
    mesh.at(1, |b| b.expect(next, &[]));
    assert!(!mesh.frames.iter().any(|frame| frame.ends_with("Copy")), "the copy has no packet ids");
    for (node, said) in std::mem::take(&mut mesh.copies) {
        if let CopySaid::Await { ticket, .. } = said {
            mesh.at(node, |bed| bed.mail(0, Mail::Copy(CopyMail::Copied(ticket))));
        }
    }
    assert_eq!(mesh.at(1, |b| b.got(next))[0], "connack present=1");
}

#[test]
fn a_log_that_waits_for_a_dead_node_finds_who_has_its_session_now() {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    subscribed(&mut mesh, 0);
    comes(&mut mesh, 1);
    mesh.cut(0, 1);
    mesh.cut(1, 2);
    mesh.at(0, |a| a.forward(1, "t", "late"));
    // As of a log that was gathered for the dead one: nobody else has heard of it.
    mesh.registry.values_mut().for_each(|entry| entry.fragments.retain(|log, _| log.epoch > 1));
    let client = comes(&mut mesh, 2);
    // The dead one may have sent it, so it waits for `handover.doubt_max`.
    mesh.wait(330_000);
    let got = mesh.at(2, |c| c.got(client));
    assert!(got.len() == 2 && got[1].ends_with("\"late\""), "{got:?}");
}

fn comes(mesh: &mut Mesh, node: usize) -> Client {
    mesh.at(node, |bed| bed.connect(&v5("v").persistent()))
}
