//! The broker without I/O.
//!
//! A node consists of a few [shards](shard::Shard), each with a share of the sessions and
//! connections, and one [hub](hub::Hub), which represents the node in the mesh. Both turn inputs
//! into rows to store, bytes to write and mail to each other. Nothing here opens a socket, reads a
//! clock or blocks.
//!
//! ```text
//!  connections ──▶ Shard ──mail──▶ Shard ──▶ connections
//!                   │  ▲
//!               ToHub  ToShard        NodeShared: Router, Retained, Ledger, rules
//!                   ▼  │
//!  links ─────────▶ Hub (MeshCore) ──────────▶ links
//! ```
//!
//! The [`planner`] alone decides the effects of a PUBLISH. It adds the rows of every pending
//! delivery, for all shards, to the batch of the shard or hub that accepted the message, so that an
//! acknowledgement never covers more than is durable.

mod admission;
pub mod arrivals;
mod catch_up;
mod components;
pub mod copies;
pub mod counters;
mod custody;
mod debts;
mod departure;
pub mod doubt;
pub mod drops;
pub mod extension;
mod full_routes;
pub mod hub;
#[doc(hidden)]
pub mod internal;
mod keep_alive;
pub mod late;
mod leases;
mod leaves;
pub mod ledger;
mod liveness;
mod loss_notices;
mod mail;
pub mod meter;
mod origin_check;
mod own_clock;
pub mod parked;
mod peer_clocks;
pub mod places;
pub mod planner;
pub mod pressure;
mod queue_settings;
mod rare_rows;
pub mod realms;
pub mod record;
mod refusals;
mod released;
pub mod retained;
pub mod router;
pub mod rules;
mod selection;
pub mod shard;
pub mod shared;
mod silences;
mod spread;
mod subscribers;
pub mod sys_topic;
pub mod things;
pub mod topic_policy;
mod topics;
mod unrouted;
mod usage;
pub mod warnings;
pub mod wills;
mod work_queues;

pub use verge_access::password as authn;
pub use verge_broker_types::{histogram, memory, spans};

pub use crate::{rules as sql, topic_policy as rule};
