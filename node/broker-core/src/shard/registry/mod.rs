//! Finds out which node owns a session, and keeps the session's registry replicas up to date.
//!
//! A *registry replica* (*home* in the code) is one of the three nodes that record a session's
//! owner, subscriptions and log segments.
//!
//! Owns the `Shard` fields `lookups`, `seeking`, `starts`, `pointers`, `ended` and `partition`. Called
//! by `session` at CONNECT and at a session's end, by `subscribe` and `connection` when
//! subscriptions change, by `handover` and `offline` to check or announce ownership, and by
//! `dispatch` with replies and timers.
//!
//! | file | responsibility |
//! |---|---|
//! | `lookup` | asks the replicas who owns a session |
//! | `update` | sends a session's entry to its replicas |
//! | `clean_start` | discards older sessions after a Clean Start |
//! | `partition` | takes a new epoch while a node is unreachable |
//! | `expiry` | asks before a session expires |
//! | `tombstones` | remembers sessions that moved or ended |

pub(super) mod clean_start;
mod expiry;
pub(super) mod lookup;
pub(super) mod partition;
pub(super) mod tombstones;
pub(super) mod update;
