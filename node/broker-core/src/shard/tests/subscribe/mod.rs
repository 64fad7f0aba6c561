//! Tests of the `subscribe` subsystem.

pub(super) mod chunked;
pub(super) mod filters;
pub(super) mod replay;
