//! Defers the deletes of deliveries that completed while the store refused writes.
//!
//! A full disk does not cause redelivery of an acknowledged message. The delivery is complete, and
//! its rows are deleted first when the store accepts writes again. Only batches that start nothing
//! new are deferred. A delete that is paired with a new row, as when a message moves between
//! queues, would lose the message in a crash between the two.

use verge_storage::Batch;

/// Most bytes of keys kept, about a quarter of a million settlements. Rows beyond are deleted when
/// their messages are settled again, after a restart.
const KEPT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Batches that only settle debts, in order.
#[derive(Debug, Default)]
pub(crate) struct Settling {
    batches: Vec<Batch>,
    bytes: usize,
}

impl Settling {
    /// The batches to write before all others.
    pub(crate) fn take(&mut self) -> Vec<Batch> {
        self.bytes = 0;
        std::mem::take(&mut self.batches)
    }

    /// Keeps a batch that was not written, if all it does is settle and there is room.
    pub(crate) fn keep(&mut self, batch: Batch) -> bool {
        let kept = batch.only_settles() && self.bytes + batch.bytes() <= KEPT_BYTES_MAX;
        if kept {
            self.bytes += batch.bytes();
            self.batches.push(batch);
        }
        kept
    }
}
