//! What a node and the cloud tier both run: the admin server, logs and traces, mesh set-up,
//! revocation, backups and bridges.

pub mod access;
pub mod admin;
pub mod backup;
pub mod bridge;
pub mod disk;
pub mod fleet;
pub mod manual;
pub mod mesh;
pub mod telemetry;
pub mod version;
