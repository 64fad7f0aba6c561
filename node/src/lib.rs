//! An MQTT broker node for connected vehicles: sockets, tasks, HTTP, clock and configuration.
//!
//! A node is one process. It has shard threads that serve clients, a mesh thread that talks to
//! other nodes, a storage writer thread and an admin API thread. [`verge_broker_core`] holds the
//! broker's logic; this crate drives it with sockets, time and a disk.
//!
//! ```text
//! clients ─▶ listener ─▶ shard 0 … shard N ──mail──▶ mesh ─▶ other nodes, cloud tier
//!                          │        │                 │
//!                          └────────┴──── storage ────┘          admin ◀─ operators
//! ```
//!
//! A module imports only from the rows below its own:
//!
//! | module | purpose |
//! |---|---|
//! | `app`, `cli` | assembles a node; the command line |
//! | `sys` | `$SYS` topics |
//! | `admin` | the routes of the admin API |
//! | `shard`, `mesh`, `reload`, `preflight` | the drivers of shards and hub; reconfiguration |
//! | `files` | files for updates, and their HTTP listener |
//! | `listener`, `functions` | client connections; WebAssembly functions |
//! | `access`, `rules`, `uplink` | access control; SQL rules; rows for the cloud tier |
//! | `disk`, `memory`, `packet_trace` | monitors |
//! | `mailbox`, `tls`, `alarm`, `payload` | what threads share |

mod access;
mod admin;
mod alarm;
mod app;
pub mod cli;
mod disk;
mod files;
mod functions;
mod listener;
mod mailbox;
mod memory;
mod mesh;
mod packet_trace;
mod payload;
mod preflight;
mod radio;
mod reload;
mod rules;
mod shard;
#[cfg(feature = "signatures")]
mod signatures;
mod sys;
mod tls;
mod uplink;
