//! Tests of the `turn` subsystem.

pub(super) mod dirty_outputs;
pub(super) mod read_budget;
pub(super) mod scheduler;
