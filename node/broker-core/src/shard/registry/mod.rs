pub(super) mod clean_start;
mod conflicts;
pub(super) mod lookup;
pub(super) mod partition;
pub(super) mod roaming_token;
pub(super) mod tombstones;
pub(super) mod unreachable;
pub(super) mod update;
