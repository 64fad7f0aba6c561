//! What only Verge's own crates use. It can change in any release.

pub mod trailer;

pub use crate::crdt::sessions::entry::selectors::SelectorEntry;
pub use crate::crdt::sessions::entry::tombstones::Unsubscribed;

pub use crate::core::neighbours::NeighbourAsk;
pub use crate::core::starts::{DiskCopies, Starts};

pub use crate::core::topology::TopologyView;
pub use crate::leaves::ContactEvent;
pub use crate::leaves::choice::{Obstacle, Stance};
pub use crate::leaves::stored::StoredTopology;
pub use crate::regions::BEYOND;
pub use crate::settings::personal::StoredCopies;

/// No incarnation has this number. A route head of it names no routes, and asks for a sweep.
pub const NO_INCARNATION: verge_model::Incarnation = 0;
