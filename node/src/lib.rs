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
//! | module | purpose |
//! |---|---|
//! | [`app`] | assembles a node |
//! | [`cli`], [`config`] | command line and configuration |
//! | [`listener`], [`shard`] | client connections |
//! | [`access`], [`authn`] | authentication, authorisation and revocation |
//! | [`rules`], [`functions`] | SQL rules and WebAssembly functions |
//! | [`mesh`], [`uplink`] | links to other nodes and the cloud tier |
//! | [`disk`], [`descriptors`] | free space and disk health; the open-file limit |
//! | [`admin`], [`telemetry`] | admin API and logging |
//! | [`backup`] | backup and restore |
//! | [`tools`] | an MQTT client, the demo and the benchmark |
//!
//! `verge-cloud` reuses the parts that are not about MQTT: configuration, clock, logging, links and
//! the admin server.

pub mod access;
pub mod admin;
pub mod app;
pub mod authn;
pub mod cli;
pub mod disk;
pub mod functions;
pub mod listener;
pub mod memory;
pub mod mesh;
pub mod rules;
pub mod shard;
pub mod sys;
pub mod tools;
pub mod uplink;

pub use verge_config as config;
pub use verge_runtime::{clock, descriptors, systemd};
pub use verge_service::{backup, telemetry};
pub use verge_tools::{bench, demo};

pub use self::tools::client;
