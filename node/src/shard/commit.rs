//! Submits a shard's batches to the storage writer.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use verge_broker_core::shard::api::Ticket;
use verge_runtime::clock::instant;
use verge_storage::{Batch, LogKey, Op, Promise, StoreError};
use verge_storage_rocksdb::RefusedReason;

use super::ready::Purpose;
use super::turn::Driver;

/// How long deletes wait for a batch whose commit they can share. A crash meanwhile repeats their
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

/// Decides how long batches linger in the writer's queue.
#[derive(Default)]
pub(super) struct Gathering {
    /// `storage.gather`.
    pub(super) wait: Duration,
    /// When the timer fires.
    due: Option<Instant>,
    forwarded_at: Option<Instant>,
}

impl Gathering {
    fn deadline(&mut self, batch: &Batch, promise: Promise, now: Instant) -> Option<Instant> {
        if promise == Promise::Memory && batch.only_settles() {
            return Some(now + SETTLED_WAIT);
        }
        // A subscriber at another node waits for the commit, so that waits only if company is likely.
        let forwards = |op: &Op| matches!(op, Op::Append { log: LogKey::Forward { .. }, .. });
        let is_alone = batch.ops().iter().any(forwards)
            && self.forwarded_at.replace(now).is_none_or(|last| last + self.wait < now);
        (!is_alone && !self.wait.is_zero()).then(|| now + self.wait)
    }
}

impl Driver {
    /// Gives the writer a batch.
    pub(super) fn submit(&mut self, ticket: Ticket, batch: Batch, promise: Promise) {
        let due =
            batch.may_wait().then(|| self.gathering.deadline(&batch, promise, instant())).flatten();
        let own = &self.mailboxes.shards[usize::from(self.index.0)];
        let appends = batch.ops().iter().any(|op| matches!(op, Op::Append { .. }));
        let (mailbox, hub) = (own.clone(), appends.then(|| self.mailboxes.hub.clone()));
        let done = Box::new(move |outcome: Result<verge_storage::Committed, StoreError>| {
            let result = outcome.map(|committed| {
                if let Some(hub) = hub {
                    hub.appended(committed.appended);
                }
            });
            mailbox.complete((ticket, result));
        });
        let (submitted, has_mail) = own.muted(|| self.writer.submit_by(due, batch, promise, done));
        self.again |= has_mail;
        let Err(refused) = submitted else { return self.release_at(due) };
        match refused.reason {
            RefusedReason::Full => self.refused = Some((ticket, refused.batch, promise)),
            RefusedReason::Ended => {
                let detail = refused.reason.to_string();
                (refused.completion)(Err(StoreError::Io { detail }));
            }
        }
    }

    /// Has the batches committed that have lingered for long enough.
    pub(super) fn release_due(&mut self) {
        if self.gathering.due.take_if(|due| *due <= instant()).is_some() {
            let own = &self.mailboxes.shards[usize::from(self.index.0)];
            let (next, has_mail) = own.muted(|| self.writer.release_due(instant()));
            self.again |= has_mail;
            self.release_at(next);
        }
    }

    fn release_at(&mut self, due: Option<Instant>) {
        let is_sooner = |due: &Instant| self.gathering.due.is_none_or(|armed| *due < armed);
        let Some(due) = due.filter(is_sooner) else { return };
        let wait = due.saturating_duration_since(instant()).max(Duration::from_micros(1));
        match self.sockets.wake_after(Purpose::Commit, wait) {
            Ok(()) => self.gathering.due = Some(due),
            Err(error) => {
                tracing::error!(%error, "a timer cannot be set");
                self.writer.release_all();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::{Class, NodeKey};

    use super::*;

    #[test]
    fn a_forwarded_message_waits_only_if_another_came_shortly_before() {
        let (ms, start, mut batch) = (Duration::from_millis(1), instant(), Batch::new());
        let mut gathering = Gathering { wait: ms * 10, ..Gathering::default() };
        batch.append_forward(NodeKey(1), Class::Telemetry, "message".into());
        let due = [0, 4, 50].map(|at| gathering.deadline(&batch, Promise::Synced, start + ms * at));
        assert_eq!(due, [None, Some(start + ms * 14), None]);
    }
}
