//! Tells a late message from one whose node has a wrong clock, where no link gives a reading of that clock.
//!
//! A *lag* is this node's time minus a message's stamp. Under a clock that is behind, lags are large and
//! steady. After an outage, they are larger than before, and fall from message to message.

use std::collections::HashMap;
use std::time::Duration;

use verge_model::{Millis, NodeKey};

/// An older message is not put on the air.
pub(super) const AGE_MAX: Duration = Duration::from_secs(1);
const AGE_MS_MAX: i64 = AGE_MAX.as_millis() as i64;

/// Lags that differ by no more are steady.
const JITTER_MS: u64 = 250;

/// The usual lag follows two clocks that drift apart by at most one part in so many.
const DRIFT_PART: u32 = 1_000;

/// Beyond so many nodes, all are learnt anew.
const ORIGINS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct Lags(HashMap<NodeKey, Origin>);

#[derive(Debug)]
struct Origin {
    usual: Sample,
    /// The first of the late messages that have had a steady lag since.
    unusual: Option<Sample>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    lag_ms: i64,
    at: Millis,
}

impl Lags {
    /// A node's first message gets the benefit of the doubt.
    pub(super) fn is_late(&mut self, node: NodeKey, lag_ms: i64, at: Millis) -> bool {
        if self.0.len() >= ORIGINS_MAX && !self.0.contains_key(&node) {
            self.0.clear();
        }
        let sample = Sample { lag_ms, at };
        let origin = self.0.entry(node).or_insert(Origin { usual: sample, unusual: None });
        let steady = origin.unusual.filter(|it| it.lag_ms.abs_diff(lag_ms) <= JITTER_MS);
        let usual = origin.usual;
        let lag_ms = if lag_ms <= AGE_MS_MAX {
            0
        } else if (lag_ms - usual.lag_ms).abs() <= AGE_MS_MAX && usual.lag_ms != 0 {
            let drift = (at.since(usual.at) / DRIFT_PART).as_millis() as i64;
            lag_ms.clamp(usual.lag_ms - drift, usual.lag_ms + drift)
        } else if steady.is_some_and(|it| at.since(it.at) >= AGE_MAX) {
            lag_ms
        } else {
            origin.unusual = steady.or(Some(sample));
            return true;
        };
        // An unchanged one keeps its time, so that drift adds up between frequent messages.
        let usual = if lag_ms == usual.lag_ms { usual } else { Sample { lag_ms, at } };
        *origin = Origin { usual, unusual: None };
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lags, of those that arrive at these times, that are not late.
    fn sent(messages: &[(u64, i64)]) -> Vec<i64> {
        let mut lags = Lags::default();
        let is_fresh = |(at, lag): &&(u64, i64)| !lags.is_late(NodeKey(1), *lag, Millis(*at));
        messages.iter().filter(is_fresh).map(|(_, lag)| *lag).collect()
    }

    #[test]
    fn a_backlog_is_late_under_a_right_clock_and_under_one_that_is_behind() {
        for skew in [0, 30_000] {
            let lags = [(0, 20), (9_000, 8_000), (9_001, 4_000), (9_002, 1_500), (9_003, 30)];
            assert_eq!(sent(&lags.map(|(at, lag)| (at, lag + skew))), [20 + skew, 30 + skew]);
        }
    }

    #[test]
    fn a_clock_that_steps_back_is_learnt_in_a_second() {
        let lags = [(0, 20), (100, 5_000), (600, 5_010), (1_100, 5_020), (1_200, 5_030)];
        assert_eq!(sent(&lags), [20, 5_020, 5_030]);
    }

    #[test]
    fn a_first_backlog_does_not_slide_down_to_the_present() {
        assert_eq!(sent(&[(0, 9_000), (1, 8_200), (2, 7_400), (3, 6_600)]), [9_000, 8_200]);
    }
}
