//! How well this process can do the work of a lease.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// How long a holder fails before it gives way.
const FAILING_MIN: Duration = Duration::from_secs(10);

/// A probe does not show all that fails a write. So a former holder stays failing, and then doubtful, for these times.
const FAILED_FOR: Duration = Duration::from_secs(60);
const DOUBTFUL_FOR: Duration = Duration::from_secs(3_600);

/// Better is less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Fitness {
    Fit,
    Doubtful,
    Failing,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    failing_since: Option<Instant>,
    /// When it last failed as the holder, unless it has succeeded as one since.
    failed_at: Option<Instant>,
}

impl Health {
    pub(super) fn note(&mut self, works: bool, is_holder: bool, now: Instant) {
        self.failing_since = (!works).then(|| self.failing_since.unwrap_or(now));
        if is_holder {
            self.failed_at = (!works).then_some(now);
        }
    }

    pub(super) fn fitness(&self, is_holder: bool, now: Instant) -> Fitness {
        let age = |at: Option<Instant>| at.map(|at| now.saturating_duration_since(at));
        match (age(self.failing_since), age(self.failed_at)) {
            (Some(failing), _) if failing >= FAILING_MIN || !is_holder => Fitness::Failing,
            (_, Some(since)) if !is_holder && since < FAILED_FOR => Fitness::Failing,
            (_, Some(since)) if !is_holder && since < DOUBTFUL_FOR => Fitness::Doubtful,
            (_, _) => Fitness::Fit,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_that_keeps_failing_is_not_trusted_for_its_probe() {
        let (mut health, start) = (Health::default(), verge_runtime::clock::instant());
        let at = |secs| start + Duration::from_secs(secs);
        [0, 8].into_iter().for_each(|secs| health.note(false, true, at(secs)));
        assert_eq!(
            [9, 10].map(|secs| health.fitness(true, at(secs))),
            [Fitness::Fit, Fitness::Failing]
        );
        health.note(true, false, at(15));
        let later = [16, 70, 4_000].map(|secs| health.fitness(false, at(secs)));
        assert_eq!(later, [Fitness::Failing, Fitness::Doubtful, Fitness::Fit]);
    }
}
