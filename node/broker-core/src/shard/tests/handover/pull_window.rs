//! Many sessions that come from one node at once.

use crate::shard::tests::client::{Client, v5, want};
use crate::shard::tests::mesh::Mesh;

/// More than are pulled at a time.
const MOVING: usize = 100;

#[test]
fn a_node_is_asked_for_some_queues_at_a_time_and_for_all_in_the_end() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let names: Vec<&'static str> = (0..MOVING).map(|v| &*format!("v{v}").leak()).collect();
    for node in &mut mesh.nodes {
        node.shards[0].config.handovers_max = MOVING;
    }
    let connect = |mesh: &mut Mesh, node: usize| -> Vec<Client> {
        let who = names.iter().map(|name| v5(name).persistent());
        mesh.at(node, |bed| who.map(|who| bed.connect(&who)).collect())
    };
    for sub in connect(&mut mesh, 0) {
        mesh.at(0, |a| {
            a.send(sub, sub.subscribe(1, want("t", 1)));
            a.lose(sub);
        });
    }
    mesh.at(0, |a| a.forward(1, "t", "news"));
    // None of them arrives.
    mesh.lost = vec!["Entries"];
    let subs = connect(&mut mesh, 1);
    assert_eq!(mesh.frames.iter().filter(|frame| *frame == "b→a Pull").count(), 64);
    mesh.lost.clear();
    mesh.wait(10_000);
    for sub in subs {
        let lines = mesh.at(1, |b| b.got(sub));
        let came = lines.iter().filter(|line| line.contains("\"news\"")).count();
        assert_eq!(came, 1, "{lines:?}");
    }
}

#[test]
fn a_node_that_is_back_is_asked_for_some_headers_at_a_time_and_gives_all_at_once() {
    const WAITING: usize = 400;
    let mut mesh = Mesh::new(&["a", "b"]);
    let names: Vec<&'static str> = (0..WAITING).map(|v| &*format!("v{v}").leak()).collect();
    mesh.nodes[1].shards[0].config.handovers_max = WAITING;
    for name in &names {
        mesh.at(0, |a| {
            let sub = a.connect(&v5(name).persistent());
            a.send(sub, sub.subscribe(1, want("t", 1)));
        });
    }
    mesh.at(0, |a| a.forward(1, "t", "news"));
    mesh.cut(0, 1);
    let who = names.iter().map(|name| v5(name).persistent());
    let subs: Vec<Client> = mesh.at(1, |b| who.map(|who| b.connect(&who)).collect());
    mesh.wait(30_000);
    mesh.frames.clear();
    mesh.lost = vec!["Sealed"];
    mesh.heal(0, 1);
    assert_eq!(mesh.frames.iter().filter(|frame| *frame == "b→a Takeover").count(), 256);
    // Each answer brings the next question: no time passes.
    mesh.lost.clear();
    mesh.cut(0, 1);
    mesh.heal(0, 1);
    for sub in subs {
        let lines = mesh.at(1, |b| b.got(sub));
        let came = lines.iter().filter(|line| line.contains("\"news\"")).count();
        assert_eq!(came, 1, "{lines:?}");
    }
}
