//! Mesh links and host names from the configuration.

pub mod leaves;
pub mod links;
pub mod names;
pub mod uplink_packing;
