//! A batch that waits for its commit.

use crate::uplink::{BATCH_BYTES_MAX, BATCH_ROWS_MAX, Batch};

/// The [fullness](HeldBatch::fullness) of a batch with the most rows or bytes.
pub(super) const FULL: u64 = BATCH_BYTES_MAX as u64;

/// A batch, and where in it the rows that are wanted begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldBatch {
    /// Rows up to here are held or committed already.
    pub after: u64,
    pub batch: Batch,
}

impl HeldBatch {
    /// Most rows it can hold that are wanted.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.batch.last - self.after
    }

    pub(super) fn is_full(&self) -> bool {
        self.fullness() == FULL
    }

    /// Its share of a full batch, up to [`FULL`].
    pub(super) fn fullness(&self) -> u64 {
        let rows = self.batch.last - self.batch.first + 1;
        let by_rows = rows.saturating_mul(FULL / BATCH_ROWS_MAX as u64);
        by_rows.max(self.batch.raw_len.into()).min(FULL)
    }
}
