//! Many sessions that wait for one node, and other clients meanwhile.

use verge_model::Millis;

use crate::mail::{HubMail, Mail};
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{v5, want};
use crate::shard::tests::mesh::Mesh;

/// More than are looked at when the news comes.
const MANY: usize = 400;

#[test]
fn a_node_that_is_back_is_reminded_of_its_logs_piece_by_piece() {
    let mut mesh = at_a();
    move_to_b(&mut mesh);
    mesh.cut(0, 1);
    let b = mesh.nodes[1].id.key();
    let a = &mut mesh.nodes[0];
    a.paused = true;
    a.mail(0, Mail::PeerUp(b));
    let mut said = Vec::new();
    while a.turn_once() {
        said.push(handover_frames(a));
    }
    assert_eq!(said, [256 + 32, 32, 32, 32, 16]);
}

#[test]
fn sessions_whose_questions_wait_for_their_turn_have_no_timer_soon() {
    let mut mesh = waiting_at_b();
    mesh.lost = vec!["Sealed"];
    mesh.heal(0, 1);
    let b = &mesh.nodes[1];
    let soon = b.shards[0].timers.iter().filter(|(due, _)| *due < Millis(b.now + 1_000));
    let asked = mesh.frames.iter().filter(|frame| *frame == "b→a Takeover").count();
    assert_eq!((soon.count(), asked), (256, 256));
}

#[test]
fn timers_of_one_moment_run_some_at_a_time() {
    let mut mesh = waiting_at_b();
    let b = &mut mesh.nodes[1];
    b.now += 10_000;
    let now = b.clock();
    let mut turns = 0;
    while b.shards[0].poll_timeout().is_some_and(|due| due <= now.mono) {
        b.shards[0].handle_timeout(now);
        turns += 1;
    }
    assert!((2..=4).contains(&turns), "{turns}");
}

#[test]
fn logs_of_a_forgotten_node_are_given_up_piece_by_piece_and_all_before_it_is_back() {
    let mut mesh = waiting_at_b();
    let a = mesh.nodes[0].id.key();
    let b = &mut mesh.nodes[1];
    b.paused = true;
    b.mail(0, Mail::Forgotten(a));
    assert_eq!(b.shards[0].importing.len(), MANY - 256);
    b.turn_once();
    assert_eq!(b.shards[0].importing.len(), MANY - 256 - 32);
    b.mail(0, Mail::PeerUp(a));
    assert_eq!(b.shards[0].importing.len(), 0);
}

fn names() -> impl Iterator<Item = &'static str> {
    (0..MANY).map(|v| &*format!("v{v}").leak())
}

fn at_a() -> Mesh {
    let mut mesh = Mesh::new(&["a", "b"]);
    mesh.nodes[1].shards[0].config.handovers_max = MANY;
    for name in names() {
        mesh.at(0, |a| {
            let sub = a.connect(&v5(name).persistent());
            a.send(sub, sub.subscribe(1, want("t", 1)));
        });
    }
    mesh
}

fn move_to_b(mesh: &mut Mesh) {
    mesh.at(1, |b| names().for_each(|name| _ = b.connect(&v5(name).persistent())));
}

/// They are served at `b`, and their logs are behind a cut.
fn waiting_at_b() -> Mesh {
    let mut mesh = at_a();
    mesh.cut(0, 1);
    move_to_b(&mut mesh);
    mesh.wait(30_000);
    mesh.frames.clear();
    mesh
}

fn handover_frames(bed: &mut Bed) -> usize {
    bed.hub.drain(..).filter(|(_, mail)| matches!(mail, HubMail::Handover { .. })).count()
}
