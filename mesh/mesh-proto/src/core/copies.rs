//! Chooses the backup node for this node's session replicas, and reports replication progress.

use verge_model::{Class, NodeKey};

use super::MeshCore;
use crate::crdt::sessions::buddies;
use crate::output::LinkKind;

/// How far a forward log is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogPlace {
    /// The last sequence that the store gave.
    pub last: u64,
    /// The last sequence in the peer's custody.
    pub acked: u64,
}

impl MeshCore {
    /// All nodes that could, the best first.
    pub fn backup_candidates(&self) -> impl Iterator<Item = NodeKey> {
        let reached = |node| {
            // The next owner of a session asks no neighbour of this leaf for its replica.
            self.membership.keeps_link_to(node)
                && self.membership.is_up(node)
                && LinkKind::ALL.into_iter().all(|kind| self.fx.established(node, kind))
        };
        let candidates = self.membership.brokers();
        buddies(self.own.key(), candidates).into_iter().filter(move |node| reached(*node))
    }

    /// How far the log of a class for a peer is.
    #[must_use]
    pub fn log_place(&self, peer: NodeKey, class: Class) -> LogPlace {
        match self.regions.is_region(peer) {
            true => LogPlace {
                last: self.carries.last(peer, class),
                acked: self.carries.moved(peer, class),
            },
            false => self.senders.place(peer, class),
        }
    }

    /// The node to whose log the rows of a region's log are moved now.
    #[must_use]
    pub fn relay_of(&self, region: NodeKey, class: Class) -> Option<NodeKey> {
        self.regions.is_region(region).then(|| self.regions.ways().in_order(region, class))?
    }
}
