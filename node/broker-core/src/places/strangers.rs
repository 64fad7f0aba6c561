//! At a [leaf](crate::leaves), the region of nodes that it knows only as the origin of messages.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use parking_lot::RwLock;
use verge_model::NodeKey;

use super::Places;

/// Most nodes of other regions that are remembered. Each message says it again of its own.
const FOREIGN_NODES_MAX: usize = 4_096;

/// The nodes that servers have said to be of another region. Set only at a leaf.
#[derive(Debug, Default)]
pub(super) struct Strangers(OnceLock<RwLock<BTreeSet<NodeKey>>>);

impl Strangers {
    pub(super) fn are_placed(&self) -> bool {
        self.0.get().is_some()
    }

    pub(super) fn is_near(&self, node: NodeKey) -> bool {
        self.0.get().is_some_and(|abroad| !abroad.read().contains(&node))
    }
}

impl Places {
    pub(super) fn strangers(&self) -> &Strangers {
        let Self(.., strangers) = self;
        strangers
    }

    /// From now on an unknown node is of this region, unless it is [said not to be](Self::note_abroad).
    pub(crate) fn assume_strangers_near(&self) {
        let Strangers(abroad) = self.strangers();
        abroad.get_or_init(RwLock::default);
    }

    pub(crate) fn note_abroad(&self, node: NodeKey) {
        let Strangers(abroad) = self.strangers();
        let Some(mut abroad) = abroad.get().map(RwLock::write) else { return };
        if abroad.len() >= FOREIGN_NODES_MAX && !abroad.contains(&node) {
            abroad.pop_first();
        }
        abroad.insert(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leaf_takes_an_unknown_node_for_one_of_its_region() {
        let (places, node) = (Places::default(), NodeKey(1));
        let placed = || (places.in_region(node), places.is_abroad(node));
        assert_eq!(placed(), (false, false));
        places.assume_strangers_near();
        assert_eq!(placed(), (true, false));
        places.note_abroad(node);
        assert_eq!(placed(), (false, true));
    }
}
