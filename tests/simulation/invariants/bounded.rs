//! Bounded memory: a mesh that has settled keeps what it is made of, and nothing of what it went
//! through: no entry at a node that is not its replica, no message or session that others are still told of, no
//! member that is none.

use verge_model::ClientKey;

use crate::world::World;

pub(super) fn unsettled(world: &mut World) -> Option<String> {
    let clients: Vec<ClientKey> = world.clients.iter().map(|client| client.key()).collect();
    for node in &world.nodes {
        let Some(process) = &node.process else { continue };
        let (id, core) = (&node.id, process.hub.core());
        let here = |client: usize| world.nodes[world.clients[client].node].region == node.region;
        let homed = clients.iter().enumerate();
        let homed = homed.filter(|(client, key)| {
            // Where it was before, a session is known still.
            let is_home = core.homes_of(key).contains(&id.key());
            is_home && (here(*client) || core.registry_entry(key).is_some())
        });
        let homed = homed.count();
        let counters = core.counters();
        let kept = [
            ("registry entries", counters.entries, homed as u64),
            ("entries that homes may lack", counters.entries_dirty, 0),
            ("flushes awaited", counters.flushes_awaited, 0),
            ("sweeps awaited", counters.sweeps_awaited, 0),
            ("messages for other regions", core.held_for_regions(), 0),
            (
                "members",
                core.members().len() as u64,
                world.living().filter(|other| node.knows(other)).count() as u64,
            ),
        ];
        for (what, count, due) in kept {
            if count != due {
                return Some(format!("{id} has {count} {what}, not {due}"));
            }
        }
    }
    None
}
