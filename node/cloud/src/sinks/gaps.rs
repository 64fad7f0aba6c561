//! Counts what a sink's store has lost, or has got out of order, and raises the alarm for it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use verge_model::NodeId;
use verge_runtime::clock::instant;

/// How long after a loss the alarm stays.
const ALARM_TIME: Duration = Duration::from_secs(3_600);

#[derive(Debug, Clone, Default)]
pub(super) struct Gaps(Arc<Mutex<Counts>>);

/// Since the start.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    /// Acknowledged rows that the store was found to lack.
    pub(super) lost: u64,
    /// Rows that their node no longer had.
    pub(super) missing: u64,
    pub(super) order_given_up: u64,
    /// Replayed dead letters that the store has lost, and does not take again at present.
    refused_replays: u64,
    last_at: Option<Instant>,
}

impl Gaps {
    pub(super) fn note_lost(&self, sink: &str, node: &NodeId, after: u64, acknowledged: u64) {
        let rows = acknowledged - after;
        tracing::error!(sink, %node, after, rows, "a sink's store has gone backwards, and lacks acknowledged rows");
        let mut counts = self.lock();
        (counts.lost, counts.last_at) = (counts.lost.saturating_add(rows), Some(instant()));
    }

    pub(super) fn note_missing(&self, sink: &str, node: &NodeId, upto: u64, rows: u64) {
        tracing::error!(sink, %node, upto, rows, "rows are missing from a sink, and their node no longer has them");
        let mut counts = self.lock();
        (counts.missing, counts.last_at) = (counts.missing.saturating_add(rows), Some(instant()));
    }

    /// `found` of them were still in the lake, and are written again.
    pub(super) fn note_lost_replay(&self, sink: &str, rows: u64, found: u64) {
        let missing = rows.saturating_sub(found);
        tracing::error!(sink, rows, missing, "a sink's store has lost replayed dead letters");
        let mut counts = self.lock();
        counts.missing = counts.missing.saturating_add(missing);
        (counts.lost, counts.last_at) = (counts.lost.saturating_add(rows), Some(instant()));
    }

    pub(super) fn set_refused_replays(&self, rows: u64) {
        self.lock().refused_replays = rows;
    }

    pub(super) fn note_order_given_up(&self, moves: usize) {
        self.lock().order_given_up += moves as u64;
    }

    pub(super) fn counts(&self) -> Counts {
        *self.lock()
    }

    pub(super) fn warning(&self, sink: &str, now: Instant) -> Option<String> {
        let Counts { lost, missing, refused_replays, last_at, .. } = self.counts();
        if refused_replays > 0 {
            return Some(format!(
                "sink {sink} has lost {refused_replays} replayed dead letters, and refuses them"
            ));
        }
        (now.saturating_duration_since(last_at?) < ALARM_TIME).then(|| match lost {
            0 => format!("sink {sink} lacks {missing} rows that their nodes have dropped"),
            _ => format!(
                "sink {sink} has gone backwards by {lost} rows; the nodes no longer had {missing}"
            ),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
