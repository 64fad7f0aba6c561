//! Units as leaves: every family's invariants, and what a unit pays for the clients of others.

use verge_model::Role;

use crate::family::{
    ABSENCES, BLACKOUTS, BORDERS, BUSY, Family, HASTY, ORDER, OVERLAPS, READERS, RUSH, SENT, SIGNS,
    STRICT_BORDERS, TAKEOVERS,
};
use crate::plan::{Plan, Site};
use crate::scenario::run;
use crate::seeds::{holds_unasked, number};
use crate::topology::Topology;
use crate::world::{Act, SECOND, World};

/// Seeds of each range in a round. Without `VERGE_SIM_ROUND` it is one.
const SEEDS: u64 = 50;

fn holds_in(topology: Topology, applies: impl Fn(Family) -> bool) {
    let round = number("VERGE_SIM_ROUND").map_or(1..2, |round| round * SEEDS..(round + 1) * SEEDS);
    let ranges = (0..=STRICT_BORDERS).step_by(BORDERS as usize);
    let seeds = ranges.flat_map(|first| round.clone().map(move |seed| topology.seed(first + seed)));
    for seed in seeds.filter(|seed| !Family::of(*seed).is_wide() && applies(Family::of(*seed))) {
        holds_unasked(seed..seed + 1);
    }
}

fn spares_a_server(family: Family) -> bool {
    !Family::around(BLACKOUTS).contains(&family)
}

/// A fault of the only server isolates every unit, which the other families do not provide for.
fn needs_no_spare_server(family: Family) -> bool {
    family.is_fault_free() || family.is_long_out_of_reach() || !spares_a_server(family)
}

#[test]
fn every_invariant_holds_while_one_server_of_each_region_stays() {
    holds_in(Topology::TwoServers, spares_a_server);
}

#[test]
fn every_invariant_holds_without_a_spare_server() {
    holds_in(Topology::Leaves, needs_no_spare_server);
}

#[test]
fn every_invariant_holds_with_neighbours_while_one_server_stays() {
    holds_in(Topology::NeighboursAndTwoServers, spares_a_server);
}

#[test]
fn every_invariant_holds_with_neighbours_without_a_spare_server() {
    holds_in(Topology::Neighbours, needs_no_spare_server);
}

#[test]
fn every_invariant_holds_while_units_become_leaves() {
    holds_in(Topology::ToLeaves, spares_a_server);
}

#[test]
fn every_invariant_holds_while_leaves_become_peers() {
    holds_in(Topology::ToFull, spares_a_server);
}

#[test]
fn every_invariant_holds_while_the_topology_changes_to_and_fro() {
    holds_in(Topology::ToAndFro, spares_a_server);
}

#[test]
fn seeds_that_found_a_fault_with_leaves() {
    for seed in [
        // A session that had given way did not remind the winner after a restart.
        17_000_000_107,
        // One server answered with a value that the other knew to be removed.
        READERS + 108,
        // A leaf contested a clean start of which one server told before the other.
        26_000_000_104,
        // A Will was withdrawn at the servers before it had left its leaf.
        26_000_000_106,
        // A routed registry entry was lost.
        OVERLAPS + 100,
        // A node that had stalled published a message again, and then ignored that the client had completed it.
        OVERLAPS + 6,
    ] {
        let seed = Topology::TwoServers.seed(seed);
        holds_unasked(seed..seed + 1);
    }
}

#[test]
fn messages_stay_in_order_when_their_new_server_lacks_the_route_of_a_moved_session() {
    let seed = Topology::ToLeaves.seed(RUSH + 15);
    holds_unasked(seed..seed + 1);
}

#[test]
fn a_publisher_that_moves_during_a_change_waits_for_a_link_that_is_slow_to_come_back() {
    let seed = Topology::ToAndFro.seed(ORDER + 36);
    holds_unasked(seed..seed + 1);
}

#[test]
fn a_change_keeps_strict_replicas_the_choice_of_a_group_and_the_order_of_wills() {
    for seed in [BUSY + 207, ABSENCES + 204, TAKEOVERS + 202] {
        let seed = Topology::ToAndFro.seed(seed);
        holds_unasked(seed..seed + 1);
    }
}

#[test]
fn a_takeover_in_the_moment_of_a_change_ends_the_old_connection_and_waits_for_its_will() {
    for seed in [Topology::ToFull.seed(TAKEOVERS + 208), Topology::ToAndFro.seed(TAKEOVERS + 206)] {
        holds_unasked(seed..seed + 1);
    }
}

#[test]
fn a_session_that_began_before_its_unit_was_linked_does_not_contest_a_clean_start() {
    let seed = Topology::ToLeaves.seed(TAKEOVERS + 214);
    holds_unasked(seed..seed + 1);
}

#[test]
fn a_decommissioned_neighbour_that_comes_back_hands_its_segments_over() {
    let seed = Topology::NeighboursAndTwoServers.seed(SENT + 9);
    holds_unasked(seed..seed + 1);
}

#[test]
fn a_client_that_returns_with_a_token_after_the_server_keeps_its_session() {
    let seed = Topology::Neighbours.seed(OVERLAPS + 119);
    holds_unasked(seed..seed + 1);
}

/// A plan with more units, which have no clients.
fn with_idle_units(seed: u64, count: usize) -> Plan {
    let mut plan = Plan::of(Family::of(seed), Topology::Leaves.seed(seed));
    plan.sites.extend(vec![Site { role: Role::Rsu, ..plan.sites[0] }; count]);
    plan
}

/// The frames that the last unit has received, and the rows of its disk.
fn cost_of_last_unit(world: &World) -> [usize; 2] {
    assert_eq!(world.oracle.failures, [""; 0]);
    let process = world.nodes.last().and_then(|node| node.process.as_ref()).expect("it runs");
    let rows = verge_storage::Family::ALL.map(|family| {
        let all = verge_storage::KeyRange::prefix(b"");
        verge_storage::Store::scan(&*process.store, family, &all, 1_000)
            .expect("memory can be read")
            .rows
            .len()
    });
    [process.hub.core().counters().frames as usize, rows.iter().sum()]
}

#[test]
fn an_idle_unit_pays_the_same_in_a_busy_city_as_in_an_empty_village() {
    let village = Plan { clients: Vec::new(), acts: Vec::new(), ..with_idle_units(HASTY, 1) };
    let in_village = cost_of_last_unit(&run(&village));
    for first in [HASTY, SIGNS, READERS] {
        let seed = (first..).find(|seed| Family::of(*seed).is_fault_free()).unwrap();
        let mut city = with_idle_units(seed, 60);
        city.acts.insert(0, (0, Act::Crash { node: city.nodes, down: 15 * SECOND }));
        assert_eq!(cost_of_last_unit(&run(&city)), in_village, "{:?}", city.family);
    }
}
