//! A session moves, and a disk on its way has gone, lacks a row, or takes nothing for a moment.

use std::sync::Arc;

use verge_storage::{Batch, Store as _, StoreError, StoreRows as _};

use super::client::v5;
use super::handover::moves::subscribed;
use super::mesh::Mesh;

#[test]
fn who_lost_its_disk_says_so_and_the_session_goes_on_as_its_homes_know_it() {
    // At the node itself, and at another.
    for goes_to in [0, 1] {
        let mut mesh = Mesh::new(&["a", "b"]);
        subscribed(&mut mesh, 0);
        mesh.at(0, |a| a.forward(1, "t", "lost with the disk"));
        mesh.replace_disk(0);
        let client = mesh.at(goes_to, |node| node.connect(&v5("v").persistent()));
        mesh.at(goes_to, |node| node.expect(client, &["connack present=1"]));
        mesh.at(goes_to, |node| node.forward(2, "t", "m"));
        let got = mesh.at(goes_to, |node| node.got(client));
        assert!(got.len() == 1 && got[0].ends_with("\"m\""), "{got:?}");
        mesh.wait(40_000);
        assert!(mesh.nodes.iter().all(|node| node.rows().0 <= 1), "{:?}", mesh.frames);
    }
}

#[test]
fn a_node_that_pulls_its_own_log_waits_for_a_row_that_is_missing() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let sub = subscribed(&mut mesh, 0);
    mesh.at(0, |a| a.lose(sub));
    (1..=3).for_each(|number| mesh.at(0, |a| a.forward(number, "t", "m")));
    let store = Arc::clone(&mesh.nodes[0].store);
    let mut batch = Batch::new();
    batch.delete_queue(store.queues().nth(1).unwrap().unwrap().0);
    store.commit(&[batch], true).unwrap();
    // The client goes to the other node, and is back before the log has gone there.
    mesh.lost = vec!["Entries"];
    mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.lost = Vec::new();
    let back = mesh.at(0, |a| a.connect(&v5("v").persistent()));
    mesh.wait(15_000);
    let got = mesh.at(0, |a| a.got(back));
    assert_eq!(got.iter().filter(|line| line.starts_with("publish")).count(), 2, "{got:?}");
}

#[test]
fn entries_that_could_not_be_stored_are_stored_when_they_come_again() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let sub = subscribed(&mut mesh, 0);
    mesh.at(0, |a| a.lose(sub));
    mesh.at(0, |a| a.forward(1, "t", "m"));
    mesh.lost = vec!["Entries"];
    let new = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.lost = Vec::new();
    mesh.nodes[1].store.fail_next(StoreError::Io { detail: "once".into() });
    mesh.wait(15_000);
    mesh.at(1, |b| b.expect(new, &["connack present=1", "publish t q2 id=32769 \"m\""]));
    mesh.crash(1);
    let again = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(again, &["connack present=1", "publish t q2 id=32769 dup \"m\""]));
}

#[test]
fn a_session_that_ended_is_not_taken_for_one_that_was_lost() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let v = subscribed(&mut mesh, 0);
    let before = mesh.registry.clone();
    mesh.at(0, |a| a.send(v, v.end()));
    // The homes have not heard of it yet.
    mesh.registry = before;
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(client, &["connack present=0"]));
}
