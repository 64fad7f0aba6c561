//! Claims whose client has given up.

use verge_model::ClientKey;

use crate::shard::tests::client::{Client, v5};
use crate::shard::tests::handover::moves::subscribed;
use crate::shard::tests::mesh::Mesh;

#[test]
fn a_claim_that_waited_for_a_disk_leaves_the_client_where_it_has_returned() {
    let (mut mesh, first) = served_at_a();
    mesh.at(0, |a| a.lose(first));
    mesh.nodes[1].commits = false;
    gives_up_at_b(&mut mesh);
    let client = mesh.at(0, |a| a.connect(&v5("v").persistent()));
    mesh.at(0, |a| a.expect(client, &["connack present=1"]));
    mesh.wait(3_000);
    mesh.nodes[1].commits = true;
    mesh.at(1, |b| b.commit_all());
    stays_at_a(&mut mesh, client);
}

#[test]
fn a_claim_behind_a_stalled_link_leaves_the_old_connection_open() {
    let (mut mesh, client) = served_at_a();
    mesh.lost = vec!["Takeover"];
    gives_up_at_b(&mut mesh);
    mesh.lost.clear();
    stays_at_a(&mut mesh, client);
}

#[test]
fn a_client_that_tries_again_gets_its_session() {
    let (mut mesh, old) = served_at_a();
    mesh.lost = vec!["Takeover"];
    gives_up_at_b(&mut mesh);
    mesh.lost.clear();
    for wait in [100, 250, 1_000] {
        mesh.wait(wait);
        let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
        mesh.wait(500);
        mesh.at(1, |b| b.expect(client, &["connack present=1"]));
        assert!(!mesh.nodes[0].is_open(old));
    }
}

fn served_at_a() -> (Mesh, Client) {
    let mut mesh = Mesh::new(&["a", "b"]);
    mesh.heal(0, 1);
    let client = subscribed(&mut mesh, 0);
    mesh.wait(1_000);
    (mesh, client)
}

fn gives_up_at_b(mesh: &mut Mesh) {
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.lose(client));
}

fn stays_at_a(mesh: &mut Mesh, client: Client) {
    mesh.wait(70_000);
    mesh.at(0, |a| a.forward(1, "t", "m"));
    let got = mesh.at(0, |a| a.got(client));
    assert!(matches!(&got[..], [only] if only.starts_with("publish t q2")), "{got:?}");
    let entry = &mesh.registry[&ClientKey::anonymous("v")];
    assert_eq!(entry.owner_claim().node, mesh.nodes[0].id.key());
    assert_eq!(entry.open_fragments().count(), 1, "{entry:?}");
}
