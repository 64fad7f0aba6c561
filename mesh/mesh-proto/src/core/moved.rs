//! Lets go of a member that has moved to another region with its sessions.
//!
//! An enrolled node hands them over first. One that could not, or whose key was edited, leaves routes and a backlog
//! in its former region. The backlog is still delivered, and the routes go once the new region has announced them.
//! Until then the member drops the second copy of each message.

use std::collections::BTreeSet;

use verge_model::NodeKey;

use super::MeshCore;
use crate::regions::region_key;

/// The members that were up in another region at the last look, and still have routes in this one.
#[derive(Debug, Default)]
pub(super) struct Moved {
    seen: BTreeSet<NodeKey>,
}

impl Moved {
    /// Returns those that have been so since the last look.
    fn look(&mut self, now_seen: BTreeSet<NodeKey>) -> Vec<NodeKey> {
        let before = std::mem::replace(&mut self.seen, now_seen);
        self.seen.extract_if(.., |node| before.contains(node)).collect()
    }
}

impl MeshCore {
    /// Stores this node's region. Returns whether it has run in another one before.
    pub fn note_own_region(&mut self) -> bool {
        let region = region_key(&self.own.region);
        let before = self.leaves.as_ref().and_then(|leaves| leaves.topology.stored.region);
        if before != Some(region) {
            self.update_stored(|stored| stored.region = Some(region));
        }
        before.is_some_and(|before| before != region)
    }

    /// Only a node of this region tells its routes here.
    pub(super) fn has_moved_away(&self, node: NodeKey) -> bool {
        self.info(node).is_some_and(|info| info.region != self.own.region)
            && self.replicas.head(node).is_some()
    }

    /// Whether messages wait for such a member, to which this node may keep no link.
    pub(super) fn owes_moved(&self, node: NodeKey) -> bool {
        self.has_moved_away(node) && self.senders.pending(node) > 0
    }

    /// Their heads stay, because flushes may still name them.
    pub(super) fn drop_routes_of_moved(&mut self) {
        let origins = self.replicas.heads().map(|(origin, _)| origin);
        let seen = origins.filter(|node| {
            self.has_moved_away(*node)
                && self.membership.is_up(*node)
                && self.replicas.count(*node) > 0
        });
        for node in self.moved.look(seen.collect()) {
            tracing::info!(peer = %node, "the routes that a node had before it changed its region are removed");
            self.replicas.clear(node, &mut self.fx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_go_only_after_two_looks_in_a_row() {
        let (mut moved, [one, other]) = (Moved::default(), [1, 2].map(NodeKey));
        assert!(moved.look([one].into()).is_empty());
        assert!(moved.look([other].into()).is_empty());
        assert_eq!(moved.look([one, other].into()), [other]);
        assert_eq!(moved.look([one].into()), [one]);
    }
}
