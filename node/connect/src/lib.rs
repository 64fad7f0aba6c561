//! Connections to other systems, shared by access control, webhooks, sinks and sources.
//!
//! Each database client is a cargo feature.

#[cfg(feature = "kafka")]
pub mod kafka;
pub mod web;
