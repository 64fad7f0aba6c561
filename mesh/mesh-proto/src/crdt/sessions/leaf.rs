//! The registry of a [leaf](crate::leaves), which knows few nodes and reaches most of them through servers.

use std::collections::BTreeSet;

use verge_model::NodeKey;

use super::entry::RegistryEntry;
use super::registry::Registry;
use crate::effects::Effects;

impl Registry {
    /// Servers reach a node to which no link leads.
    pub(crate) fn contact_up(&mut self, node: NodeKey, fx: &mut Effects) {
        self.untold.peer_up(node, fx);
        if self.abroad.is_home(node) {
            self.send_dirty(node, fx);
        }
    }

    /// A routed frame may be lost although no link of this node has ended.
    pub(super) fn repeat_routed_puts(&mut self, fx: &mut Effects) {
        if self.abroad.near.is_none() || self.dirty_len() == 0 {
            return;
        }
        let homes = (0..=u8::MAX).flat_map(|group| self.abroad.all(group).flatten().copied());
        for home in BTreeSet::from_iter(homes) {
            self.send_dirty(home, fx);
        }
    }

    /// Whether this node is a leaf that cannot tell in which region an open segment is.
    pub(super) fn has_unplaced_segment(&self, entry: &RegistryEntry) -> bool {
        !entry.open_fragments().all(|segment| self.is_placed(segment.node))
    }

    /// Whether the region of a node is known. Only a leaf may lack that.
    pub(crate) fn is_placed(&self, node: NodeKey) -> bool {
        node == self.own
            || self.abroad.is_placed(node)
            || self.candidates.iter().any(|candidate| candidate.node == node)
    }

    /// This node is a leaf: it knows the regions of only some nodes.
    pub(crate) fn know_few_nodes(&mut self) {
        self.abroad.near = Some(BTreeSet::new());
        // Servers take the beginnings that a leaf names for those of its own clients.
        self.begun = <_>::default();
    }

    /// This node is a leaf no more, and has been told of all nodes.
    pub(crate) fn know_all_nodes(&mut self) {
        self.abroad.near = None;
    }

    /// A unit has become a leaf, and so is no registry replica of its region.
    pub(crate) fn note_leaf(&mut self, node: NodeKey) {
        self.abroad.units.remove(&node);
    }

    /// A leaf has been told of a node of its own region.
    pub(crate) fn place_near(&mut self, node: NodeKey) {
        self.abroad.forget(node);
        self.abroad.near.iter_mut().for_each(|near| _ = near.insert(node));
    }
}
