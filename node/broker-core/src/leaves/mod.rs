//! A node's part in a mesh whose units are leaves (`docs/adr/0032-units-are-leaves.md`).
//!
//! A leaf delivers a message to its own sessions, and gives one copy to a server. That routes the copy when
//! it arrives, by the routes that it has then.
//!
//! ```text
//! leaf                                server                         any node
//!   |--Upward, served sessions-------->|--served sessions------------>| delivers to all others
//! ```
//!
//! Sessions move between the two steps. So the copy names the sessions that had the message at the leaf, and
//! a session that comes to the leaf keeps its older segments open until the copy is routed
//! (`shard/handover/fence.rs`).

mod advice;
pub(crate) mod fetches;
pub(crate) mod frame;
mod groups;
mod interest;
pub(crate) mod loans;
mod names;
pub(crate) mod neighbour_routes;
mod pins;
pub(crate) mod receipts;
mod served;
mod trailers;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use verge_broker_types::report::Metric;
use verge_mesh_proto::StoredTopology;
use verge_model::{NodeKey, Role};

pub(crate) use self::advice::{Advice, Advised, Advisor};
pub(crate) use self::frame::LeafFrame;
pub(crate) use self::groups::LeafGroups;
pub(crate) use self::names::{Lineage, Served, SessionNames};
pub(crate) use self::pins::Pins;
pub(crate) use self::served::drop_served;
pub(crate) use self::trailers::{Lent, Onward, Upward};
use crate::shared::NodeShared;

/// What a node's threads share of this.
#[derive(Debug, Default)]
pub(crate) struct Leaves {
    /// Set if the mesh may have leaves.
    role: OnceLock<Role>,
    is_leaf: AtomicBool,
    /// Whether this unit keeps messages back for a [change](crate::hub) between leaf and peer.
    is_changing: AtomicBool,
    /// Whether that includes QoS 0.
    holds_qos0: AtomicBool,
    /// The server that meanwhile gets what cannot be kept back. Its log outlasts the change.
    pub(crate) detour: RwLock<Option<NodeKey>>,
    pub(crate) names: SessionNames,
    /// The filters that this leaf has [pinned](pins).
    pinned: OnceLock<Vec<Arc<str>>>,
    /// The peers that serve clients and are no leaves.
    pub(crate) servers: RwLock<Arc<[NodeKey]>>,
    /// The neighbours to which this leaf has a link.
    pub(crate) neighbours: RwLock<Vec<NodeKey>>,
    /// The payloads that leaves have sent to this server for no recipient.
    unwanted_bytes: AtomicU64,
}

impl Leaves {
    /// Whether the mesh may have leaves.
    #[inline]
    pub(crate) fn are_used(&self) -> bool {
        self.role.get().is_some()
    }

    pub(crate) fn may_be_leaf(&self) -> bool {
        self.role.get() == Some(&Role::Rsu)
    }

    pub(crate) fn is_server(&self) -> bool {
        self.role.get() == Some(&Role::Regional)
    }

    pub(crate) fn pinned(&self) -> &[Arc<str>] {
        self.pinned.get().map_or(&[], Vec::as_slice)
    }

    #[inline]
    pub(crate) fn is_leaf(&self) -> bool {
        self.is_leaf.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn is_changing(&self) -> bool {
        self.is_changing.load(Ordering::Acquire)
    }

    pub(crate) fn set_changing(&self, is_so: bool) {
        self.is_changing.store(is_so, Ordering::Release);
    }

    #[inline]
    pub(crate) fn holds_qos0(&self) -> bool {
        self.holds_qos0.load(Ordering::Acquire)
    }

    pub(crate) fn set_holds_qos0(&self, is_so: bool) {
        self.holds_qos0.store(is_so, Ordering::Release);
    }

    pub(crate) fn detour(&self) -> Option<NodeKey> {
        self.is_changing().then(|| *self.detour.read()).flatten()
    }

    pub(crate) fn count_unwanted(&self, bytes: usize) {
        self.unwanted_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Whether this unit's messages are routed only later: by its server, or by itself after a change.
    pub(crate) fn routes_later(&self) -> bool {
        self.is_changing() || self.is_leaf()
    }
}

impl NodeShared {
    /// Lets this node take part in a mesh with leaves. Call it before any session is restored.
    pub fn use_leaves(&self, role: Role, stored: &StoredTopology) {
        self.leaves.role.get_or_init(|| role);
        self.leaves.set_changing(stored.is_changing());
        self.set_leaf(stored.is_leaf());
    }

    /// Whether this unit is a leaf now.
    pub fn is_leaf(&self) -> bool {
        self.leaves.is_leaf()
    }

    /// Whether a member serves clients and is no leaf.
    pub fn is_peer(&self, node: NodeKey) -> bool {
        self.leaves.servers.read().contains(&node)
    }

    /// What leaves have sent to this node for nobody.
    pub fn leaves_metric(&self) -> Metric {
        Metric {
            name: "leaves_unwanted_bytes_total",
            help: "Payload bytes that leaves sent to this regional node and no subscriber wanted",
            labels: Vec::new(),
            value: self.leaves.unwanted_bytes.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn set_leaf(&self, is_leaf: bool) {
        if self.leaves.is_leaf.swap(is_leaf, Ordering::AcqRel) != is_leaf {
            self.router.send_all_upward(is_leaf);
            self.places.assume_strangers_near(is_leaf);
            self.retained.limit_copies_apart(is_leaf.then_some(self.node));
        }
    }

    /// Makes a leaf keep the retained values of these filters. Call it before the hub is made.
    pub fn pin_retained(&self, filters: Vec<String>) {
        let filters = filters.into_iter().take(pins::PINNED_FILTERS_MAX);
        self.leaves.pinned.get_or_init(|| filters.map(Into::into).collect());
    }
}
