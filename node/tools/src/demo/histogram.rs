//! A histogram of durations, with less than 1 % error.

use std::time::Duration;

/// Counts of durations.
#[derive(Debug, Clone)]
pub struct Histogram {
    /// In microseconds, up to more than an hour.
    counts: hdrhistogram::Histogram<u64>,
    longest: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        let counts =
            hdrhistogram::Histogram::new_with_max(1 << 32, 2).expect("the bounds are valid");
        Self { counts, longest: Duration::ZERO }
    }
}

impl Histogram {
    /// Counts a duration.
    pub fn record(&mut self, duration: Duration) {
        self.counts.saturating_record(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
        self.longest = self.longest.max(duration);
    }

    /// How many were counted.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.counts.len()
    }

    /// Whether none was.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// The duration that this fraction of all do not exceed, rounded up to its bucket's end but not
    /// beyond the longest; none if nothing was counted.
    #[must_use]
    pub(crate) fn quantile(&self, fraction: f64) -> Option<Duration> {
        Some(Duration::from_micros(self.counts.value_at_quantile(fraction)).min(self.longest()?))
    }

    #[must_use]
    pub fn longest(&self) -> Option<Duration> {
        (!self.is_empty()).then_some(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_of_a_thousand_even_steps_are_a_sixteenth_off_at_most() {
        let mut histogram = Histogram::default();
        for ms in 1..=1_000 {
            histogram.record(Duration::from_millis(ms));
        }
        for (fraction, exact) in [(0.5, 500.0), (0.99, 990.0), (0.001, 1.0)] {
            let found = histogram.quantile(fraction).unwrap().as_secs_f64() * 1_000.0;
            assert!((exact..=exact * (1.0 + 1.0 / 16.0) + 0.01).contains(&found), "{found}");
        }
        assert_eq!(histogram.quantile(1.0), Some(Duration::from_secs(1)));
        assert_eq!(histogram.longest(), Some(Duration::from_secs(1)));
    }

    #[test]
    fn nothing_zero_and_for_ever_are_counted_too() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile(0.5), None);
        histogram.record(Duration::ZERO);
        assert_eq!(histogram.quantile(0.5), Some(Duration::ZERO));
        histogram.record(Duration::from_secs(1 << 40));
        assert_eq!(histogram.len(), 2);
        assert!(histogram.quantile(1.0).is_some());
    }
}
