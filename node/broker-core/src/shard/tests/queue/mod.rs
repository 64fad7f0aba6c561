//! Tests of the `queue` subsystem.

pub(super) mod backpressure;
pub(super) mod cleanup;
mod give_way;
pub(super) mod overflow;
pub(super) mod paging;
pub(super) mod prefetch;
