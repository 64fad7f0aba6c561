//! Tests of the `publish` subsystem.

pub(super) mod admission;
mod delayed;
mod early;
pub(super) mod fanout;
pub(super) mod fast_acked;
pub(super) mod fast_batch;
pub(super) mod inbound;
pub(super) mod late_routes;
