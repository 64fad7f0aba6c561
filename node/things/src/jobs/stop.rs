//! When a job stops, and how its stop is named among nodes. No I/O.
//!
//! A stop is a pause. A *firm* one holds until the operator resumes the job, which begins its next
//! *round*. A stop is *provisional* while it needs timeouts to reach the rate, or reports may be held
//! up: if those lower the rate, the job goes on by itself.

use serde::{Deserialize, Serialize};

use super::execution::{Status, Tally};
use super::spec::Spec;

/// The names of a job's stop in its present round.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StopNames {
    /// In the first round it is the job's key, as in earlier releases.
    pub(crate) firm: String,
    pub(crate) provisional: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    Firm,
    Provisional,
}

/// The results of earlier rounds, which do not count again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Baseline {
    pub(crate) round: u32,
    failed: u64,
    timed_out: u64,
    succeeded: u64,
}

impl StopNames {
    pub(crate) fn new(key: &str, round: u32) -> Self {
        let firm = if round == 0 { key.to_owned() } else { format!("{key}#{round}") };
        Self { provisional: format!("{firm}?"), firm }
    }

    /// The key of the job in a name.
    pub(crate) fn key_in(name: &str) -> &str {
        name.split(['#', '?']).next().unwrap_or(name)
    }
}

impl Baseline {
    pub(crate) fn of(round: u32, tally: &Tally) -> Self {
        Self {
            round,
            failed: tally[Status::Failed] + tally[Status::Rejected],
            timed_out: tally[Status::TimedOut],
            succeeded: tally[Status::Succeeded],
        }
    }

    /// A retry takes a failure out of the counts, and so out of the baseline.
    pub(crate) fn lowered_to(self, tally: &Tally) -> Self {
        let now = Self::of(self.round, tally);
        Self {
            round: self.round,
            failed: self.failed.min(now.failed),
            timed_out: self.timed_out.min(now.timed_out),
            succeeded: self.succeeded.min(now.succeeded),
        }
    }

    /// Failures come sooner than successes, so the rate is of all that have started.
    pub(crate) fn judge(self, spec: &Spec, tally: &Tally) -> Option<Stop> {
        let (now, before) = (Self::of(self.round, tally), self.lowered_to(tally));
        let (failed, timed_out) = (now.failed - before.failed, now.timed_out - before.timed_out);
        let succeeded = now.succeeded - before.succeeded;
        let started = failed + timed_out + succeeded + tally[Status::InProgress];
        let percent = u64::from(spec.stop_percent?);
        let reaches = |failures: u64| {
            failures > 0
                && failures + succeeded >= spec.stop_after.into()
                && failures * 100 >= started * percent
        };
        if reaches(failed) {
            Some(Stop::Firm)
        } else {
            reaches(failed + timed_out).then_some(Stop::Provisional)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(running: u64, failed: u64, timed_out: u64, succeeded: u64) -> Tally {
        let mut tally = Tally::default();
        (tally[Status::InProgress], tally[Status::Failed]) = (running, failed);
        (tally[Status::TimedOut], tally[Status::Succeeded]) = (timed_out, succeeded);
        tally
    }

    #[test]
    fn the_rate_is_of_all_that_started_in_this_round() {
        let spec = Spec { stop_percent: Some(20), stop_after: 5, ..Spec::default() };
        let first = Baseline::default();
        assert_eq!(first.judge(&spec, &tally(95, 5, 0, 0)), None);
        assert_eq!(first.judge(&spec, &tally(0, 4, 0, 0)), None);
        assert_eq!(first.judge(&spec, &tally(80, 20, 0, 0)), Some(Stop::Firm));
        assert_eq!(first.judge(&spec, &tally(80, 10, 10, 0)), Some(Stop::Provisional));
        let second = Baseline::of(1, &tally(0, 20, 0, 80));
        assert_eq!(second.judge(&spec, &tally(0, 24, 0, 80)), None);
        assert_eq!(second.judge(&spec, &tally(0, 25, 0, 80)), Some(Stop::Firm));
        let retried = second.lowered_to(&tally(0, 0, 0, 80));
        assert_eq!(retried.judge(&spec, &tally(15, 5, 0, 80)), Some(Stop::Firm));
    }
}
