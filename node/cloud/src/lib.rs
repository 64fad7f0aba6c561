//! The cloud tier of a Verge mesh: stores the messages that nodes select in Delta Lake tables,
//! exactly once, and runs SQL on them.
//!
//! ```text
//! nodes ══ mesh links ══▶ member ─▶ uplinks ─┬─▶ verge-lake ◀─ admin
//!                                            └─▶ sinks ─▶ verge-sinks
//! ```
//!
//! A node numbers the publications it selects and sends them in batches. A sink stores the rows and
//! the last number atomically, and only then is the batch acknowledged. After a crash of either
//! side, sending resumes from the number in the table. [`sink::TableWriter`] states that contract,
//! [`delta`] implements it with Delta Lake tables, and `verge_mesh_proto::uplink` has the protocol.

mod acks;
pub mod admin;
pub mod app;
pub mod backup;
pub mod cli;
mod dead_letters;
pub mod erase;
mod fleet;
mod lake_id;
mod leases;
pub mod member;
mod origin_check;
mod refill;
pub mod reload;
mod replay;
pub mod sinks;
#[cfg(feature = "kafka")]
pub mod sources;
pub mod status;
mod trust;
pub mod uplinks;
