//! Tests of the `queue` subsystem.

pub(super) mod backpressure;
pub(super) mod cleanup;
pub(super) mod overflow;
pub(super) mod paging;
pub(super) mod prefetch;
