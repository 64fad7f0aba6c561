//! The filters whose retained values each leaf keeps without a subscriber.
//!
//! A pin is no route: it draws no messages, and nothing waits for a leaf that is off. The server names the
//! topics that change, and the leaf [fetches](super::fetches) them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verge_model::NodeKey;

use crate::router::trie::LevelTrie;

/// Most filters that a leaf pins.
pub(crate) const PINNED_FILTERS_MAX: usize = 256;

/// A server's side. Pins end with their link.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    by_filter: LevelTrie<BTreeSet<NodeKey>>,
    by_leaf: BTreeMap<NodeKey, Vec<Arc<str>>>,
}

impl Pins {
    /// Replaces a leaf's pins.
    pub(crate) fn set(&mut self, leaf: NodeKey, mut filters: Vec<Arc<str>>) {
        for filter in self.by_leaf.remove(&leaf).into_iter().flatten() {
            if self
                .by_filter
                .get_mut(&filter)
                .is_some_and(|all| all.remove(&leaf) && all.is_empty())
            {
                self.by_filter.remove(&filter);
            }
        }
        filters
            .retain(|filter| verge_mqtt_proto::TopicFilter::try_from(Arc::clone(filter)).is_ok());
        filters.truncate(PINNED_FILTERS_MAX);
        for filter in &filters {
            self.by_filter.get_or_insert_with(filter, BTreeSet::new).insert(leaf);
        }
        if !filters.is_empty() {
            self.by_leaf.insert(leaf, filters);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_leaf.is_empty()
    }

    pub(crate) fn has(&self, leaf: NodeKey, filter: &str) -> bool {
        self.by_filter.get(filter).is_some_and(|leaves| leaves.contains(&leaf))
    }

    pub(crate) fn leaves_of(&self, topic: &str) -> BTreeSet<NodeKey> {
        let mut all = BTreeSet::new();
        self.by_filter.filters_matching(topic, |leaves| all.extend(leaves));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_pins_replace_a_leafs_own_and_no_others() {
        let (mut pins, [one, other]) = (Pins::default(), [1, 2].map(NodeKey));
        pins.set(one, vec!["map/#".into(), "sign/+".into(), "bad/#/filter".into()]);
        pins.set(other, vec!["map/#".into()]);
        assert_eq!(
            [pins.leaves_of("map/1"), pins.leaves_of("sign/1")],
            [[one, other].into(), [one].into()]
        );
        pins.set(one, Vec::new());
        assert!(
            pins.has(other, "map/#")
                && !pins.has(one, "map/#")
                && pins.leaves_of("sign/1").is_empty()
        );
        pins.set(other, Vec::new());
        assert!(pins.is_empty() && pins.by_filter.is_empty());
    }
}
