//! An MQTT broker node for roads: sockets, tasks, HTTP, clock, configuration.
//!
//! A node is one process: shard threads that serve clients, a mesh thread that speaks with other
//! nodes, one thread that writes to storage, and one for the admin API. What they decide is decided
//! in [`verge_broker_core`]; here is what gives the decisions sockets, time and a disk.
//!
//! ```text
//! clients ─▶ listener ─▶ shard 0 … shard N ──mail──▶ mesh ─▶ other nodes, cloud tier
//!                          │        │                 │
//!                          └────────┴──── storage ────┘          admin ◀─ operators
//! ```
//!
//! | module | is |
//! |---|---|
//! | [`app`] | the composition of a node |
//! | [`cli`], [`config`] | what the operator says |
//! | [`listener`], [`shard`] | clients |
//! | [`mesh`], [`uplink`] | other nodes |
//! | [`disk`], [`descriptors`] | what is free, and whether it works; how many files may be open |
//! | [`admin`], [`telemetry`] | what the operator is told |
//! | [`backup`] | copies of what a node keeps, and nodes from copies |
//! | [`tools`] | an MQTT client, the demo and the benchmark |
//!
//! `verge-cloud` uses the parts that are not about MQTT: configuration, clock, log, links, admin
//! server.

pub mod admin;
pub mod app;
pub mod authn;
pub mod backup;
pub mod cli;
pub mod clock;
pub mod config;
pub mod descriptors;
pub mod disk;
pub mod listener;
pub mod memory;
pub mod mesh;
pub mod shard;
pub mod sys;
pub mod telemetry;
pub mod tools;
pub mod uplink;

pub use self::tools::{bench, client, demo};
