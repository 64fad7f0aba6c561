//! Tests owners that lose a session to a Clean Start.

use verge_model::{Claim, ClientKey};

use super::scenarios::settled;
use crate::RegistryEntry;

#[test]
fn one_that_was_cut_off_meanwhile_is_told_when_it_is_back_though_it_is_no_home() {
    let mut world = settled(5, 2);
    let clients = (0..).map(|number| ClientKey::anonymous(&format!("obu-{number}")));
    let mut clients = clients.filter(|it| !world.core(1).homes_of(it).contains(&world.key(1)));
    let client = clients.next().unwrap();
    let first = Claim { epoch: 1, node: world.key(1) };
    let mut entry = RegistryEntry::new(first, false);
    world.put(1, &client, entry.clone());
    world.run(500);
    (0..world.nodes.len()).filter(|other| *other != 1).for_each(|other| world.cut(1, other));
    world.run(500);
    entry.end();
    entry.claim(first.superseded_by(world.key(2)), true);
    world.put(2, &client, entry);
    world.run(2_000);
    world.heal();
    let told = format!("superseded {client} by 2 clean true");
    world.run_until(60_000, |world| world.nodes[1].told.contains(&told));
}
