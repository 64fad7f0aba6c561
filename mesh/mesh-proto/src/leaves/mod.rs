//! Units as leaves of their regional nodes (`docs/adr/0032-units-are-leaves.md`).
//!
//! A *leaf* links only to its region's *servers*, the regional nodes, to the cloud tier, and to a few
//! [neighbours](pairs). It takes no part in SWIM, holds only its neighbours' routes and is no registry replica.
//!
//! ```text
//! leaf a                       server                        leaf b
//!   |--Routed(to b)------------->|--Roster(a)------------------>|
//!   |<-Roster(b)-----------------|--Routed(from a)------------->|
//!   |<-Roster(b: unlinked)-------|  b's link has ended          x
//! ```
//!
//! | part | at | holds |
//! |---|---|---|
//! | [`Contacts`] | both | what servers say of nodes to which no link leads |
//! | [`Routing`] | both | the next hop of a frame for such a node |
//! | [`Fences`] | leaf | how far its servers have routed its messages |
//! | [`Watches`] | server | which leaves were lately told of which nodes |
//! | [`LeafRoutes`] | server | the routes that each leaf is told |
//!
//! `core/leaves.rs`, `core/neighbours.rs` and `core/routed.rs` connect them to the rest of the core.
//!
//! Each unit is a leaf or not by itself, as its servers [choose](choice). A unit that is none keeps a link to
//! every leaf of its region, and is asked by their flushes.

pub(crate) mod choice;
mod contacts;
mod fences;
pub(crate) mod pairs;
mod routes;
mod routing;
pub(crate) mod stored;
mod watches;

pub use self::contacts::ContactEvent;
pub(crate) use self::contacts::{Contacts, Report};
pub(crate) use self::fences::Fences;
pub(crate) use self::routes::LeafRoutes;
pub(crate) use self::routing::{Hop, Routing};
pub(crate) use self::watches::Watches;
