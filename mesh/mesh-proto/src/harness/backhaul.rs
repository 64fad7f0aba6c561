//! Tests a mesh in which one of many roadside units has a bad backhaul or is dead.

use super::scenarios::settled;
use super::world::World;

const NODES: usize = 33;

/// The node with the trouble.
const LAST: usize = NODES - 1;

fn cut_off(world: &mut World, from: impl Iterator<Item = usize>) {
    world.heal();
    from.for_each(|other| world.cut(LAST, other));
}

#[test]
fn a_node_whose_links_come_back_one_by_one_has_nobody_else_given_up() {
    for seed in 0..4 {
        let mut world = settled(NODES, seed);
        for secs in [4, 9, 30] {
            cut_off(&mut world, 0..LAST);
            world.run(secs * 1_000);
            for linked in (1..LAST).step_by(3) {
                cut_off(&mut world, linked..LAST);
                world.run(4_000);
            }
            world.heal();
            world.run_until(120_000, World::all_up);
        }
        let (last, others) = world.nodes.split_last().unwrap();
        assert!(last.downs.len() > 10, "seed {seed}: it has given up others");
        let wrongly = others.iter().flat_map(|node| &node.downs).filter(|down| **down != last.id);
        assert_eq!(wrongly.count(), 0, "seed {seed}");
    }
}

#[test]
fn a_death_is_known_soon_though_no_link_has_ended() {
    for seed in 0..4 {
        let mut world = settled(NODES, seed);
        world.hang(LAST);
        let is_known = |world: &World| world.nodes[..LAST].iter().all(|it| it.downs.len() == 1);
        world.run_until(15_000, is_known);
    }
}

#[test]
fn a_dead_node_of_many_is_dialled_seldom_and_one_that_was_cut_off_long_is_back_soon() {
    let mut world = settled(NODES + 1, 1);
    cut_off(&mut world, (0..=NODES).filter(|other| *other != LAST));
    world.run(300_000);
    let before = world.nodes[1].dials;
    world.run(900_000);
    let dials = world.nodes[1].dials - before;
    assert!((10..=20).contains(&dials), "{dials} dials in a quarter of an hour");
    world.heal();
    let is_linked = |world: &World| world.core(LAST).peers().len() == NODES && world.all_up();
    world.run_until(15_000, is_linked);
}
