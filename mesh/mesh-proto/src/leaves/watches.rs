//! Which leaves a server has lately told of which nodes. They are told again when a node's reach changes.

use std::collections::BTreeMap;

use verge_model::{Millis, NodeKey};

use crate::limits::{CONTACT_REFRESHED, WATCH_KEPT, WATCHES_MAX};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    node: NodeKey,
    leaf: NodeKey,
}

#[derive(Debug)]
struct Watch {
    /// The leaf's link on which it was told.
    link: u64,
    told_at: Millis,
}

#[derive(Debug, Default)]
pub(crate) struct Watches {
    watches: BTreeMap<Pair, Watch>,
    /// The number of each leaf's link. A leaf forgets what a server has said when their link ends.
    links: BTreeMap<NodeKey, u64>,
    next_link: u64,
}

impl Watches {
    pub(crate) fn link_up(&mut self, leaf: NodeKey) {
        self.next_link += 1;
        self.links.insert(leaf, self.next_link);
    }

    pub(crate) fn link_down(&mut self, leaf: NodeKey) {
        self.links.remove(&leaf);
    }

    /// A leaf deals with a node. Returns whether it must be told of it now.
    pub(crate) fn renew(&mut self, leaf: NodeKey, node: NodeKey, now: Millis) -> bool {
        let Some(link) = self.links.get(&leaf).copied() else { return false };
        let pair = Pair { node, leaf };
        let known = self.watches.get(&pair);
        let is_fresh =
            |watch: &Watch| watch.link == link && now.since(watch.told_at) < CONTACT_REFRESHED;
        if known.is_some_and(is_fresh) {
            return false;
        }
        // Beyond the limit a leaf is told with every frame, and of no change in between.
        if known.is_some() || self.watches.len() < WATCHES_MAX {
            self.watches.insert(pair, Watch { link, told_at: now });
        }
        true
    }

    pub(crate) fn watchers(&self, node: NodeKey) -> Vec<NodeKey> {
        let all = Pair { node, leaf: NodeKey(0) }..=Pair { node, leaf: NodeKey(u64::MAX) };
        let watches = self.watches.range(all);
        let current =
            watches.filter(|(pair, watch)| self.links.get(&pair.leaf) == Some(&watch.link));
        current.map(|(pair, _)| pair.leaf).collect()
    }

    pub(crate) fn expire(&mut self, now: Millis) {
        self.watches.retain(|_, watch| now.since(watch.told_at) < WATCH_KEPT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leaf_is_told_once_a_period_and_link_and_watches_for_a_while() {
        let (mut watches, [leaf, node]) = (Watches::default(), [1, 2].map(NodeKey));
        let (start, later) = (Millis(0), Millis(0) + CONTACT_REFRESHED);
        assert!(!watches.renew(leaf, node, start), "it has no link");
        watches.link_up(leaf);
        assert_eq!(
            [start, start, later].map(|at| watches.renew(leaf, node, at)),
            [true, false, true]
        );
        assert_eq!(watches.watchers(node), [leaf]);
        watches.link_up(leaf);
        assert_eq!(watches.watchers(node), []);
        assert!(watches.renew(leaf, node, later));
        watches.expire(later + WATCH_KEPT);
        assert_eq!(watches.watchers(node), []);
    }
}
