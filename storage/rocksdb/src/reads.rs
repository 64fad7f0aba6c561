//! Logs read failures once when they start and once when they stop.
//!
//! A failed read does not block writes, because a healthy disk can have a bad sector. The caller
//! retries, or is told that the row is currently unreadable.

use verge_storage::{StoreError, Trouble};

use crate::store::RocksStore;

/// Looks without a failed read after which reads work again: some seconds. Whoever waits for a row asks
/// for it about once a second.
const READABLE_LOOKS: u32 = 10;

/// Failed reads, as the last looks found them.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    failed: u64,
    /// Looks since there were more.
    looks: u32,
}

impl RocksStore {
    /// Notes a failed read.
    pub(crate) fn unread(&self, error: StoreError) -> StoreError {
        if let StoreError::Corrupt { .. } = &error {
            self.health.count(Trouble::Corrupt);
        } else if self.health.begin_unread() {
            let advice = Trouble::Read.advice();
            tracing::error!(%error, "sessions and messages that cannot be read wait: {advice}");
        } else {
            // Whoever waits asks again, several times a second.
            tracing::debug!(%error, "a read failed");
        }
        error
    }

    /// Says when reads do not fail any more.
    pub(crate) fn look_at_reads(&self) {
        if !self.health.is_unread() {
            return;
        }
        let counts = self.health.counts().into_iter();
        let failed: u64 =
            counts.filter(|(kind, _)| *kind == Trouble::Read).map(|(_, count)| count).sum();
        let mut reads = self.reads.lock();
        reads.looks = if reads.failed == failed { reads.looks + 1 } else { 0 };
        reads.failed = failed;
        if reads.looks >= READABLE_LOOKS && self.health.end_unread() {
            tracing::info!(failed, "no read fails any more");
        }
    }
}
