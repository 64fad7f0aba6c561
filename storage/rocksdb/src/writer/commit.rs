//! Commits one group and calls its completions, on the writer's thread or on a submitter's.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use verge_storage::{Batch, Committed, Op, Promise, Store, StoreError};

use super::Shared;
use super::queue::Submission;
use crate::courtesy::instant;
use crate::settling::Settling;

/// The largest group that a submitter writes, by weight: about a quarter of a millisecond. Larger
/// ones gain from a second core.
const DIRECT_WEIGHT_MAX: u64 = 64 * 1024;

/// An unsynced write that takes longer has waited for the disk or for a core.
const SLOW: Duration = Duration::from_millis(2);

/// Submitters then write nothing for so many times as long, within a limit.
const CAUTION: (u32, Duration) = (100, Duration::from_secs(600));

/// Whoever holds it may commit.
#[derive(Default)]
pub(super) struct Committer {
    pub(super) settling: Settling,
    /// Whether the last group was not committed.
    is_failing: bool,
    slow_until: Option<Instant>,
}

impl Committer {
    /// Whether a submitter should try to commit this itself, which saves two thread wake-ups.
    pub(super) fn is_quick(&self, group: &VecDeque<Submission>) -> bool {
        let reads = |op: &Op| matches!(op, Op::DeletePrefix { .. });
        let is_small_write = || {
            group.iter().map(|it| it.promise).max() == Some(Promise::Buffered)
                && group.iter().map(Submission::weight).sum::<u64>() <= DIRECT_WEIGHT_MAX
                && !group.iter().any(|it| it.batch.ops().iter().any(reads))
                && self.slow_until.is_none_or(|until| until <= instant())
        };
        !self.is_failing && (group.iter().all(is_cancelled) || is_small_write())
    }

    /// Returns the group if the store would have to wait and `may_wait` is false.
    pub(super) fn commit(
        &mut self,
        mut group: Vec<Submission>,
        may_wait: bool,
        store: &dyn Store,
        shared: &Shared,
    ) -> Vec<Submission> {
        if group.iter().all(is_cancelled) {
            group.into_iter().for_each(|it| complete(it, Ok(Committed::default()), shared));
            return Vec::new();
        }
        let sync = group.iter().any(|it| it.promise == Promise::Synced);
        let done = group.iter().map(Submission::weight).sum();
        // Deliveries that were completed while nothing could be written go first.
        let mut batches = if may_wait { self.settling.take() } else { Vec::new() };
        let (before, began) = (batches.len(), instant());
        batches.extend(group.iter_mut().map(|it| std::mem::take(&mut it.batch)));
        let outcome =
            if may_wait { Some(store.commit(&batches, sync)) } else { store.try_commit(&batches) };
        let Some(outcome) = outcome else {
            group.iter_mut().zip(batches).for_each(|(it, batch)| it.batch = batch);
            return group;
        };
        let took = instant() - began;
        if !sync && took > SLOW {
            let until = began + took + CAUTION.1.min(took * CAUTION.0);
            self.slow_until = self.slow_until.max(Some(until));
        }
        shared.done.fetch_add(done, Ordering::Relaxed);
        match outcome {
            Ok(committed) => {
                self.is_failing = false;
                count(&batches, sync, shared);
                assert_eq!(committed.len(), batches.len(), "a store answers every batch");
                let all = group.into_iter().zip(committed.into_iter().skip(before));
                all.for_each(|(it, committed)| complete(it, Ok(committed), shared));
            }
            Err(error) => self.fail(group, batches, &error, shared),
        }
        Vec::new()
    }

    fn fail(
        &mut self,
        group: Vec<Submission>,
        batches: Vec<Batch>,
        error: &StoreError,
        shared: &Shared,
    ) {
        shared.failures.fetch_add(1, Ordering::Relaxed);
        // While a disk is full each group fails: one line says it, until one is written again.
        if std::mem::replace(&mut self.is_failing, true) {
            tracing::debug!(%error, batches = batches.len(), "commit failed");
        } else {
            tracing::error!(%error, "what sessions do cannot be stored now, and is refused or kept in memory");
        }
        let (before, mut batches) = (batches.len() - group.len(), batches.into_iter());
        for batch in batches.by_ref().take(before) {
            self.settling.keep(batch);
        }
        for (it, batch) in group.into_iter().zip(batches) {
            // Deletes need no promise: they are written later.
            let is_done = it.due.is_some() && batch.is_empty() || self.settling.keep(batch);
            complete(it, is_done.then(Committed::default).ok_or_else(|| error.clone()), shared);
        }
    }
}

fn is_cancelled(submission: &Submission) -> bool {
    submission.due.is_some() && submission.batch.is_empty()
}

fn complete(submission: Submission, outcome: Result<Committed, StoreError>, shared: &Shared) {
    if let Some(completion) = submission.completion {
        completion(outcome);
        shared.awaited.fetch_sub(1, Ordering::AcqRel);
    }
}

fn count(batches: &[Batch], sync: bool, shared: &Shared) {
    let bytes = batches.iter().map(Batch::bytes).sum::<usize>();
    shared.groups.fetch_add(1, Ordering::Relaxed);
    shared.batches.fetch_add(batches.len() as u64, Ordering::Relaxed);
    shared.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    shared.fsyncs.fetch_add(u64::from(sync), Ordering::Relaxed);
}
