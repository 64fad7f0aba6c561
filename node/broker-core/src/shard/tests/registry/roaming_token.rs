//! Roaming tokens that are true, out of date, and made up.

use verge_model::wire::TOKEN;
use verge_model::{Claim, ClientKey};
use verge_storage::StoreRows as _;

use crate::shard::handover::roaming_token;
use crate::shard::tests::client::{Client, v5};
use crate::shard::tests::handover::moves::subscribed;
use crate::shard::tests::mesh::Mesh;

#[test]
fn the_owner_that_a_token_names_is_asked_before_the_homes_answer() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    let client = comes(&mut mesh, 1, 0);
    assert!(mesh.frames.iter().any(|frame| frame == "a→b Sealed"), "{:?}", mesh.frames);
    mesh.at(1, |b| b.expect(client, &[]));
    mesh.answer_lookups();
    mesh.at(1, |b| b.expect(client, &["connack present=1"]));
}

#[test]
fn whatever_a_token_says_the_session_comes_from_where_it_is() {
    for (epoch, node) in [1, 2, 3, 900].into_iter().flat_map(|it| [(it, 0), (it, 1), (it, 2)]) {
        for waited in [0, 60_000] {
            let mut mesh = linked();
            subscribed(&mut mesh, 0);
            mesh.at(2, |c| c.connect(&v5("v").persistent()));
            mesh.at(2, |c| c.forward(1, "t", "m"));
            mesh.wait(waited);
            let client = comes(&mut mesh, epoch, node);
            mesh.answer_lookups();
            mesh.wait(60_000);
            let again = ["connack present=1", "publish t q2 id=32769 dup \"m\""];
            assert_eq!(mesh.at(1, |b| b.got(client)), again, "{epoch} at {node}, after {waited}");
            assert_eq!(mesh.registered("v"), ["t"]);
            let entry = &mesh.registry[&ClientKey::anonymous("v")];
            assert_eq!(entry.open_fragments().count(), 1, "{epoch} at {node}: {entry:?}");
        }
    }
}

#[test]
fn a_token_of_a_session_that_nobody_has_gives_a_new_one() {
    for lost in [vec![], vec!["Takeover"]] {
        let mut mesh = linked();
        mesh.lost = lost;
        let client = comes(&mut mesh, 5, 0);
        mesh.answer_lookups();
        mesh.wait(2_000 * mesh.lost.len() as u64);
        mesh.at(1, |b| b.expect(client, &["connack present=0"]));
    }
}

#[test]
fn a_token_does_not_bring_back_a_session_that_has_ended() {
    let mut mesh = linked();
    let client = mesh.at(0, |a| a.connect(&v5("v").expiry(5)));
    mesh.at(0, |a| a.lose(client));
    mesh.wait(6_000);
    mesh.crash(0);
    let client = comes(&mut mesh, 1, 0);
    mesh.answer_lookups();
    mesh.at(1, |b| b.expect(client, &["connack present=0"]));
}

#[test]
fn a_token_of_a_node_that_lost_its_disk_leads_to_what_the_homes_know() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    mesh.replace_disk(0);
    let client = comes(&mut mesh, 1, 0);
    mesh.answer_lookups();
    mesh.at(1, |b| b.forward(1, "t", "m"));
    let got = mesh.at(1, |b| b.got(client));
    assert!(got.len() == 2 && got[0] == "connack present=1", "{got:?}");
}

#[test]
fn nothing_stays_of_a_claim_by_an_old_token_whose_client_has_gone() {
    let mut mesh = linked();
    for node in [0, 2, 0, 2] {
        subscribed(&mut mesh, node);
        mesh.wait(60_000);
    }
    let client = comes(&mut mesh, 1, 0);
    mesh.at(1, |b| b.lose(client));
    mesh.answer_lookups();
    mesh.wait(120_000);
    assert_eq!(mesh.nodes[1].store.sessions().count(), 0, "{:?}", mesh.frames);
    assert_eq!(mesh.registered("v"), ["t"]);
}

#[test]
fn what_the_node_of_an_old_token_refused_is_not_taken_for_the_word_of_the_next() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    mesh.at(2, |c| c.connect(&v5("v").persistent()));
    let client = comes(&mut mesh, 1, 0);
    mesh.cut(1, 2);
    let (key, now) = (ClientKey::anonymous("v"), mesh.nodes[1].clock());
    let winner = mesh.registry[&key].owner_claim();
    let shard = &mut mesh.nodes[1].shards[0];
    shard.claim_again(shard.open_of(&key).unwrap(), winner, now);
    mesh.answer_lookups();
    mesh.heal(1, 2);
    mesh.at(1, |b| b.expect(client, &["connack present=1"]));
}

fn linked() -> Mesh {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(a, b)| mesh.heal(a, b));
    mesh
}

/// The client comes to `b`, which is no home, and names an owner. The homes do not answer yet.
fn comes(mesh: &mut Mesh, epoch: u64, node: usize) -> Client {
    let claim = Claim { epoch, node: mesh.nodes[node].id.key() };
    let token = &*roaming_token::write(&ClientKey::anonymous("v"), claim).leak();
    mesh.known = Some(Default::default());
    mesh.at(1, |b| b.connect(&v5("v").persistent().saying(vec![(TOKEN, token)].leak())))
}
