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
//!
//! A batch may also *linger* in the queue until a deadline, without waking anybody. If its messages
//! are delivered meanwhile, their rows are never written. Its submitter keeps the timer.

mod commit;
mod queue;

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{Builder, JoinHandle};
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};
use verge_storage::{Batch, Committed, Op, Promise, Store, StoreError};

use self::commit::Committer;
use self::queue::{Queue, Submission};

/// The writer is behind while more than this weight is not committed: some two milliseconds of its work.
const BEHIND_WEIGHT: u64 = 512 * 1024;

/// Called once with the outcome of a submission, on the writer's thread or on any submitter's.
/// Must not block: everyone's writes wait.
pub type Completion = Box<dyn FnOnce(Result<Committed, StoreError>) + Send>;

/// The thread that owns a store's write side.
#[derive(Debug)]
pub struct Writer;

/// Submits batches. Clones share one queue; the writer ends when the last is dropped.
#[derive(Clone)]
pub struct WriterHandle {
    shared: Arc<Shared>,
    store: Weak<dyn Store>,
    capacity: usize,
    _open: Arc<Closer>,
}

/// Closes the queue when it is dropped: with the last handle, or with the thread.
struct Closer(Arc<Shared>);

impl Drop for Closer {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        state.queue.release_deferred();
        state.queue.release_all();
        self.0.work.notify_one();
    }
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

#[derive(Default)]
struct State {
    queue: Queue,
    /// Taken for the time of a commit.
    committer: Option<Committer>,
    is_closed: bool,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    work: Condvar,
    /// Completions not yet called. While there are any, one under `memory` waits its turn.
    awaited: AtomicUsize,
    /// The weight of all that was committed, or failed.
    done: AtomicU64,
    groups: AtomicU64,
    batches: AtomicU64,
    bytes: AtomicU64,
    fsyncs: AtomicU64,
    failures: AtomicU64,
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
        let shared = Arc::new(Shared::default());
        shared.state.lock().committer = Some(Committer::default());
        let [open, running] = [(); 2].map(|()| Closer(Arc::clone(&shared)));
        let (capacity, _open) = (capacity.max(1), Arc::new(open));
        let handle = WriterHandle { shared, store: Arc::downgrade(&store), capacity, _open };
        let thread = Builder::new()
            .name("storage".into())
            .spawn(move || write(&*store, &running))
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
    pub(crate) fn submit_behind(
        &self,
        settled: &mut Batch,
        batch: Batch,
        promise: Promise,
        completion: Completion,
    ) -> Result<(), Box<Refused>> {
        let submission = Submission { batch, promise, completion: None, due: None };
        self.enqueue(settled, submission, completion, false)
    }

    /// As [`submit`](Self::submit), but the calling thread commits a small unsynced group itself if
    /// the writer is idle. With `due`, a batch that [may wait](Batch::may_wait) lingers: the caller
    /// must call [`release_due`](Self::release_due) then.
    ///
    /// # Errors
    /// As there.
    pub fn submit_by(
        &self,
        due: Option<Instant>,
        batch: Batch,
        promise: Promise,
        completion: Completion,
    ) -> Result<(), Box<Refused>> {
        let due = due.filter(|_| batch.may_wait());
        let submission = Submission { batch, promise, completion: None, due };
        self.enqueue(&mut Batch::new(), submission, completion, true)
    }

    /// Commits what has lingered until `now`, perhaps on this thread. Returns the next deadline.
    #[must_use]
    pub fn release_due(&self, now: Instant) -> Option<Instant> {
        let mut state = self.shared.state.lock();
        state.queue.release_due(now);
        let due = state.queue.due();
        self.proceed(state, true);
        due
    }

    /// Lets rows that nobody waits for join the next commit, behind all that was submitted without lingering.
    pub fn defer(&self, batch: Batch) {
        let mut state = self.shared.state.lock();
        state.queue.defer(batch);
        self.proceed(state, false);
    }

    /// Has the writer commit those rows, if they still wait.
    pub fn release_deferred(&self) {
        let mut state = self.shared.state.lock();
        state.queue.release_deferred();
        self.proceed(state, false);
    }

    /// Has the writer commit all that lingers.
    pub fn release_all(&self) {
        let mut state = self.shared.state.lock();
        state.queue.release_all();
        self.proceed(state, false);
    }

    fn enqueue(
        &self,
        settled: &mut Batch,
        mut submission: Submission,
        completion: Completion,
        may_commit: bool,
    ) -> Result<(), Box<Refused>> {
        let mut state = self.shared.state.lock();
        if state.is_closed || state.queue.len() >= self.capacity {
            let reason = if state.is_closed { RefusedReason::Ended } else { RefusedReason::Full };
            self.shared.refused.fetch_add(1, Ordering::Relaxed);
            return Err(Box::new(Refused { reason, batch: submission.batch, completion }));
        }
        let mut at_once = Some(completion);
        if submission.promise > Promise::Memory
            || !self.is_unawaited()
            || appends(&submission.batch)
        {
            submission.completion = at_once.take();
            self.shared.awaited.fetch_add(1, Ordering::AcqRel);
        }
        if !settled.is_empty() {
            let (batch, promise) = (std::mem::take(settled), Promise::Memory);
            state.queue.push(Submission { batch, promise, completion: None, due: None });
        }
        state.queue.push(submission);
        self.proceed(state, may_commit);
        at_once.into_iter().for_each(|completion| completion(Ok(Committed::default())));
        Ok(())
    }

    /// Commits what is released, or wakes the writer for it.
    fn proceed(&self, mut state: MutexGuard<'_, State>, may_commit: bool) {
        let State { queue, committer, .. } = &mut *state;
        if may_commit
            && !queue.released.is_empty()
            && let Some(store) = self.store.upgrade()
            && let Some(mut committer) = committer.take_if(|it| it.is_quick(&queue.released))
        {
            let group = queue.take_group();
            let commit = || committer.commit(group, false, &*store, &self.shared);
            for declined in MutexGuard::unlocked(&mut state, commit).into_iter().rev() {
                state.queue.released.push_front(declined);
            }
            state.committer = Some(committer);
        }
        if state.committer.is_some() && !state.queue.released.is_empty() {
            drop(state);
            self.shared.work.notify_one();
        }
    }

    /// Whether no completion is awaited: a batch under [`Promise::Memory`] would be completed at once.
    #[must_use]
    pub(crate) fn is_unawaited(&self) -> bool {
        self.shared.awaited.load(Ordering::Acquire) == 0
    }

    /// What waits now, if that is so much that whatever is submitted next waits milliseconds behind it.
    #[must_use]
    pub fn backlog(&self) -> Option<Backlog> {
        let backlog = Backlog(self.shared.state.lock().queue.weight);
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
fn write(store: &dyn Store, Closer(shared): &Closer) {
    let mut state = shared.state.lock();
    loop {
        let has_work = !state.queue.released.is_empty();
        if let Some(mut committer) = state.committer.take_if(|_| has_work) {
            let group = state.queue.take_group();
            MutexGuard::unlocked(&mut state, || {
                committer.commit(group, true, store, shared);
            });
            state.committer = Some(committer);
        } else if state.is_closed {
            break;
        } else {
            shared.work.wait(&mut state);
        }
    }
    let settled = state.committer.as_mut().map(|it| it.settling.take()).unwrap_or_default();
    if let Err(error) = store.commit(&settled, true) {
        tracing::error!(%error, "what was written last may not survive a power failure");
    }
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
