//! Vehicles are sent to the node they are nearest to.

use std::time::Duration;

use bytes::BytesMut;
use verge_model::wire::POSITION;

use crate::shard::api::{STEERED, SteeringTerms};
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, Who, post, v5, want};
use crate::shard::tests::handover::offer::{mesh as open_mesh, tell};
use crate::shard::tests::mesh::Mesh;

const TERMS: SteeringTerms =
    SteeringTerms { margin_m: 50, dwell: Duration::from_secs(2), rest: Duration::from_secs(60) };

/// What a client says of itself.
type Said = &'static [(&'static str, &'static str)];

const AT_A: Said = &[(POSITION, "48,11.0")];
const AT_B: Said = &[(POSITION, "48,11.1")];
/// Some metres beyond the middle.
const BETWEEN: Said = &[(POSITION, "48,11.0502")];

#[test]
fn a_vehicle_that_was_nearer_for_a_while_finds_its_session_at_the_next_node() {
    let mut mesh = mesh();
    let vehicle = vehicle();
    let client = mesh.at(0, |a| a.connect(&vehicle));
    mesh.at(0, |a| {
        a.send(client, client.subscribe(1, want("t", 1)));
        a.got(client);
        a.send(client, here(client, AT_A));
        a.send(client, here(client, AT_B));
    });
    mesh.wait(1_000);
    mesh.at(0, |a| a.send(client, here(client, AT_B)));
    mesh.at(0, |a| a.expect(client, &[]));
    mesh.wait(1_500);
    mesh.at(0, |a| a.send(client, here(client, AT_B)));
    mesh.at(0, |a| a.expect(client, &["disconnect Use another server to=10.0.0.2:1883", "closed"]));
    mesh.cut(0, 1);
    let there = mesh.at(1, |b| b.connect(&vehicle));
    mesh.at(1, |b| b.expect(there, &["connack present=1"]));
    assert_eq!(mesh.nodes[0].shared.counters.snapshot().steered, 1);
}

#[test]
fn who_is_in_between_turns_back_or_does_not_ask_stays() {
    let drives = [vec![BETWEEN, BETWEEN], vec![AT_B, AT_A, AT_B], vec![AT_B, AT_B]];
    for (number, drive) in drives.into_iter().enumerate() {
        let mut mesh = mesh();
        let vehicle = if number == 2 { v5("v").persistent() } else { vehicle() };
        let client = mesh.at(0, |a| a.connect(&vehicle));
        for place in drive {
            mesh.at(0, |a| a.send(client, here(client, place)));
            mesh.wait(2_100);
        }
        mesh.at(0, |a| a.expect(client, &["connack present=0"]));
    }
}

#[test]
fn a_vehicle_that_comes_back_is_left_alone_for_a_while() {
    let mut mesh = mesh();
    let vehicle = vehicle();
    for (number, rested) in [(0, false), (1, false), (2, true)] {
        let client = mesh.at(0, |a| a.connect(&vehicle));
        mesh.wait(if rested { 60_000 } else { 0 });
        for _ in 0..3 {
            mesh.at(0, |a| {
                if a.is_open(client) {
                    a.send(client, here(client, AT_B));
                }
            });
            mesh.wait(2_100);
        }
        let sent = mesh.at(0, |a| !a.is_open(client));
        assert_eq!(sent, number != 1, "connection {number}");
    }
}

fn vehicle() -> Who {
    v5("v").persistent().saying(&[(STEERED, "1")])
}

fn mesh() -> Mesh {
    let mut mesh = open_mesh(&["a", "b"]);
    tell(&mesh, true, |_| true);
    mesh.nodes.iter_mut().for_each(|node: &mut Bed| node.steer(TERMS));
    mesh
}

/// A vehicle says where it is.
fn here(client: Client, place: Said) -> BytesMut {
    client.publish(post("here", "").saying(place))
}
