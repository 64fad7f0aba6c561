//! The state of the remote nodes whose routes are in the router.

use std::collections::{BTreeMap, BTreeSet};

use rustc_hash::FxHashMap;
use verge_mesh_proto::RouteHead;
use verge_model::NodeKey;

use super::presence::Presence;
use super::trie::LevelTrie;

/// How likely a node or region is to deliver a group's message now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It is reachable, and a member is connected there as far as is known.
    Online,
    /// It is reachable, and all members there are offline.
    Offline,
    /// No link leads there.
    Unreachable,
}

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
    /// [Markers](super::presence) by group, sorted by node. Bounded like all routes.
    markers: FxHashMap<Box<str>, Vec<(NodeKey, Presence)>>,
    /// The groups that join a work queue. It has their messages, so no member is chosen at any node.
    pub(super) collected: BTreeSet<Box<str>>,
    /// At a [leaf](crate::leaves), the filters that its servers do not want. They may want all else.
    unwanted: Option<Box<LevelTrie<()>>>,
}

/// Where a shared subscription has members.
#[derive(Debug, Default)]
pub(crate) struct GroupMembers {
    pub(crate) here: Option<Presence>,
    /// Nodes and regions.
    pub(crate) elsewhere: Vec<(NodeKey, Standing)>,
}

impl super::Router {
    /// Says whether every message that is published here goes to this unit's servers too.
    pub(crate) fn send_all_upward(&self, is_leaf: bool) {
        let remotes = &mut self.table.write().remotes;
        remotes.is_a_region(verge_mesh_proto::regions::BEYOND);
        remotes.unwanted = is_leaf.then(Box::default);
        self.changed();
    }

    pub(crate) fn set_unwanted(&self, filter: &str, is_unwanted: bool) {
        match &mut self.table.write().remotes.unwanted {
            Some(unwanted) if is_unwanted => _ = unwanted.get_or_insert_with(filter, || ()),
            Some(unwanted) => _ = unwanted.remove(filter),
            None => {}
        }
        self.changed();
    }

    /// The members of a group, named by its whole filter. That of a work queue has none.
    pub(crate) fn members_of(&self, group: &str) -> GroupMembers {
        let (parts, table) = (super::FilterParts::of(group), self.table.read());
        let found = table.entry(parts.filter).and_then(|entry| entry.group(parts.text));
        let found = found.filter(|_| !table.remotes.collected.contains(group));
        found.map_or_else(GroupMembers::default, |found| {
            let standing = |node: &NodeKey| (*node, table.remotes.standing(*node, group));
            GroupMembers {
                here: found.presence(),
                elsewhere: found.remotes().iter().map(standing).collect(),
            }
        })
    }

    /// Says whether a group joins a work queue.
    pub(crate) fn set_collected(&self, group: &verge_mqtt_proto::TopicFilter, is_collected: bool) {
        let collected = &mut self.table.write().remotes.collected;
        collected.remove(group.as_str());
        collected.extend(is_collected.then(|| group.as_str().into()));
        self.changed();
    }
}

impl RemoteNodes {
    /// Whether this node is a leaf whose servers may want a topic.
    #[inline]
    pub(super) fn is_wanted_above(&self, topic: &str) -> bool {
        self.unwanted.as_ref().is_some_and(|unwanted| {
            let mut is_wanted = true;
            unwanted.filters_matching(topic, |()| is_wanted = false);
            is_wanted
        })
    }

    /// Says how far a node's routes are known.
    pub(crate) fn set_head(&mut self, node: NodeKey, head: RouteHead) {
        self.heads.insert(node, head);
    }

    /// How far a node's routes are known, if that was said.
    #[must_use]
    pub fn head(&self, node: NodeKey) -> Option<RouteHead> {
        self.heads.get(&node).copied()
    }

    /// Says whether a node can be reached.
    pub(crate) fn set_reachable(&mut self, node: NodeKey, reachable: bool) {
        if reachable {
            self.unreachable.remove(&node);
        } else {
            self.unreachable.insert(node);
        }
    }

    /// Takes note of a node's marker for a group.
    pub(super) fn add_marker(&mut self, node: NodeKey, presence: Presence, group: &str) {
        let markers = self.markers.entry(group.into()).or_default();
        if let Err(place) = markers.binary_search(&(node, presence)) {
            markers.insert(place, (node, presence));
        }
    }

    /// Forgets a node's marker for a group.
    pub(super) fn remove_marker(&mut self, node: NodeKey, presence: Presence, group: &str) {
        let Some(markers) = self.markers.get_mut(group) else { return };
        markers.retain(|marker| *marker != (node, presence));
        if markers.is_empty() {
            self.markers.remove(group);
        }
    }

    /// The standing of a node that has members of a group.
    pub(super) fn standing(&self, node: NodeKey, group: &str) -> Standing {
        let markers = self.markers.get(group).map_or(&[][..], Vec::as_slice);
        let says = |presence| markers.binary_search(&(node, presence)).is_ok();
        if !self.is_reachable(node) {
            Standing::Unreachable
        } else if says(Presence::Offline) && !says(Presence::Online) {
            Standing::Offline
        } else {
            Standing::Online
        }
    }

    /// Takes note that a key stands for a region.
    pub(crate) fn is_a_region(&mut self, region: NodeKey) {
        self.regions.insert(region);
    }

    /// Whether a key stands for a region, and not for a node.
    #[must_use]
    pub fn is_region(&self, node: NodeKey) -> bool {
        self.regions.contains(&node)
    }

    /// Whether a node can be reached, as far as is known.
    #[must_use]
    pub(crate) fn is_reachable(&self, node: NodeKey) -> bool {
        !self.unreachable.contains(&node)
    }
}
