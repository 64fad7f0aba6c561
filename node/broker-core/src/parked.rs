//! Counters of offline sessions evicted from memory and loaded again, for operators.

use std::sync::atomic::{AtomicU64, Ordering};

use verge_broker_types::report::Metric;

/// Something that is counted: name and help of its metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(usize)]
pub enum Counted {
    /// A session left memory.
    Parked,
    /// A session came back into memory.
    Woken,
    /// The disk did not say whether there is a session, or what it is.
    Unread,
    /// A stored row could not be understood and was left out.
    Damaged,
    /// The wall clock leapt forward.
    ClockLeapt,
}

/// Names and helps, in the order of [`Counted`].
const METRICS: [(&str, &str); 5] = [
    ("sessions_parked_total", "Offline sessions that left memory"),
    ("sessions_woken_total", "Offline sessions that were loaded from the store on demand"),
    ("sessions_unread_total", "Times the store could not be read for a session"),
    ("storage_damaged_rows_total", "Stored rows that could not be decoded and were skipped"),
    ("clock_leaps_total", "Forward jumps of the wall clock, which age no session"),
];

/// Counts since this process began, shared by all threads of a node.
#[derive(Debug, Default)]
pub struct ParkedCounts {
    counts: [AtomicU64; METRICS.len()],
    /// Shards that have not counted yet all that earlier incarnations owed.
    counting: AtomicU64,
}

impl ParkedCounts {
    /// It happened so many times more.
    pub fn add(&self, counted: Counted, count: u64) {
        if count > 0 {
            self.counts[counted as usize].fetch_add(count, Ordering::Relaxed);
        }
    }

    /// How often it happened.
    #[must_use]
    pub fn get(&self, counted: Counted) -> u64 {
        self.counts[counted as usize].load(Ordering::Relaxed)
    }

    /// A shard begins to count what earlier incarnations owed to sessions.
    pub(crate) fn begin_count(&self) {
        self.counting.fetch_add(1, Ordering::Relaxed);
    }

    /// It has counted all of it.
    pub(crate) fn end_count(&self) {
        self.counting.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether sessions are owed something by earlier incarnations that is not in the ledger yet.
    #[must_use]
    pub fn is_counting(&self) -> bool {
        self.counting.load(Ordering::Relaxed) > 0
    }

    /// The counts as metrics.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let one = |((name, help), count): ((&'static str, &'static str), &AtomicU64)| Metric {
            name,
            help,
            labels: Vec::new(),
            value: count.load(Ordering::Relaxed),
        };
        METRICS.into_iter().zip(&self.counts).map(one).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_counted_under_its_name() {
        let counts = ParkedCounts::default();
        counts.add(Counted::Damaged, 3);
        counts.add(Counted::Woken, 0);
        let shown: Vec<_> =
            counts.metrics().into_iter().filter(|metric| metric.value > 0).collect();
        assert_eq!((shown.len(), shown[0].name), (1, "storage_damaged_rows_total"));
        assert_eq!(counts.get(Counted::Damaged), 3);
    }
}
