//! Handovers as the operator sees them.

use crate::shard::api::{Answer, HandoverView, Query, Side};
use crate::shard::tests::client::{post, v5, want};
use crate::shard::tests::mesh::Mesh;

/// Client, side, state, entries, and whether it has ended.
fn seen(mesh: &mut Mesh, node: usize) -> Vec<String> {
    let line = |view: HandoverView| {
        let HandoverView { client, side, state, entries, ended, .. } = view;
        let after = |after: Option<_>| if after.is_some() { "yes" } else { "no" };
        let (served, imported) = (after(view.served_after), after(view.imported_after));
        let (side, run) = (side.as_str(), if ended { "ended" } else { "runs" });
        match view.side {
            Side::Taking => {
                format!(
                    "{client} {side}: {state}, {run}, entries={entries} served={served} imported={imported}"
                )
            }
            Side::Giving => format!("{client} {side}: {state}, {run}, entries={entries}"),
        }
    };
    let answers = mesh.nodes[node].query(Query::Handovers).into_iter();
    let of = |answer| if let Answer::Handovers(list) = answer { Some(list) } else { None };
    answers.filter_map(of).flatten().map(line).collect()
}

fn queued(mesh: &mut Mesh, messages: usize) {
    let sub = mesh.at(0, |a| a.connect(&v5("v").persistent()));
    let publisher = mesh.at(0, |a| a.connect(&v5("p")));
    mesh.at(0, |a| {
        a.send(sub, sub.subscribe(1, want("t", 1)));
        a.lose(sub);
        for number in 0..messages {
            let id = u16::try_from(number + 1).unwrap();
            a.send(publisher, publisher.publish(post("t", "m").q1(id)));
        }
    });
}

#[test]
fn a_handover_is_listed_on_both_sides_until_it_ended_and_after() {
    let mut mesh = Mesh::new(&["a", "b"]);
    queued(&mut mesh, 3);
    assert_eq!(seen(&mut mesh, 1), [""; 0]);
    mesh.at(1, |b| b.connect(&v5("v").persistent()));
    assert_eq!(
        seen(&mut mesh, 1),
        ["v taking: waiting for late messages, runs, entries=3 served=yes imported=yes"]
    );
    assert_eq!(seen(&mut mesh, 0), ["v giving: waiting for late messages, runs, entries=3"]);
    mesh.wait(40_000);
    assert_eq!(
        seen(&mut mesh, 1),
        ["v taking: imported, ended, entries=3 served=yes imported=yes"]
    );
    assert_eq!(seen(&mut mesh, 0), ["v giving: given, ended, entries=3"]);
    let shared = &mesh.nodes[1].shared;
    assert_eq!(shared.handover_served.view().count, 1);
    assert_eq!(shared.handover_imported.view().count, 1);
}

#[test]
fn one_whose_old_owner_does_not_answer_says_so() {
    let mut mesh = Mesh::new(&["a", "b"]);
    queued(&mut mesh, 1);
    mesh.cut(0, 1);
    mesh.at(1, |b| b.connect(&v5("v").persistent()));
    assert_eq!(seen(&mut mesh, 1), ["v taking: claiming, runs, entries=0 served=no imported=no"]);
    mesh.wait(3_000);
    assert_eq!(
        seen(&mut mesh, 1),
        ["v taking: served without its old owner, runs, entries=0 served=yes imported=no"]
    );
    mesh.heal(0, 1);
    mesh.wait(40_000);
    assert_eq!(
        seen(&mut mesh, 1),
        ["v taking: imported, ended, entries=1 served=yes imported=yes"]
    );
}

#[test]
fn those_of_vehicles_that_passed_end_though_nobody_looks() {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    for vehicle in 0..100 {
        let who = v5(format!("v{vehicle}").leak()).persistent();
        for node in 0..3 {
            mesh.at(node, |bed| bed.connect(&who));
        }
        mesh.wait(5_000);
    }
    // Two for each of the last half minute's.
    let running = mesh.nodes[1].shards[0].journal.running();
    assert!(running <= 20, "{running}");
}
