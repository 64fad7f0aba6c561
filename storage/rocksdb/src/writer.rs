//! The single writer thread, with group commit.
//!
//! ```text
//! shard ─submit─┐
//! shard ─submit─┼─▶ bounded queue ─▶ all that waits ─▶ one commit, one fsync ─▶ completions
//! hub   ─submit─┘                    (one group)                               in order
//! ```
//!
//! The writer commits batches in order, at the strictest durability level in the group: `memory`,
//! `buffered` (survives a process crash) or `synced` (survives a power failure).
//!
//! The next group accumulates while one is being written. A slower disk therefore gives larger
//! groups, and all batches that waited for an fsync share its cost.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use verge_storage::{Batch, Committed, Op, Promise, Store, StoreError};

use crate::settling::Settling;

/// Most submissions of one group: bounds how long the first of it waits for the last.
const GROUP_SUBMISSIONS_MAX: usize = 1_024;

/// A group ends with the submission that reaches this size: bounds what one commit copies.
const GROUP_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A row takes as long to write as so many bytes of a value: about a microsecond.
const ROW_WEIGHT: usize = 256;

/// To delete what is under a prefix, as so many more: it is looked for first, in every file.
const PREFIX_WEIGHT: usize = 32 * ROW_WEIGHT;

/// A batch counts as so many, even an empty one: its submitter keeps what waits for it.
const BATCH_WEIGHT: usize = 4 * 1024;

/// The writer is behind while more than this [`weight`] is not committed: some two milliseconds of its work.
const BEHIND_WEIGHT: u64 = 512 * 1024;

/// Called once with the outcome of a submission, on the writer's thread (or, for
/// [`Promise::Memory`], perhaps on the submitter's). Must not block: everyone's writes wait.
pub type Completion = Box<dyn FnOnce(Result<Committed, StoreError>) + Send>;

/// The thread that owns a store's write side.
#[derive(Debug)]
pub struct Writer;

/// Submits batches. Clones share one queue; the writer ends when the last is dropped.
#[derive(Clone)]
pub struct WriterHandle {
    queue: SyncSender<Submission>,
    shared: Arc<Shared>,
}

/// What a writer did since it was spawned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriterCounts {
    /// Groups committed.
    pub groups: u64,
    /// Batches in them.
    pub batches: u64,
    /// Bytes of keys and values in them.
    pub bytes: u64,
    /// Groups that were synced.
    pub fsyncs: u64,
    /// Groups the store failed to commit.
    pub failures: u64,
    /// Submissions refused.
    pub refused: u64,
}

/// What a writer that was behind had to do: see [`WriterHandle::backlog`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backlog(u64);

/// A submission that was not taken. Nothing happened; the caller has everything back.
pub struct Refused {
    /// Why.
    pub reason: RefusedReason,
    /// The batch.
    pub batch: Batch,
    /// Its completion, not called.
    pub completion: Completion,
}

/// Why a submission was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RefusedReason {
    /// The disk is slower than what is written: take less in, and try again.
    #[error("the storage writer's queue is full")]
    Full,
    /// The writer has ended.
    #[error("the storage writer has ended")]
    Ended,
}

struct Submission {
    /// Deletes that are committed just before `batch`, and that nobody waits for.
    settled: Batch,
    batch: Batch,
    promise: Promise,
    /// `None`: called already, under the promise `memory`.
    completion: Option<Completion>,
}

#[derive(Default)]
struct Shared {
    /// Completions not yet called. While there are any, one under `memory` waits its turn.
    awaited: AtomicUsize,
    /// The [`weight`] of all that was queued.
    queued: AtomicU64,
    /// And of what of it was committed, or failed.
    done: AtomicU64,
    groups: AtomicU64,
    batches: AtomicU64,
    bytes: AtomicU64,
    fsyncs: AtomicU64,
    failures: AtomicU64,
    /// Whether the last group was not committed.
    is_failing: AtomicBool,
    refused: AtomicU64,
}

impl Writer {
    /// Starts the thread. At most `capacity` submissions wait beside the group being committed.
    ///
    /// When the last handle is dropped the thread commits what waits, syncs the store, drops it and
    /// ends.
    ///
    /// # Panics
    /// When the operating system gives no thread.
    #[must_use]
    pub fn spawn(store: Arc<dyn Store>, capacity: usize) -> (WriterHandle, JoinHandle<()>) {
        Self::spawn_gathering(store, capacity, Duration::ZERO)
    }

    /// As [`spawn`](Self::spawn); after each group, what comes within `gather` waits for the next,
    /// so that a disk which wears is written in larger pieces.
    ///
    /// # Panics
    /// When the operating system gives no thread.
    #[must_use]
    pub fn spawn_gathering(
        store: Arc<dyn Store>,
        capacity: usize,
        gather: Duration,
    ) -> (WriterHandle, JoinHandle<()>) {
        let (queue, submissions) = sync_channel(capacity);
        let shared = Arc::new(Shared::default());
        let handle = WriterHandle { queue, shared: Arc::clone(&shared) };
        let thread = Builder::new()
            .name("storage".into())
            .spawn(move || write(&*store, &submissions, gather, &shared))
            .expect("a process that starts can start one more thread");
        (handle, thread)
    }
}

impl WriterHandle {
    /// Queues `batch`. When `promise` holds, or cannot, `completion` is called; completions of one
    /// submitter are called in the order of its submissions.
    ///
    /// Under [`Promise::Memory`] it is called before this returns, unless an earlier completion is
    /// still awaited or the batch appends to a log, whose numbers only the commit knows.
    ///
    /// # Errors
    /// The queue is full, or the writer has ended. Everything comes back.
    pub fn submit(
        &self,
        batch: Batch,
        promise: Promise,
        completion: Completion,
    ) -> Result<(), Box<Refused>> {
        self.submit_behind(&mut Batch::new(), batch, promise, completion)
    }

    /// As [`submit`](Self::submit), and takes the rows of `settled` into the same commit, in front.
    ///
    /// # Errors
    /// As there. `settled` is unchanged then.
    pub fn submit_behind(
        &self,
        settled: &mut Batch,
        batch: Batch,
        promise: Promise,
        completion: Completion,
    ) -> Result<(), Box<Refused>> {
        let at_once = promise == Promise::Memory && self.is_unawaited() && !appends(&batch);
        let (waiting, called) =
            if at_once { (None, Some(completion)) } else { (Some(completion), None) };
        // Counted before it is queued: the writer may complete it before this thread goes on.
        if waiting.is_some() {
            self.shared.awaited.fetch_add(1, Ordering::AcqRel);
        }
        let weight = weight(&batch) + if settled.is_empty() { 0 } else { weight(settled) };
        let submission =
            Submission { settled: std::mem::take(settled), batch, promise, completion: waiting };
        let (reason, submission) = match self.queue.try_send(submission) {
            Ok(()) => {
                self.shared.queued.fetch_add(weight, Ordering::Relaxed);
                if let Some(completion) = called {
                    completion(Ok(Committed::default()));
                }
                return Ok(());
            }
            Err(TrySendError::Full(submission)) => (RefusedReason::Full, submission),
            Err(TrySendError::Disconnected(submission)) => (RefusedReason::Ended, submission),
        };
        if submission.completion.is_some() {
            self.shared.awaited.fetch_sub(1, Ordering::AcqRel);
        }
        self.shared.refused.fetch_add(1, Ordering::Relaxed);
        *settled = submission.settled;
        let completion = submission.completion.or(called).expect("it is in one of the two");
        Err(Box::new(Refused { reason, batch: submission.batch, completion }))
    }

    /// Whether no completion is awaited: a batch under [`Promise::Memory`] would be completed at once.
    #[must_use]
    pub fn is_unawaited(&self) -> bool {
        self.shared.awaited.load(Ordering::Acquire) == 0
    }

    /// What waits now, if that is so much that whatever is submitted next waits milliseconds behind it.
    #[must_use]
    pub fn backlog(&self) -> Option<Backlog> {
        let backlog = Backlog(self.shared.queued.load(Ordering::Relaxed));
        (!self.has_caught_up(backlog)).then_some(backlog)
    }

    /// Whether little is left of it, whatever was submitted since.
    #[must_use]
    pub fn has_caught_up(&self, backlog: Backlog) -> bool {
        backlog.0 <= self.shared.done.load(Ordering::Relaxed) + BEHIND_WEIGHT
    }

    /// What the writer did until now.
    #[must_use]
    pub fn counts(&self) -> WriterCounts {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        WriterCounts {
            groups: get(&self.shared.groups),
            batches: get(&self.shared.batches),
            bytes: get(&self.shared.bytes),
            fsyncs: get(&self.shared.fsyncs),
            failures: get(&self.shared.failures),
            refused: get(&self.shared.refused),
        }
    }
}

/// The writer's thread.
#[expect(clippy::disallowed_methods, reason = "this thread has nothing else to do meanwhile")]
fn write(store: &dyn Store, submissions: &Receiver<Submission>, pause: Duration, shared: &Shared) {
    let mut settling = Settling::default();
    while let Ok(first) = submissions.recv() {
        commit(store, gather(first, submissions), &mut settling, shared);
        if !pause.is_zero() {
            std::thread::sleep(pause);
        }
    }
    if let Err(error) = store.commit(&settling.take(), true) {
        tracing::error!(%error, "what was written last may not survive a power failure");
    }
}

/// A group: all that waits, within bounds.
fn gather(first: Submission, submissions: &Receiver<Submission>) -> Vec<Submission> {
    let mut bytes = first.batch.bytes();
    let mut group = vec![first];
    while group.len() < GROUP_SUBMISSIONS_MAX && bytes < GROUP_BYTES_MAX {
        let Ok(next) = submissions.try_recv() else { break };
        bytes += next.batch.bytes();
        group.push(next);
    }
    group
}

fn commit(store: &dyn Store, group: Vec<Submission>, settling: &mut Settling, shared: &Shared) {
    let sync = group.iter().any(|submission| submission.promise == Promise::Synced);
    let (mut batches, mut completions) = (Vec::new(), Vec::new());
    for Submission { settled, batch, completion, .. } in group {
        if !settled.is_empty() {
            batches.push(settled);
            completions.push(None);
        }
        batches.push(batch);
        completions.push(completion);
    }
    let done = batches.iter().map(weight).sum();
    // Debts that ended while nothing could be written go first.
    let settled = settling.take();
    let before = settled.len();
    if before > 0 {
        batches.splice(0..0, settled);
    }
    let bytes = batches.iter().map(Batch::bytes).sum::<usize>();
    let outcome = store.commit(&batches, sync);
    shared.done.fetch_add(done, Ordering::Relaxed);
    match &outcome {
        Ok(_) => {
            shared.groups.fetch_add(1, Ordering::Relaxed);
            shared.batches.fetch_add(batches.len() as u64, Ordering::Relaxed);
            shared.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            shared.fsyncs.fetch_add(u64::from(sync), Ordering::Relaxed);
            shared.is_failing.store(false, Ordering::Relaxed);
        }
        Err(error) => {
            shared.failures.fetch_add(1, Ordering::Relaxed);
            // While a disk is full each group fails: one line says it, until one is written again.
            if shared.is_failing.swap(true, Ordering::Relaxed) {
                tracing::debug!(%error, batches = batches.len(), "commit failed");
            } else {
                tracing::error!(%error, "what sessions do cannot be stored now, and is refused or kept in memory");
            }
        }
    }
    let mut outcomes = outcome.map(|committed| committed.into_iter().skip(before));
    let mut batches = batches.into_iter();
    if outcomes.is_err() {
        for settled in batches.by_ref().take(before) {
            settling.keep(settled);
        }
    }
    for completion in completions {
        let outcome = match &mut outcomes {
            Ok(committed) => Ok(committed.next().expect("a store answers every batch")),
            // An end needs no promise: it is written later.
            Err(_) if batches.next().is_some_and(|batch| settling.keep(batch)) => {
                Ok(Committed::default())
            }
            Err(error) => Err(error.clone()),
        };
        if let Some(completion) = completion {
            completion(outcome);
            shared.awaited.fetch_sub(1, Ordering::AcqRel);
        }
    }
}

/// How much a batch is, in bytes of values.
fn weight(batch: &Batch) -> u64 {
    let prefixes = batch.ops().iter().filter(|op| matches!(op, Op::DeletePrefix { .. })).count();
    (BATCH_WEIGHT + batch.bytes() + ROW_WEIGHT * batch.len() + PREFIX_WEIGHT * prefixes) as u64
}

fn appends(batch: &Batch) -> bool {
    batch.ops().iter().any(|op| matches!(op, Op::Append { .. }))
}

impl fmt::Debug for WriterHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriterHandle").field("counts", &self.counts()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Refused")
            .field("reason", &self.reason)
            .field("batch", &self.batch)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ends_of_some_sessions_are_a_backlog_and_as_many_rows_are_not() {
        let (mut sessions, mut rows) = (Batch::new(), Batch::new());
        (0..20).for_each(|no| sessions.delete_session_rows(no));
        (0..sessions.len() as u64).for_each(|no| rows.delete_session(no));
        assert!(weight(&rows) < BEHIND_WEIGHT && BEHIND_WEIGHT < weight(&sessions));
    }
}
