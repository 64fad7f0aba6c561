//! Mesh links and host names from the configuration.

pub mod links;
pub mod names;
