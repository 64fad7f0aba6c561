//! Counts and dead letters, for the operator.

use std::sync::Arc;

use verge_model::UnixMillis;
use verge_storage::Store;
use verge_storage::record::MessageRecord;

use crate::declared::Declared;
use crate::frame::Failure;
use crate::row::Rows;

/// A queue at one node.
#[derive(Debug)]
pub struct Status {
    /// Its declaration.
    pub queue: Arc<Declared>,
    /// Messages that no worker has.
    pub waiting: u64,
    /// Messages that wait for a worker that may read them.
    pub denied: u64,
    /// Messages of this node that are leased.
    pub inflight: u64,
    /// The size of both.
    pub bytes: u64,
    /// The age of the oldest of them.
    pub oldest_secs: u64,
    pub dead_letters: u64,
    /// Workers that are connected here.
    pub workers: u64,
    /// Since the start.
    pub counts: Counts,
}

/// What has become of a backlog's messages.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Published or replayed here.
    pub accepted: u64,
    /// Acknowledged by a worker.
    pub delivered: u64,
    /// Failed attempts.
    pub failed: u64,
    /// Past the retention or their own expiry.
    pub expired: u64,
    /// Dropped at a bound, damaged or beyond the node's grant.
    pub dropped: u64,
    /// Publications that were refused at a bound.
    pub rejected: u64,
    /// Dead letters that were dropped at a bound or past the retention.
    pub dead_dropped: u64,
}

/// A message that is no longer tried.
#[derive(Debug)]
pub struct DeadLetter {
    /// Unique at its node.
    pub id: u64,
    /// When it was given up.
    pub at: UnixMillis,
    /// Its failed attempts.
    pub attempts: u16,
    /// How the last one failed.
    pub failure: Option<Failure>,
}

impl DeadLetter {
    /// Reads its message.
    pub fn message(&self, queue: &str, store: &dyn Store) -> Option<MessageRecord> {
        Rows(queue).message(self.id, store).ok().flatten()
    }
}
