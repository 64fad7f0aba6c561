//! The nodes that take clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use verge_model::{NodeKey, Point, Role};

use super::advertised::{Advertised, Entrance, OwnListener};
use super::{Place, Places};

/// A node that takes clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    pub node: NodeKey,
    /// Its name.
    pub node_id: Arc<str>,
    pub role: Role,
    pub region: Arc<str>,
    /// Where it stands.
    pub position: Option<Point>,
    /// About how many clients it has, if it has said so.
    pub clients: Option<u32>,
    pub(crate) listeners: Vec<Advertised>,
    /// Whether it runs on the same machine as this node.
    pub(crate) is_local: bool,
    pub(crate) way: Way,
}

/// How a session is offered to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Way {
    /// It cannot be, or it is this node.
    None,
    /// Through the servers of [leaves](crate::leaves).
    Routed,
    Linked,
}

impl Destination {
    /// The listeners that a client of this node can reach.
    pub fn listeners_for(&self, is_from_loopback: bool) -> impl Iterator<Item = &Advertised> {
        self.listeners.iter().filter(move |it| it.is_reachable(is_from_loopback && self.is_local))
    }

    pub(super) fn reference_for(&self, entrance: &Entrance) -> Option<&str> {
        entrance.reference_in(&self.listeners, entrance.is_from_loopback && self.is_local)
    }

    /// What the released [`Places::set`] says of another node.
    pub(super) fn of_place(node: NodeKey, place: &Place) -> Option<Self> {
        (!place.doors.is_empty()).then(|| Self {
            node,
            node_id: node.to_string().into(),
            role: Role::Rsu,
            region: Arc::clone(&place.region),
            position: place.position,
            clients: None,
            listeners: place.doors.iter().map(|url| Advertised::unknown(url)).collect(),
            is_local: true,
            way: Way::Linked,
        })
    }
}

/// Locks, since the hub and a reload write what shards and the admin API read.
#[derive(Debug, Default)]
pub(super) struct Destinations {
    pub(super) nodes: RwLock<BTreeMap<NodeKey, Arc<Destination>>>,
    own_listeners: RwLock<Arc<[OwnListener]>>,
}

impl Places {
    /// Replaces this node's listeners, and returns whether they have changed. The hub must then be told.
    pub fn set_own_listeners(&self, listeners: Vec<OwnListener>) -> bool {
        let mut own = self.destinations.own_listeners.write();
        let has_changed = **own != listeners;
        *own = listeners.into();
        has_changed
    }

    /// This node's listeners.
    #[must_use]
    pub fn own_listeners(&self) -> Arc<[OwnListener]> {
        Arc::clone(&self.destinations.own_listeners.read())
    }

    /// All that this node knows without asking, itself included.
    #[must_use]
    pub fn destinations(&self) -> Vec<Arc<Destination>> {
        self.destinations.nodes.read().values().cloned().collect()
    }

    pub(crate) fn set_destinations(&self, all: impl Iterator<Item = Destination>) {
        let all = all.map(|it| (it.node, Arc::new(it))).collect();
        *self.destinations.nodes.write() = all;
    }

    pub(crate) fn set_destination(&self, node: NodeKey, destination: Option<Destination>) {
        let mut nodes = self.destinations.nodes.write();
        match destination {
            Some(destination) => nodes.insert(node, Arc::new(destination)),
            None => nodes.remove(&node),
        };
    }

    /// How a client has come, if its listener is still open.
    pub(crate) fn entrance(&self, listener: &str, is_from_loopback: bool) -> Option<Entrance> {
        Entrance::of(listener, &self.destinations.own_listeners.read(), is_from_loopback)
    }
}
