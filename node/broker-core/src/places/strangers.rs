//! At a [leaf](crate::leaves), the region of nodes that it knows only as the origin of messages.

use std::collections::BTreeSet;

use parking_lot::RwLock;
use verge_model::NodeKey;

use super::Places;

/// Most nodes of other regions that are remembered. Each message says it again of its own.
const FOREIGN_NODES_MAX: usize = 4_096;

/// The nodes that servers have said to be of another region. Set only at a leaf.
#[derive(Debug, Default)]
pub(super) struct Strangers {
    abroad: RwLock<Option<BTreeSet<NodeKey>>>,
}

impl Strangers {
    pub(super) fn are_placed(&self) -> bool {
        self.abroad.read().is_some()
    }

    pub(super) fn is_near(&self, node: NodeKey) -> bool {
        self.abroad.read().as_ref().is_some_and(|abroad| !abroad.contains(&node))
    }
}

impl Places {
    /// At a leaf an unknown node is of this region, unless it is [said not to be](Self::note_abroad).
    pub(crate) fn assume_strangers_near(&self, is_leaf: bool) {
        *self.strangers.abroad.write() = is_leaf.then(BTreeSet::new);
    }

    pub(crate) fn note_abroad(&self, node: NodeKey) {
        let Some(abroad) = &mut *self.strangers.abroad.write() else { return };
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
        places.assume_strangers_near(true);
        assert_eq!(placed(), (true, false));
        places.note_abroad(node);
        assert_eq!(placed(), (false, true));
    }
}
