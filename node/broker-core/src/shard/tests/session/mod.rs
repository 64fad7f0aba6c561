//! Tests of the `session` subsystem.

pub(super) mod connect;
pub(super) mod takeover;
