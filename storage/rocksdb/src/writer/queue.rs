//! The writer's queue: submissions that are *released* for the next group, then those that *linger*.
//! *Deferred* rows cause no commit, and go with the next one.

use std::collections::VecDeque;
use std::time::Instant;

use verge_storage::cancel::cancel_completed;
use verge_storage::{Batch, Op, Promise};

use super::Completion;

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

/// With so many submissions, rows or bytes lingering, a larger group would save nothing.
const LINGERING_MAX: [usize; 3] = [512, 2_048, 256 * 1024];

/// So many deferred rows get a commit of their own.
const DEFERRED_MAX: usize = 64;

pub(super) struct Submission {
    pub(super) batch: Batch,
    pub(super) promise: Promise,
    /// `None` if nobody waits for it.
    pub(super) completion: Option<Completion>,
    /// Until when it may linger.
    pub(super) due: Option<Instant>,
}

impl Submission {
    /// Whether no row of it has to survive anything.
    fn only_deletes(&self) -> bool {
        self.batch.ops().iter().all(Op::settles)
    }

    fn size(&self) -> [usize; 3] {
        [1, self.batch.len(), self.batch.bytes()]
    }

    pub(super) fn weight(&self) -> u64 {
        weight(&self.batch) - if self.due.is_some() { BATCH_WEIGHT as u64 } else { 0 }
    }
}

#[derive(Default)]
pub(super) struct Queue {
    pub(super) released: VecDeque<Submission>,
    /// The weight of all that was ever released.
    pub(super) weight: u64,
    lingering: Vec<Submission>,
    lingering_size: [usize; 3],
    deferred: Batch,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.released.len() + self.lingering.len()
    }

    /// A submission that may not linger takes all before it along.
    pub(super) fn push(&mut self, submission: Submission) {
        if submission.due.is_none() {
            self.release_deferred();
            self.release_all();
            self.weight += submission.weight();
            return self.released.push_back(submission);
        }
        self.lingering_size = sum(self.lingering_size, submission.size());
        self.lingering.push(submission);
        if self.lingering_size.iter().zip(LINGERING_MAX).any(|(size, max)| *size >= max) {
            self.release_all();
        }
    }

    pub(super) fn defer(&mut self, batch: Batch) {
        self.deferred.extend(batch);
        if self.deferred.len() >= DEFERRED_MAX {
            self.release_deferred();
        }
    }

    pub(super) fn release_deferred(&mut self) {
        if !self.deferred.is_empty() {
            let batch = std::mem::take(&mut self.deferred);
            let submission =
                Submission { batch, promise: Promise::Memory, completion: None, due: None };
            self.weight += submission.weight();
            self.released.push_back(submission);
        }
    }

    pub(super) fn release_all(&mut self) {
        if !self.lingering.is_empty() {
            self.cancel();
            self.release(self.lingering.len());
        }
    }

    /// If all that is due has been delivered, later submissions keep their chance of that too.
    pub(super) fn release_due(&mut self, now: Instant) {
        if self.due().is_some_and(|due| due <= now) {
            self.cancel();
            self.release(self.lingering.iter().take_while(|it| it.only_deletes()).count());
        }
        if self.due().is_some_and(|due| due <= now) {
            self.release(self.lingering.len());
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.lingering.iter().filter_map(|it| it.due).min()
    }

    fn cancel(&mut self) {
        cancel_completed(&mut Vec::from_iter(self.lingering.iter_mut().map(|it| &mut it.batch)));
    }

    fn release(&mut self, count: usize) {
        if self.lingering[..count].iter().any(|it| !it.batch.is_empty()) {
            self.release_deferred();
        }
        for mut submission in self.lingering.drain(..count) {
            if submission.promise == Promise::Synced && submission.only_deletes() {
                submission.promise = Promise::Memory;
            }
            self.weight += submission.weight();
            self.released.push_back(submission);
        }
        self.lingering_size = self.lingering.iter().map(Submission::size).fold([0; 3], sum);
    }

    /// All that is released, within bounds.
    pub(super) fn take_group(&mut self) -> Vec<Submission> {
        let mut bytes = 0;
        let fits = |it: &&Submission| {
            let has_room = bytes < GROUP_BYTES_MAX;
            bytes += it.batch.bytes();
            has_room
        };
        let count = self.released.iter().take(GROUP_SUBMISSIONS_MAX).take_while(fits).count();
        self.released.drain(..count).collect()
    }
}

fn sum(one: [usize; 3], other: [usize; 3]) -> [usize; 3] {
    std::array::from_fn(|at| one[at] + other[at])
}

/// How much a batch is, in bytes of values.
fn weight(batch: &Batch) -> u64 {
    let prefixes = batch.ops().iter().filter(|op| matches!(op, Op::DeletePrefix { .. })).count();
    (BATCH_WEIGHT + batch.bytes() + ROW_WEIGHT * batch.len() + PREFIX_WEIGHT * prefixes) as u64
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use verge_storage::key::QueueKey;

    use super::*;
    use crate::courtesy::instant;
    use crate::writer::BEHIND_WEIGHT;

    const MS: Duration = Duration::from_millis(1);

    /// Puts a row, or deletes it if the number is negative.
    fn submission(row: i64, due: Option<Instant>) -> Submission {
        let (mut batch, key) =
            (Batch::new(), QueueKey { session_no: 1, lane: 1, seq: row.unsigned_abs() });
        if row < 0 {
            batch.delete_queue(key)
        } else {
            batch.put_queue_bytes(key, "row".into())
        }
        Submission { batch, promise: Promise::Synced, completion: None, due }
    }

    /// The rows of each submission in the next group, and whether that is synced.
    fn group(queue: &mut Queue) -> (Vec<usize>, bool) {
        let group = queue.take_group();
        let is_synced = group.iter().any(|it| it.promise == Promise::Synced);
        (group.iter().map(|it| it.batch.len()).collect(), is_synced)
    }

    #[test]
    fn delivered_messages_need_no_sync_and_do_not_take_later_ones_along() {
        let (mut queue, start) = (Queue::default(), instant());
        for (ms, row) in (10..).zip([-9, 1, 2, -1, 3]) {
            queue.push(submission(row, Some(start + MS * ms)));
        }
        let groups = [9, 11, 12].map(|ms| {
            queue.release_due(start + MS * ms);
            group(&mut queue)
        });
        assert_eq!(groups, [(vec![], false), (vec![1, 0], false), (vec![1, 0, 1], true)]);
    }

    #[test]
    fn an_urgent_submission_releases_all_and_cancels_nothing() {
        let mut queue = Queue::default();
        queue.push(submission(1, Some(instant())));
        queue.push(submission(-1, None));
        assert_eq!((group(&mut queue), queue.due()), ((vec![1, 1], true), None));
    }

    #[test]
    fn deferred_rows_keep_their_place_and_wait_for_a_commit_that_writes() {
        let (mut queue, now) = (Queue::default(), instant());
        let rows = |rows: std::ops::Range<i64>| {
            let mut batch = Batch::new();
            rows.for_each(|row| batch.extend(submission(row, None).batch));
            batch
        };
        queue.defer(rows(10..12));
        [1, -1].into_iter().for_each(|row| queue.push(submission(row, Some(now))));
        queue.release_due(now);
        assert_eq!(group(&mut queue), (vec![0, 0], false));
        queue.push(submission(2, None));
        queue.defer(rows(20..23));
        assert_eq!(group(&mut queue), (vec![2, 1], true));
        queue.defer(rows(100..100 + DEFERRED_MAX as i64));
        assert_eq!(group(&mut queue), (vec![3 + DEFERRED_MAX], false));
    }

    #[test]
    fn what_lingers_is_bounded() {
        let mut queue = Queue::default();
        (0..600).for_each(|row| queue.push(submission(row, Some(instant()))));
        assert_eq!((queue.released.len(), queue.len()), (512, 600));
    }

    #[test]
    fn the_ends_of_some_sessions_are_a_backlog_and_as_many_rows_are_not() {
        let (mut sessions, mut rows) = (Batch::new(), Batch::new());
        (0..20).for_each(|no| sessions.delete_session_rows(no));
        (0..sessions.len() as u64).for_each(|no| rows.delete_session(no));
        assert!(weight(&rows) < BEHIND_WEIGHT && BEHIND_WEIGHT < weight(&sessions));
    }
}
