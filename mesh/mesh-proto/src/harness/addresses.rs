//! Seeds, members and the node itself change their addresses.

use std::net::SocketAddr;

use verge_model::{Millis, NodeId, Now, UnixMillis};

use super::scenarios::settled;
use super::world::World;
use crate::{Addresses, LinkKind, MeshCore, Output};

fn elsewhere(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 9, 9, host], 14_600))
}

/// The fast-link dials that the core asks for.
fn dials(core: &mut MeshCore) -> Vec<(SocketAddr, Option<NodeId>)> {
    let mut dials = Vec::new();
    while let Some(output) = core.poll_output() {
        if let Output::Dial { addr, node, kind: LinkKind::Fast } = output {
            dials.push((addr, node));
        }
    }
    dials.sort();
    dials
}

/// Whether both other nodes have `addr` as the address of node 1.
fn is_known_at(world: &World, addr: SocketAddr) -> bool {
    [0, 2].into_iter().all(|node| {
        let members = world.core(node).members();
        members.iter().any(|member| member.node_id == world.nodes[1].id && member.addr == addr)
    })
}

#[test]
fn every_seed_address_is_dialled_until_it_is_withdrawn() {
    let mut world = World::new(0, 1);
    let core = world.nodes[0].core.as_mut().unwrap();
    let own = core.own().mesh_addr;
    let mut after = |millis: u64, join: Vec<SocketAddr>| {
        let now = Now { mono: Millis(millis), wall: UnixMillis(millis) };
        core.set_addresses(&Addresses { join, advertise: None }, now);
        core.handle_timeout(now);
        dials(core)
    };
    let both = after(1_000_000, vec![elsewhere(1), own, elsewhere(2)]);
    assert_eq!(both, [(elsewhere(1), None), (elsewhere(2), None)]);
    let moved = after(2_000_000, vec![elsewhere(2), elsewhere(3)]);
    assert_eq!(moved, [(elsewhere(2), None), (elsewhere(3), None)]);
}

#[test]
fn peers_learn_a_new_advertised_address_and_keep_it_through_a_new_handshake() {
    let mut world = settled(3, 4);
    let addresses = Addresses { join: Vec::new(), advertise: Some(elsewhere(1)) };
    world.with(1, |core, now| core.set_addresses(&addresses, now));
    world.run_until(30_000, |world| is_known_at(world, elsewhere(1)));

    for kind in LinkKind::ALL {
        world.drop_link(1, 2, kind);
    }
    world.run(60_000);
    assert!(world.core(2).is_linked(world.key(1), LinkKind::Fast), "{}", world.describe());
    assert!(world.all_up() && is_known_at(&world, elsewhere(1)), "{}", world.describe());
    assert_eq!(world.core(2).counters().refusals, 0);
}

#[test]
fn only_an_unlinked_member_is_dialled_where_it_answered_unexpectedly() {
    let mut world = settled(3, 4);
    let (member, key) = (world.nodes[1].id.clone(), world.key(1));
    world.with(0, |core, now| {
        core.handle_dial_answered(&member, elsewhere(1));
        assert!(dials(core).is_empty(), "it is linked");
        core.handle_link_down(key, LinkKind::Fast, now);
        core.handle_dial_answered(&"stranger".parse().unwrap(), elsewhere(2));
        core.handle_dial_answered(&member, elsewhere(1));
        assert_eq!(dials(core), [(elsewhere(1), Some(member.clone()))]);
    });
}
