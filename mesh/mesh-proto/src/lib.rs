//! The mesh without I/O: membership, replication, forwarding, and the frames that carry them.
//!
//! The nodes of a region form a full mesh. Two connections join each pair: *fast* for urgent or
//! small traffic, and *bulk* for traffic that can wait. They carry:
//!
//! | traffic | mechanism | guarantee |
//! |---|---|---|
//! | membership | SWIM in datagrams ([`membership`]) | every node learns of joins and departures |
//! | routes | one operation log per origin, pushed to all ([`crdt::routes`]) | a replica equals its origin's log up to its head |
//! | session registry | state-based CRDTs on three replicas ([`crdt::sessions`]) | replicas converge; the greatest epoch wins |
//! | Wills | two registry replicas keep, verify, then publish each ([`wills`]) | delivered once, even if the client's node dies |
//! | cross-region routes | regional nodes exchange unions ([`regions`]) | as for routes |
//! | messages | one log per peer and class ([`forward`]) | exactly once and in order, across reconnects and crashes |
//! | settings | signed last-writer-wins registers ([`settings`]) | replicas converge; only issuers change them |
//! | handover, uplink | opaque frames | at most once; their protocols are separate |
//!
//! A node drives a [`MeshCore`]. Inputs are `handle_*`, plain verbs are commands, and
//! [`MeshCore::poll_output`] returns the next action. The core reads no clock and draws randomness
//! only from its seed, so a test can run a whole mesh in one thread (`harness`).
//!
//! This crate is not a transport (it exchanges whole frames, in order per stream, or *lane*), a
//! store (it asks for batches to be persisted) or a router (it reports which node wants which
//! filter).

pub mod config;
pub mod core;
pub mod crdt;
pub mod forward;
pub mod grants;
pub mod handover;
pub mod membership;
pub mod output;
mod packing;
pub mod regions;
pub mod relay_proof;
pub mod settings;
pub mod uplink;
pub mod wills;
pub mod wire;

mod effects;
#[cfg(test)]
mod harness;
mod leaves;
mod limits;
mod persist;
mod wall_clocks;

pub use crate::config::{Addresses, MeshConfig, NodeInfo};
pub use crate::core::channels::{Channel, ChannelEvent};
pub use crate::core::neighbours::NeighbourAsk;
pub use crate::core::starts::{DiskCopies, Starts};
pub use crate::core::topology::TopologyView;
pub use crate::core::{Counters, LogPlace, MeshCore, PeerSnapshot};
pub use crate::crdt::sessions::entry::selectors::SelectorEntry;
pub use crate::crdt::sessions::entry::tombstones::Unsubscribed;
pub use crate::crdt::sessions::{
    EntryError, FragmentState, Owner, RegistryEntry, StoredEntries, SubscriptionEntry,
};
pub use crate::forward::{CustodySnapshot, ForwardBounds};
pub use crate::leaves::ContactEvent;
pub use crate::leaves::choice::{Obstacle, Stance};
pub use crate::leaves::stored::StoredTopology;
pub use crate::limits::*;
pub use crate::membership::{MemberSnapshot, MemberState};
pub use crate::output::{Lane, LateRoutes, LinkKind, LookupAnswer, Output, Ticket};
pub use crate::persist::{Restored, RestoredLink, RestoredRoutes};
pub use crate::settings::personal::StoredCopies;
pub use crate::wire::{KeptWill, RouteHead, Service, SessionName, TrailFrame, TrailWord};
