//! A latency histogram for millions of samples, with less than 1 % error.

/// Counts of nanoseconds, up to 18 minutes.
#[derive(Debug, Clone)]
pub(super) struct Histogram(hdrhistogram::Histogram<u64>);

impl Default for Histogram {
    fn default() -> Self {
        Self(hdrhistogram::Histogram::new_with_max(1 << 40, 2).expect("the bounds are valid"))
    }
}

impl Histogram {
    /// Counts one.
    pub(super) fn record(&mut self, nanos: u64) {
        self.0.saturating_record(nanos);
    }

    /// What this fraction of all do not exceed, in milliseconds, to the end of its bucket; none if
    /// nothing was counted.
    pub(super) fn quantile_ms(&self, fraction: f64) -> Option<f64> {
        (!self.0.is_empty()).then(|| self.0.value_at_quantile(fraction) as f64 / 1e6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_a_sixty_fourth_off_at_most() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile_ms(0.5), None);
        for micros in 1..=10_000 {
            histogram.record(micros * 1_000);
        }
        for (fraction, exact) in [(0.5, 5.0), (0.99, 9.9), (0.0001, 0.001)] {
            let found = histogram.quantile_ms(fraction).unwrap();
            assert!((exact..=exact * 1.017).contains(&found), "{found} for {exact}");
        }
        histogram.record(u64::MAX);
        assert!(histogram.quantile_ms(1.0) > Some(1e6));
    }
}
