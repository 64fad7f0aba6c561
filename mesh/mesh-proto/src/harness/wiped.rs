//! Tests nodes that restart with empty disks.

use bytes::Bytes;
use verge_model::Class;
use verge_storage::Store as _;

use super::scenarios::settled;
use super::world::World;
use crate::LinkKind;

#[test]
fn a_wiped_receiver_and_a_wiped_sender_go_on() {
    let mut world = settled(3, 8);
    let send = |world: &mut World, text: &'static str| {
        world.forward(1, 2, Class::Safety, Bytes::from_static(text.as_bytes()));
        world.run(1_000);
    };
    let texts = |world: &World, node: usize| -> Vec<String> {
        let rows = world.inbox(node);
        rows.iter().map(|(.., text)| String::from_utf8(text.to_vec()).unwrap()).collect()
    };
    send(&mut world, "1");
    send(&mut world, "2");
    assert_eq!(texts(&world, 2), ["1", "2"]);
    world.wipe(2);
    world.restart_in(2, 100);
    world.run(5_000);
    send(&mut world, "3");
    assert_eq!(texts(&world, 2), ["3"]);
    world.wipe(1);
    world.restart_in(1, 100);
    world.run(5_000);
    send(&mut world, "4");
    assert_eq!(texts(&world, 2), ["3", "4"], "the new log begins at 1 and is not mistaken");
}

#[test]
fn a_node_that_lost_its_boot_counter_is_told_and_comes_back() {
    let mut world = settled(3, 9);
    let first = world.nodes[1].store.identity().incarnation;
    for _ in 0..3 {
        world.crash(1);
        world.restart_in(1, 100);
        world.run(10_000);
    }
    world.wipe(1);
    world.restart_in(1, 100);
    world.run(1_000);
    world.run_until(60_000, World::all_up);
    assert!(world.nodes[1].told.contains(&format!("disk behind {}", first + 3)));
}

#[test]
fn a_wiped_node_gets_the_routes_of_an_absent_one_although_a_link_breaks() {
    let mut world = settled(3, 10);
    world.want(2, "cmd/#");
    world.run(1_000);
    world.crash(2);
    world.wipe(1);
    world.with(0, |core, _| core.claim_own_sessions());
    world.restart_in(1, 30_000);
    world.run(40_000);
    let fetch = |world: &mut World| {
        let mut is_done = false;
        world.with(1, |core, _| is_done = core.fetch_routes());
        is_done
    };
    // The absent node is introduced by the news that it is down, which the world takes only of one that is up.
    let absent = world.core(0).info(world.key(2)).unwrap().clone();
    world.nodes[1].up.insert(absent.node_id.clone(), absent.clone());
    assert!(!fetch(&mut world));
    world.drop_link(0, 1, LinkKind::Fast);
    world.run(10_000);
    assert!(fetch(&mut world));
    assert!(world.nodes[1].remote[&world.key(2)].contains("cmd/#"));
    assert_eq!(world.core(1).info(absent.key()), Some(&absent));
    assert!(!world.nodes[1].up.contains_key(&absent.node_id));
}
