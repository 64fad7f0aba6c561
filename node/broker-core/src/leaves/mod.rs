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
mod trailers;

use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use verge_model::{NodeKey, Role};

pub(crate) use self::advice::{Advice, Advised, Advisor};
pub(crate) use self::frame::LeafFrame;
pub(crate) use self::groups::LeafGroups;
pub(crate) use self::names::{Lineage, Served, SessionNames};
pub(crate) use self::pins::Pins;
pub(crate) use self::trailers::{Lent, Onward, Upward};
use crate::shared::NodeShared;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Leaf,
    Server,
}

/// What a node's threads share of this.
#[derive(Debug, Default)]
pub(crate) struct Leaves {
    part: OnceLock<Part>,
    pub(crate) names: SessionNames,
    /// The filters that this leaf has [pinned](pins).
    pinned: OnceLock<Vec<Arc<str>>>,
    /// The peers that serve clients and are no leaves.
    pub(crate) servers: RwLock<Arc<[NodeKey]>>,
    /// The neighbours to which this leaf has a link.
    pub(crate) neighbours: RwLock<Vec<NodeKey>>,
}

impl Leaves {
    /// Whether the mesh has leaves.
    #[inline]
    pub(crate) fn are_used(&self) -> bool {
        self.part.get().is_some()
    }

    pub(crate) fn pinned(&self) -> &[Arc<str>] {
        self.pinned.get().map_or(&[], Vec::as_slice)
    }

    #[inline]
    pub(crate) fn is_leaf(&self) -> bool {
        self.part.get() == Some(&Part::Leaf)
    }
}

impl NodeShared {
    /// Makes this node a leaf if it is a unit, and otherwise a server of leaves. Call it before any session
    /// is restored.
    #[doc(hidden)]
    pub fn use_leaves(&self, role: Role) {
        let part = if role == Role::Rsu { Part::Leaf } else { Part::Server };
        if self.leaves.part.set(part).is_ok() && part == Part::Leaf {
            self.router.send_all_upward();
            self.places.assume_strangers_near();
            self.retained.limit_copies_apart(self.node);
        }
    }

    /// Makes a leaf keep the retained values of these filters. Call it before the hub is made.
    #[doc(hidden)]
    pub fn pin_retained(&self, filters: Vec<String>) {
        let filters = filters.into_iter().take(pins::PINNED_FILTERS_MAX);
        self.leaves.pinned.get_or_init(|| filters.map(Into::into).collect());
    }
}
