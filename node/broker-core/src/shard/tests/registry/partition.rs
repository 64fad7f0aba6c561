//! Clean starts and sessions that end, at nodes that cannot hear each other.

use verge_storage::StoreRows as _;

use crate::shard::tests::client::{Client, v5, want};
use crate::shard::tests::handover::moves::subscribed;
use crate::shard::tests::mesh::Mesh;
use crate::shard::tests::registry::clean_start::{
    NEW, RESUMED, comes, hears, kept, key, leaves, linked,
};

#[test]
fn a_session_begun_behind_a_cut_is_not_ended_by_an_older_one_that_started_clean() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    let before = comes(&mut mesh, 2, &kept().clean(), NEW);
    leaves(&mut mesh, 2, before);
    let client = behind_a_cut(&mut mesh, |mesh| {
        let client = comes(mesh, 1, &kept().clean(), NEW);
        mesh.at(1, |b| b.send(client, client.subscribe(1, want("new", 2))));
        client
    });
    mesh.at(1, |b| b.lose(client));
    mesh.at(1, |b| b.forward(1, "new", "m"));
    hears(&mut mesh, 1);
    let client = mesh.at(2, |c| c.connect(&kept()));
    let got = mesh.at(2, |c| c.got(client));
    assert!(got[0] == RESUMED && got[1].ends_with("\"m\""), "{got:?}");
    assert_eq!(mesh.registered("v"), ["new"]);
}

#[test]
fn nor_by_one_that_has_ended() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    let before = comes(&mut mesh, 2, &v5("v"), NEW);
    leaves(&mut mesh, 2, before);
    let client = behind_a_cut(&mut mesh, |mesh| comes(mesh, 1, &kept(), NEW));
    hears(&mut mesh, 1);
    mesh.at(1, |b| b.expect(client, &[]));
    assert_eq!(mesh.registry[&key()].owner_node(), mesh.nodes[1].id.key());
}

#[test]
fn what_is_subscribed_to_after_a_clean_start_that_was_not_heard_outlasts_it() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    mesh.cut(0, 1);
    let client = comes(&mut mesh, 1, &kept().clean(), NEW);
    leaves(&mut mesh, 1, client);
    let client = comes(&mut mesh, 0, &kept(), RESUMED);
    mesh.at(0, |a| a.send(client, client.subscribe(1, want("new", 2))));
    mesh.at(0, |a| a.lose(client));
    mesh.at(0, |a| a.forward(1, "new", "m"));
    mesh.heal(0, 1);
    hears(&mut mesh, 0);
    hears(&mut mesh, 1);
    let client = mesh.at(2, |c| c.connect(&kept()));
    let got = mesh.at(2, |c| c.got(client));
    assert!(got[0] == RESUMED && got[1].ends_with("\"m\""), "{got:?}");
    assert_eq!(mesh.registered("v"), ["new"]);
}

#[test]
fn a_session_after_one_that_ended_with_its_connection_keeps_its_subscriptions() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    comes(&mut mesh, 1, &v5("v"), NEW);
    let client = comes(&mut mesh, 1, &kept(), NEW);
    mesh.at(1, |b| b.send(client, client.subscribe(1, want("new", 2))));
    comes(&mut mesh, 2, &kept(), RESUMED);
    assert_eq!(mesh.registered("v"), ["new"]);
}

#[test]
fn one_that_ends_with_its_connection_does_so_while_its_older_logs_are_open_mqtt_3_1_2_23() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    comes(&mut mesh, 1, &kept().expiry(0), RESUMED);
    comes(&mut mesh, 2, &kept(), NEW);
    assert_eq!(mesh.registered("v"), [""; 0]);
    mesh.wait(120_000);
    assert_eq!(mesh.nodes[0].store.sessions().count(), 0);
}

#[test]
fn a_log_of_a_session_that_ended_elsewhere_is_given_up() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    mesh.wait(1_000);
    mesh.lost = vec!["Routed", "Refused"];
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent().expiry(1)));
    mesh.at(1, |b| b.lose(client));
    mesh.wait(2_000);
    mesh.lost.pop();
    mesh.at(0, |a| a.forward(1, "t", "for nobody"));
    mesh.wait(70_000);
    assert_eq!(mesh.nodes[0].store.sessions().count(), 0);
    assert_eq!(mesh.nodes[0].rows(), (0, 0));
    assert_eq!(mesh.nodes[0].ledger().discarded, 1);
}

/// Does something while the second node knows nothing of the others' sessions, nor they of its.
fn behind_a_cut(mesh: &mut Mesh, act: impl FnOnce(&mut Mesh) -> Client) -> Client {
    let known = mesh.registry.remove(&key()).unwrap();
    let client = act(mesh);
    mesh.registry.get_mut(&key()).unwrap().merge(known).unwrap();
    client
}
