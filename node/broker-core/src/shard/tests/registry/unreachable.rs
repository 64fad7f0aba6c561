//! What is configured for a client whose session is out of reach.

use std::time::Duration;

use verge_broker_types::options::Unreachable;

use crate::mail::{HubMail, Mail};
use crate::shard::api::{Answered, Terms};
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::v5;
use crate::shard::tests::handover::moves::subscribed;
use crate::shard::tests::mesh::Mesh;

const REFUSED: &str = "connack Server unavailable";

#[test]
fn who_is_refused_finds_all_as_it_was_when_the_owner_is_back() {
    let mut mesh = cut_off(Unreachable::Refuse);
    for _ in 0..2 {
        let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
        mesh.wait(2_000);
        assert_eq!(mesh.at(1, |b| b.got(client))[0], REFUSED);
    }
    mesh.heal(0, 1);
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(client, &["connack present=1", "publish t q2 id=16385 dup \"m\""]));
}

#[test]
fn a_new_session_gets_what_the_old_one_was_owed_and_not_its_subscriptions() {
    let mut mesh = cut_off(Unreachable::NewSession);
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.wait(2_000);
    mesh.at(1, |b| b.expect(client, &["connack present=0"]));
    mesh.heal(0, 1);
    mesh.at(1, |b| b.forward(2, "t", "not wanted"));
    mesh.at(1, |b| b.expect(client, &["publish t q2 id=16385 dup \"m\""]));
    assert_eq!(mesh.registered("v"), [""; 0]);
}

#[test]
fn a_stranger_is_refused_only_if_no_home_can_say_that_it_is_one() {
    for (answered, line) in [(Answered::Nobody, REFUSED), (Answered::Some, "connack present=0")] {
        let mut bed = node(Unreachable::Refuse);
        let client = bed.connect(&v5("v").persistent());
        let Some((_, HubMail::Lookup { ticket, .. })) = bed.hub.pop_back() else {
            panic!("it asks")
        };
        bed.wait(Duration::from_secs(2));
        bed.mail(0, Mail::LookupAnswer { ticket, entry: None, answered });
        assert_eq!(bed.got(client)[0], line);
    }
}

fn node(unreachable: Unreachable) -> Bed {
    Bed::in_mesh_with("b", Terms { unreachable, ..Terms::default() })
}

/// A session with a message in flight at `a`, which `b` does not reach.
fn cut_off(unreachable: Unreachable) -> Mesh {
    let mut mesh = Mesh::new(&["a"]);
    mesh.nodes.push(node(unreachable));
    subscribed(&mut mesh, 0);
    mesh.at(0, |a| a.forward(1, "t", "m"));
    mesh.cut(0, 1);
    mesh
}
