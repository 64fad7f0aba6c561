//! Mesh links and host names from the configuration.

#[doc(hidden)]
pub mod leaves;
pub mod links;
pub mod names;
#[doc(hidden)]
pub mod uplink_packing;
