//! Tests of the `delivery` subsystem.

pub(super) mod persist_ids;
mod sent_commands;
