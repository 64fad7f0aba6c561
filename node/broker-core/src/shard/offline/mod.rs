//! Sessions that are only in the store: evicts them from memory, loads them on demand and runs
//! their timers.
//!
//! Owns the `Shard` fields `parking`, `scan`, `wall_clock`, `ledger_scan`, `ahead` and `rewrite`.
//! The node calls `startup` before it serves. `session`, `delivery`, `queue`, `registry`,
//! `handover` and `replication` call this subsystem to find or load a session, `dispatch` with
//! timers, jobs and commits, and `admin` for the largest offline queues.
//!
//! | file | responsibility |
//! |---|---|
//! | `evict` | removes offline sessions from memory |
//! | `load` | brings a stored session back into memory |
//! | `restored` | reads the rows of a session |
//! | `preload` | reads a long queue in pages before its client is served |
//! | `queue_summary` | what stays in memory of an evicted session's queue |
//! | `spill` | moves the positions of long summaries to the store |
//! | `client_filter` | which clients may have an evicted session |
//! | `startup` | what a node reads before it serves |
//! | `background` | drives the two scans and acts on their results |
//! | `scan` | cursors over stored timers, sessions and clients |
//! | `ledger_scan` | rebuilds the ledger after a restart |
//! | `wall_clock` | detects forward leaps of the wall clock |
//! | `rewrite` | schedules the rewrite of sessions after a failed batch |
//! | `resync` | writes all rows of a session again |

mod background;
mod client_filter;
pub(super) mod evict;
pub(super) mod ledger_scan;
mod load;
pub(super) mod preload;
pub(super) mod queue_summary;
pub(super) mod restored;
mod resync;
pub(super) mod rewrite;
pub(super) mod scan;
mod spill;
pub mod startup;
pub(super) mod wall_clock;
