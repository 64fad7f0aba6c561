//! Sessions that take the place of older ones in a mesh.

use verge_model::ClientKey;
use verge_mqtt_proto::ReasonCode;
use verge_storage::StoreRows as _;

use crate::shard::tests::client::{Client, Who, v5, want};
use crate::shard::tests::handover::moves::subscribed;
use crate::shard::tests::mesh::Mesh;

pub(in crate::shard::tests) const NEW: &str = "connack present=0";
pub(in crate::shard::tests) const RESUMED: &str = "connack present=1";

pub(in crate::shard::tests) fn linked() -> Mesh {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(a, b)| mesh.heal(a, b));
    mesh
}

pub(in crate::shard::tests) fn key() -> ClientKey {
    ClientKey::anonymous("v")
}

pub(in crate::shard::tests) fn kept() -> Who {
    v5("v").persistent()
}

pub(in crate::shard::tests) fn comes(
    mesh: &mut Mesh,
    node: usize,
    who: &Who,
    told: &str,
) -> Client {
    let client = mesh.at(node, |bed| bed.connect(who));
    mesh.at(node, |bed| bed.expect(client, &[told]));
    client
}

pub(in crate::shard::tests) fn leaves(mesh: &mut Mesh, node: usize, client: Client) {
    mesh.at(node, |bed| bed.send(client, client.disconnect(ReasonCode::Success)));
}

/// A node hears what the homes know.
pub(in crate::shard::tests) fn hears(mesh: &mut Mesh, node: usize) {
    let owner = mesh.registry[&key()].owner.clone();
    let now = mesh.nodes[node].clock();
    mesh.nodes[node].shards[0].superseded(&key(), owner.marker, owner.val.clean, now);
    mesh.at(node, |bed| bed.settle());
}

#[test]
fn who_starts_clean_is_not_sent_away_for_the_session_that_it_replaces() {
    for (first, second) in [(0, 1), (1, 0)] {
        let mut mesh = linked();
        let old = comes(&mut mesh, first, &kept().clean(), NEW);
        mesh.at(first, |bed| bed.send(old, old.subscribe(1, want("old", 1))));
        mesh.known = Some(Default::default());
        let client = comes(&mut mesh, second, &kept().clean(), NEW);
        hears(&mut mesh, second);
        mesh.at(second, |bed| bed.send(client, client.subscribe(1, want("z", 1))));
        mesh.at(second, |bed| bed.send(client, client.subscribe(2, want("a", 1))));
        mesh.answer_lookups();
        mesh.at(second, |bed| bed.expect(client, &["suback 1 [1]", "suback 2 [1]"]));
        assert_eq!(mesh.registry[&key()].owner_node(), mesh.nodes[second].id.key());
        assert_eq!(mesh.registered("v"), ["a", "z"]);
    }
}

#[test]
fn who_only_connects_to_be_rid_of_a_session_is_rid_of_it_mqtt_3_1_2_4() {
    for next in 0..3 {
        let mut mesh = linked();
        subscribed(&mut mesh, 0);
        mesh.known = Some(Default::default());
        let client = comes(&mut mesh, 1, &v5("v"), NEW);
        leaves(&mut mesh, 1, client);
        // At the same node it may even be back before the homes have answered.
        let early = (next == 1).then(|| mesh.at(1, |bed| bed.connect(&kept())));
        mesh.answer_lookups();
        hears(&mut mesh, 0);
        match early {
            Some(client) => mesh.at(1, |bed| bed.expect(client, &[NEW])),
            None => _ = comes(&mut mesh, next, &kept(), NEW),
        }
        assert_eq!(mesh.registered("v"), [""; 0]);
    }
}

#[test]
fn a_session_that_has_ended_stays_so_whatever_became_of_its_node_mqtt_3_1_2_23() {
    let fates: [fn(&mut Mesh); 4] =
        [|_| {}, |mesh| mesh.crash(0), |mesh| mesh.cut(0, 1), |mesh| mesh.lost = vec!["Takeover"]];
    for (fate, is_subscribed) in fates.into_iter().flat_map(|fate| [(fate, true), (fate, false)]) {
        let mut mesh = linked();
        let client = comes(&mut mesh, 0, &v5("v").expiry(5), NEW);
        if is_subscribed {
            mesh.at(0, |a| a.send(client, client.subscribe(1, want("t", 1))));
        }
        leaves(&mut mesh, 0, client);
        mesh.wait(6_000);
        fate(&mut mesh);
        let client = mesh.at(1, |b| b.connect(&kept()));
        mesh.wait(2_000 * mesh.lost.len() as u64);
        mesh.at(1, |b| b.expect(client, &[NEW]));
        assert_eq!(mesh.registered("v"), [""; 0], "or its next owner would subscribe again");
    }
}

#[test]
fn a_connect_that_waits_is_answered_whatever_becomes_of_the_session_that_it_is_after() {
    // Its last owner knows nothing of it, and is quicker than its homes.
    let mut mesh = linked();
    let client = comes(&mut mesh, 0, &kept().expiry(5), NEW);
    let known = mesh.registry.clone();
    leaves(&mut mesh, 0, client);
    mesh.wait(6_000);
    mesh.known = Some(known);
    let client = mesh.at(1, |b| b.connect(&kept().expiry(0)));
    mesh.answer_lookups();
    mesh.at(1, |b| b.expect(client, &[NEW]));

    // It is replaced at a third node.
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    mesh.cut(0, 1);
    let client = mesh.at(1, |b| b.connect(&kept()));
    mesh.lost = vec!["Refused"];
    let other = comes(&mut mesh, 2, &kept().clean(), NEW);
    mesh.lost.clear();
    mesh.at(2, |c| c.send(other, other.subscribe(1, want("new", 1))));
    hears(&mut mesh, 1);
    mesh.at(1, |b| b.expect(client, &[RESUMED]));
    assert_eq!(mesh.registered("v"), ["new"]);
}

#[test]
fn a_session_that_expires_where_it_was_does_not_end_where_it_is() {
    let mut mesh = linked();
    let client = comes(&mut mesh, 0, &kept().expiry(30), NEW);
    leaves(&mut mesh, 0, client);
    mesh.cut(0, 1);
    mesh.at(1, |b| b.connect(&kept()));
    mesh.wait(3_000);
    // The first node learns of the second claim, but the two do not reach each other.
    let known = mesh.registry[&key()].clone();
    let now = mesh.nodes[0].clock();
    let shard = &mut mesh.nodes[0].shards[0];
    let no = shard.found(&key(), now).unwrap();
    shard.sessions.get_mut(&no).unwrap().entry.as_mut().unwrap().merge(known).unwrap();
    shard.put_registry(no);
    mesh.at(0, |a| a.settle());
    mesh.wait(60_000);
    assert_eq!(mesh.nodes[0].store.sessions().count(), 1, "the second node still needs it");
    mesh.wait(300_000);
    assert_eq!(mesh.nodes[0].store.sessions().count(), 0);
    assert!(!mesh.registry[&key()].is_ended());
}

/// A session goes from `a` to `b`, ends there, and is forgotten by its homes.
fn went_and_ended() -> Mesh {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    let client = comes(&mut mesh, 1, &kept().expiry(100), RESUMED);
    leaves(&mut mesh, 1, client);
    mesh.wait(200_000);
    mesh.forget_registry();
    mesh
}

#[test]
fn where_an_earlier_session_went_says_nothing_of_the_present_one() {
    let mut mesh = went_and_ended();
    subscribed(&mut mesh, 2);
    comes(&mut mesh, 0, &kept(), RESUMED);
    assert_eq!(mesh.registered("v"), ["t"]);
}

#[test]
fn nor_is_it_present_because_that_node_has_forgotten_it() {
    let mut mesh = went_and_ended();
    mesh.crash(1);
    comes(&mut mesh, 0, &kept(), NEW);
}

#[test]
fn logs_of_a_session_that_was_replaced_give_nothing_to_the_next() {
    for is_told in [true, false] {
        let mut mesh = linked();
        subscribed(&mut mesh, 0);
        comes(&mut mesh, 1, &kept(), RESUMED);
        mesh.lost = if is_told { Vec::new() } else { vec!["Refused"] };
        let client = comes(&mut mesh, 1, &kept().clean(), NEW);
        assert_eq!(mesh.nodes[0].store.sessions().count(), usize::from(!is_told));
        mesh.lost.clear();
        mesh.at(0, |a| a.forward(1, "t", "for the old one"));
        mesh.at(1, |b| b.send(client, client.subscribe(1, want("t", 2))));
        mesh.wait(120_000);
        mesh.at(1, |b| b.expect(client, &["suback 1 [2]"]));
        assert_eq!(mesh.nodes[0].store.sessions().count(), 0);
    }
}

#[test]
fn nor_does_a_log_that_speaks_before_the_homes_have() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    mesh.lost = vec!["Pull"];
    comes(&mut mesh, 1, &kept(), RESUMED);
    mesh.at(0, |a| a.forward(1, "t", "for the old one"));
    mesh.lost.clear();
    mesh.known = Some(Default::default());
    let log = *mesh.registry[&key()].fragments.keys().next().unwrap();
    let client = comes(&mut mesh, 0, &kept().clean(), NEW);
    let now = mesh.nodes[0].clock();
    mesh.nodes[0].shards[0].learn_segment(&key(), log, log, now);
    mesh.at(0, |a| a.settle());
    mesh.answer_lookups();
    mesh.wait(60_000);
    mesh.at(0, |a| a.expect(client, &[]));
}
