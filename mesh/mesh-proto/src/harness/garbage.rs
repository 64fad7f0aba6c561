//! Tests garbage collection of absent members, fully replicated route operations and ended
//! sessions.

use verge_model::{Claim, Class, ClientKey, NodeKey, Role};

use super::scenarios::settled;
use super::world::World;
use crate::{REPAIR_PERIOD, RegistryEntry};

/// In milliseconds: longer than other scenarios last.
pub(super) const FORGET_AFTER: u64 = 3_600_000;

/// Long enough for a death to be found, and for garbage to be collected.
const A_WHILE: u64 = 120_000;

fn forgotten(world: &World, at: usize) -> Vec<NodeKey> {
    world.core(at).forgotten().collect()
}

#[test]
fn a_member_that_stays_away_is_forgotten_everywhere_with_what_was_kept_for_it() {
    let mut world = settled(4, 1);
    let kept = |world: &World| world.core(0).counters().route_operations_kept;
    world.want(0, "all/have");
    world.want(1, "gone/#");
    world.run(A_WHILE);
    assert_eq!(kept(&world), 0);
    world.crash(1);
    world.want(0, "one/lacks");
    world.run(FORGET_AFTER - A_WHILE);
    assert_eq!((forgotten(&world, 0), kept(&world)), (vec![], 1));
    // Its own time begins anew, and it is told.
    world.crash(3);
    world.restart_in(3, 500);
    world.run(2 * A_WHILE);
    for node in [0, 2, 3] {
        assert_eq!(forgotten(&world, node), [world.key(1)]);
        assert!(world.nodes[node].remote.get(&world.key(1)).is_none_or(|all| all.is_empty()));
    }
    assert_eq!(kept(&world), 0);
    world.restart_in(1, 0);
    world.run_until(A_WHILE, |world| world.all_up() && world.routes_equal());
}

#[test]
fn a_message_that_is_committed_after_its_node_was_decommissioned_is_dropped() {
    let mut world = settled(3, 1);
    world.crash(1);
    world.run(A_WHILE);
    let gone = world.key(1);
    world.with(0, |core, _| assert!(core.forget_node(gone)));
    world.forward(0, 1, Class::Bulk, "late".into());
    world.run(1_000);
    assert_eq!(world.core(0).held_for_peers(), []);
}

#[test]
fn who_is_cut_off_forgets_nobody_and_is_taken_in_again() {
    let mut world = settled(4, 2);
    world.want(3, "here/#");
    let exchange = |world: &mut World, text: &'static str| {
        world.forward(0, 3, Class::Control, text.into());
        world.forward(3, 0, Class::Control, text.into());
        world.run(5_000);
    };
    exchange(&mut world, "before");
    (0..3).for_each(|other| world.cut(3, other));
    exchange(&mut world, "meanwhile");
    world.run(FORGET_AFTER + A_WHILE);
    assert_eq!((forgotten(&world, 0), forgotten(&world, 3)), (vec![world.key(3)], vec![]));
    world.heal();
    world.run_until(A_WHILE, |world| world.all_up() && world.routes_equal());
    assert!((0..4).all(|node| forgotten(&world, node).is_empty()));
    exchange(&mut world, "after");
    let got = |node| world.inbox(node).into_iter().map(|(.., text)| text).collect::<Vec<_>>();
    assert_eq!(got(0), ["before", "meanwhile", "after"]);
    assert_eq!(got(3), ["before", "after"]);
}

#[test]
fn neither_half_of_a_mesh_forgets_the_other() {
    let mut world = settled(4, 3);
    for (a, b) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
        world.cut(a, b);
    }
    world.run(FORGET_AFTER + A_WHILE);
    assert!((0..4).all(|node| forgotten(&world, node).is_empty()));
}

#[test]
fn those_who_said_good_bye_are_forgotten_though_they_were_most_and_the_cloud_is_not() {
    let mut world = settled(5, 4);
    let cloud = world.add("lake", Role::Cloud);
    world.run_until(A_WHILE, World::all_up);
    world.crash(cloud);
    for node in 2..5 {
        world.leave(node);
        world.run(1_000);
        world.crash(node);
    }
    world.run(FORGET_AFTER + A_WHILE);
    assert_eq!(forgotten(&world, 0).len(), 3);
    assert!(!forgotten(&world, 0).contains(&world.key(cloud)));
}

#[test]
fn entries_of_many_ended_sessions_go_a_portion_at_a_time_and_all_within_a_period() {
    const ENDED: u64 = 2_000;
    let mut world = settled(2, 6);
    let mut entry = RegistryEntry::new(Claim { epoch: 1, node: world.key(1) }, false);
    entry.end();
    for number in 0..ENDED {
        world.put(1, &ClientKey::anonymous(&format!("obu-{number}")), entry.clone());
    }
    let entries = |world: &World| world.core(0).counters().entries;
    world.run_until(1_000, |world| entries(world) == ENDED);
    let mut most = 0;
    for _ in 0..REPAIR_PERIOD.as_millis() + 1_000 {
        let before = entries(&world);
        world.run(1);
        most = most.max(before.saturating_sub(entries(&world)));
    }
    assert!(most <= 256, "{most} in a millisecond");
    assert_eq!([0, 1].map(|node| world.core(node).counters().entries), [0; 2]);
}
