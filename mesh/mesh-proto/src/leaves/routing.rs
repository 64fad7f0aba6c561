//! The next hop of a frame for a node without a link.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::NodeKey;

use crate::wire::LookupReply;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hop {
    Via(NodeKey),
    /// No server reaches it. A leaf still sends, so that its server goes on reporting on the node.
    Unreached,
    /// This node keeps a link to it, and sends nothing while that is down.
    LinkOnly,
}

#[derive(Debug, Default)]
pub(crate) struct Routing {
    /// At a leaf, the server that carries its frames.
    pub(crate) uplink: Option<NodeKey>,
    hops: BTreeMap<NodeKey, Hop>,
    /// The leaves whose fast link is established.
    pub(crate) leaves: BTreeSet<NodeKey>,
    /// Those of them that are neighbours of this one.
    pub(crate) neighbours: BTreeSet<NodeKey>,
    /// Answers for leaves, which first have to be told of the nodes that these name.
    pub(crate) replies: Vec<(NodeKey, LookupReply)>,
}

impl Routing {
    pub(crate) fn set(&mut self, node: NodeKey, hop: Hop) {
        self.hops.insert(node, hop);
    }

    pub(crate) fn forget(&mut self, node: NodeKey) {
        self.hops.remove(&node);
    }

    /// Where a frame for `node` is sent.
    pub(crate) fn next_hop(&self, node: NodeKey) -> Option<NodeKey> {
        match self.hops.get(&node) {
            Some(Hop::Via(server)) => Some(*server),
            Some(Hop::Unreached) | None => self.uplink,
            Some(Hop::LinkOnly) => None,
        }
    }

    /// Whether it may arrive. A leaf assumes so of a node that it has not been told of.
    pub(crate) fn reaches(&self, node: NodeKey) -> bool {
        self.next_hop(node).is_some() && self.hops.get(&node) != Some(&Hop::Unreached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leaf_sends_to_all_but_its_own_servers_by_its_uplink() {
        let [server, unknown, absent] = [1, 2, 3].map(NodeKey);
        let mut routing = Routing::default();
        routing.set(server, Hop::LinkOnly);
        routing.set(absent, Hop::Unreached);
        assert!(!routing.reaches(unknown));
        routing.uplink = Some(server);
        let ways =
            [server, unknown, absent].map(|node| (routing.next_hop(node), routing.reaches(node)));
        assert_eq!(ways, [(None, false), (Some(server), true), (Some(server), false)]);
    }
}
