//! The state of the remote nodes whose routes are in the router.

use std::collections::{BTreeMap, BTreeSet};

use verge_mesh_proto::RouteHead;
use verge_model::NodeKey;

/// What became of routes a node announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RemoteOutcome {
    /// Routes that are known now.
    pub taken: usize,
    /// Routes that were not taken: not a filter, or for that node only.
    pub refused: usize,
}

impl RemoteOutcome {
    pub(super) fn count(&mut self, taken: bool) {
        if taken {
            self.taken += 1;
        } else {
            self.refused += 1;
        }
    }
}

/// Other nodes. How many routes each may have is bounded by who hears of them
/// ([`ROUTES_PER_ORIGIN_MAX`](verge_mesh_proto::ROUTES_PER_ORIGIN_MAX)).
#[derive(Debug, Default)]
pub struct RemoteNodes {
    /// How far their routes are known.
    heads: BTreeMap<NodeKey, RouteHead>,
    /// Nodes known to be out of reach; every other node is taken to be in reach. Bounded by the
    /// nodes of the mesh.
    unreachable: BTreeSet<NodeKey>,
    /// Those that are no nodes but regions, or all that is beyond this one's.
    regions: BTreeSet<NodeKey>,
}

impl RemoteNodes {
    /// Says how far a node's routes are known.
    pub fn set_head(&mut self, node: NodeKey, head: RouteHead) {
        self.heads.insert(node, head);
    }

    /// How far a node's routes are known, if that was said.
    #[must_use]
    pub fn head(&self, node: NodeKey) -> Option<RouteHead> {
        self.heads.get(&node).copied()
    }

    /// Says whether a node can be reached.
    pub fn set_reachable(&mut self, node: NodeKey, reachable: bool) {
        if reachable {
            self.unreachable.remove(&node);
        } else {
            self.unreachable.insert(node);
        }
    }

    /// Takes note that a key stands for a region.
    pub fn is_a_region(&mut self, region: NodeKey) {
        self.regions.insert(region);
    }

    /// Whether a key stands for a region, and not for a node.
    #[must_use]
    pub fn is_region(&self, node: NodeKey) -> bool {
        self.regions.contains(&node)
    }

    /// Whether a node can be reached, as far as is known.
    #[must_use]
    pub fn is_reachable(&self, node: NodeKey) -> bool {
        !self.unreachable.contains(&node)
    }
}
