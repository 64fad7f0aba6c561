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
//!               HubMail  Mail          NodeShared: Router, Retained, Ledger, rules
//!                   ▼  │
//!  links ─────────▶ Hub (MeshCore) ──────────▶ links
//! ```
//!
//! The [`planner`] alone decides the effects of a PUBLISH. It adds the rows of every pending
//! delivery, for all shards, to the batch of the shard or hub that accepted the message, so that an
//! acknowledgement never covers more than is durable.

mod admission;
pub mod arrivals;
pub mod catch_up;
pub mod components;
pub mod copies;
pub mod counters;
pub mod custody;
mod debts;
mod departure;
pub mod doubt;
pub mod drops;
pub mod extension;
mod full_routes;
pub mod hub;
pub mod keep_alive;
pub mod late;
mod leases;
mod leaves;
pub mod ledger;
mod liveness;
pub mod loss_notices;
pub mod mail;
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
pub mod retained;
pub mod router;
pub mod rules;
mod selection;
pub mod shard;
pub mod shared;
mod silences;
mod spread;
pub mod subscribers;
pub mod sys_topic;
pub mod things;
pub mod topic_policy;
mod topics;
mod unrouted;
pub mod usage;
pub mod warnings;
pub mod wills;
pub mod work_queues;
