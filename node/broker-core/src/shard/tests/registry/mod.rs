//! Tests of the `registry` subsystem.

pub(super) mod clean_start;
pub(super) mod partition;
pub(super) mod roaming_token;
pub(super) mod unreachable;
pub(super) mod update;
