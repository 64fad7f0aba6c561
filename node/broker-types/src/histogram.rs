//! Histograms of durations, in buckets that Prometheus can aggregate.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets in milliseconds: the goals for handovers (2 ms, 50 ms) are among
/// them, and so are the waits that are configured (some seconds, the linger of half a minute).
pub const BOUNDS_MILLIS: [u64; 16] =
    [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 30_000, 60_000, 300_000];

/// Durations by bucket.
#[derive(Debug, Default)]
pub struct Histogram {
    /// The last is for what is longer than every bound.
    buckets: [AtomicU64; BOUNDS_MILLIS.len() + 1],
    sum_micros: AtomicU64,
}

/// A histogram as it was at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistogramView {
    /// How many took at most so many milliseconds, by [`BOUNDS_MILLIS`].
    pub cumulative: [u64; BOUNDS_MILLIS.len()],
    /// How many there were.
    pub count: u64,
    /// What they took together, in microseconds.
    pub sum_micros: u64,
}

impl Histogram {
    /// Takes in one.
    pub fn note(&self, took: Duration) {
        let place = BOUNDS_MILLIS.partition_point(|bound| Duration::from_millis(*bound) < took);
        self.buckets[place].fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// As it is now.
    #[must_use]
    pub fn view(&self) -> HistogramView {
        let mut count = 0;
        let mut cumulative = [0; BOUNDS_MILLIS.len()];
        for (place, bucket) in self.buckets.iter().enumerate() {
            count += bucket.load(Ordering::Relaxed);
            if let Some(bound) = cumulative.get_mut(place) {
                *bound = count;
            }
        }
        HistogramView { cumulative, count, sum_micros: self.sum_micros.load(Ordering::Relaxed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_holds_what_took_at_most_its_bound() {
        let histogram = Histogram::default();
        for millis in [0, 1, 2, 3, 50, 1_000_000] {
            histogram.note(Duration::from_millis(millis));
        }
        let view = histogram.view();
        assert_eq!(view.cumulative[..6], [2, 3, 4, 4, 4, 5]);
        assert_eq!((view.count, view.cumulative[15]), (6, 5));
        assert_eq!(view.sum_micros, 1_000_056_000);
    }
}
