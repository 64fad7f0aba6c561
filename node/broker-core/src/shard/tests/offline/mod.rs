//! Tests of the `offline` subsystem.

pub(super) mod ledger_scan;
pub(super) mod preload;
pub(super) mod rewrite;
