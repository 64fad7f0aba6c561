//! Session Present 0 needs a registry replica's answer. A client that has a session may be told
//! otherwise only if the faults kept its node from all replicas that could know the session.

use verge_model::NodeKey;

use super::World;

impl World {
    pub(super) fn lost_sessions(&self, client: usize) -> u32 {
        self.oracle.receivers.get(&self.clients[client].name).map_or(0, |it| it.lost_sessions)
    }

    /// The client has just been told that its session is gone.
    pub(super) fn judge_lost_session(&mut self, client: usize) {
        let client = &self.clients[client];
        let (node, since) = (client.node, client.connecting_since);
        let key = client.key();
        let is_linked = |other: &usize| self.network.is_linked_since(node, *other, since);
        let index = |key: &NodeKey| self.nodes.iter().position(|node| node.id.key() == *key);
        let knows = |other: usize| {
            let core = self.nodes[other].process.as_ref().map(|process| process.hub.core());
            let is_replica = core.is_some_and(|core| {
                core.homes_of(&key).iter().any(|home| index(home) == Some(other))
            });
            let entry = core.filter(|_| is_replica).and_then(|core| core.registry_entry(&key));
            // The new session may have been registered before its CONNACK arrived.
            let before = self.nodes[client.last_served_by.unwrap_or(node)].id.key();
            // It names the segment of a token too, but has no subscriptions yet.
            entry
                .filter(|it| it.has_subscriptions())
                .is_some_and(|entry| entry.open_fragments().any(|log| log.node == before))
        };
        let witness = (0..self.nodes.len()).filter(is_linked).find(|other| knows(*other));
        if let Some(witness) = witness {
            let (name, id) = (&client.name, &self.nodes[witness].id);
            let what = format!(
                "{name} was told that its session is gone, though {id} was linked and knew it"
            );
            self.oracle.fail("session present", what);
        }
    }
}
