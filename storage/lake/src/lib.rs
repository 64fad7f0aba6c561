//! The cloud tier of a Verge mesh: stores the messages that nodes select in Delta Lake tables,
//! exactly once, and runs SQL on them.
//!
//! ```text
//! nodes ══ mesh links ══▶ member ─▶ uplinks (receiver) ─▶ receive (task) ─▶ sink: delta ─▶ lake
//!                                      │ status                                             ▲
//!                                      ▼                                              query │
//!                                    admin
//! ```
//!
//! A node numbers the publications it selects and sends them in batches. A sink stores the rows and
//! the last number atomically, and only then is the batch acknowledged. After a crash of either
//! side, sending resumes from the number in the table. [`sink::Sink`] states that contract,
//! [`delta`] implements it with Delta Lake tables, and `verge_mesh_proto::uplink` has the protocol.
//!
//! Beside ingestion, an upkeep task compacts the tables, applies retention, writes checkpoints,
//! vacuums and trims the log.

pub mod admin;
pub mod app;
mod ask;
pub mod backup;
mod bucket;
pub mod cli;
mod data_file;
pub mod delta;
mod delta_log;
mod disk;
pub mod health;
pub mod json;
pub mod lake;
pub mod log;
pub mod member;
pub mod query;
pub mod receive;
pub mod reload;
pub mod schema;
pub mod sink;
pub mod sinks;
#[cfg(feature = "kafka")]
pub mod sources;
pub mod status;
mod table;
mod tables;
#[cfg(test)]
mod testing;
mod trust;
mod upkeep;
pub mod uplinks;
