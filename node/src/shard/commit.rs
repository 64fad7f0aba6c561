//! Submits a shard's batches to the storage writer.

use std::collections::VecDeque;
use std::time::Duration;

use verge_broker_core::shard::api::Ticket;
use verge_storage::{Batch, Promise, StoreError};
use verge_storage_rocksdb::RefusedReason;

use super::turn::Driver;

/// Most rows of settled debts that wait for more: while a shard sends queues as fast as they are
/// acknowledged, each turn settles some, and to wake the writer for them costs more than to write them.
const SETTLED_ROWS_MAX: usize = 2_048;

/// How long such rows wait for a batch whose commit they can share. A crash meanwhile repeats their
/// QoS 1 messages, as one just before the acknowledgement would.
const SETTLED_WAIT: Duration = Duration::from_millis(20);

/// Batches of one shard that the writer has not answered. Beyond it the disk is slower than the clients, and
/// no socket is read until it has caught up. A turn writes one, so that a thousand clients who each wait for
/// a slow disk do not keep the others from being served.
const UNDER_WAY_MAX: usize = 2_048;

/// Their bytes, in the same way.
const UNDER_WAY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// What was given to the writer and is not answered: the sizes of batches in bytes, in its order.
#[derive(Default)]
pub(super) struct UnderWay {
    sizes: VecDeque<usize>,
    bytes: usize,
}

impl UnderWay {
    pub(super) fn begin(&mut self, batch: &Batch) {
        self.sizes.push_back(batch.bytes());
        self.bytes += batch.bytes();
    }

    pub(super) fn end(&mut self) {
        self.bytes -= self.sizes.pop_front().unwrap_or_default();
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sizes.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.sizes.len() >= UNDER_WAY_MAX || self.bytes >= UNDER_WAY_BYTES_MAX
    }
}

impl Driver {
    /// Gives the writer a batch. What only settles debts, and was promised to nobody, waits until
    /// something else is written, or for [`SETTLED_WAIT`].
    pub(super) fn submit(&mut self, ticket: Ticket, batch: Batch, promise: Promise) {
        let mailbox = &self.mailboxes.shards[usize::from(self.index.0)];
        if promise == Promise::Memory && batch.only_settles() && self.writer.is_unawaited() {
            if self.settled.is_empty() {
                self.settle_at = self.clock.now().mono + SETTLED_WAIT;
            }
            self.settled.extend(batch);
            // The next round of this turn takes it, so the task need not wake itself.
            mailbox.complete_quietly((ticket, Ok(())));
            self.again = true;
            if self.settled.len() >= SETTLED_ROWS_MAX {
                self.settle();
            }
            return;
        }
        let (mailbox, hub) = (mailbox.clone(), self.mailboxes.hub.clone());
        let done = Box::new(move |outcome: Result<verge_storage::Committed, StoreError>| {
            let result = outcome.map(|committed| {
                if !committed.appended.is_empty() {
                    hub.appended(committed.appended);
                }
            });
            mailbox.complete((ticket, result));
        });
        let Err(refused) = self.writer.submit_behind(&mut self.settled, batch, promise, done)
        else {
            return;
        };
        match refused.reason {
            RefusedReason::Full => self.refused = Some((ticket, refused.batch, promise)),
            RefusedReason::Ended => {
                let detail = refused.reason.to_string();
                (refused.completion)(Err(StoreError::Io { detail }));
            }
        }
    }

    /// Gives the writer the settled debts that have waited for long enough.
    pub(super) fn settle_if_due(&mut self) {
        if !self.settled.is_empty() && self.settle_at <= self.clock.now().mono {
            self.settle();
        }
    }

    /// Gives the writer the debts that were settled. Whether nothing of them waits any more.
    pub(super) fn settle(&mut self) -> bool {
        if self.settled.is_empty() {
            return true;
        }
        let settled = std::mem::take(&mut self.settled);
        let Err(refused) = self.writer.submit(settled, Promise::Memory, Box::new(|_| {})) else {
            return true;
        };
        match refused.reason {
            RefusedReason::Full => {
                self.settled = refused.batch;
                self.settle_at = self.clock.now().mono + super::turn::RETRY;
                false
            }
            // Their messages are settled again after the restart.
            RefusedReason::Ended => true,
        }
    }
}
