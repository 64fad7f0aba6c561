pub(super) mod backpressure;
pub(super) mod cleanup;
pub(super) mod expiry;
pub(super) mod overflow;
pub(super) mod paging;
pub(super) mod prefetch;
pub(super) mod slow_consumer;
