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
    pub(crate) followed: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    Firm,
    Provisional,
    /// Another replica's provisional one. No replica follows it in turn, so it ends with that.
    Followed,
}

/// How many executions have finished, as the failure rate groups them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Results {
    failed: u64,
    timed_out: u64,
    succeeded: u64,
}

/// The start of a job's round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumption {
    pub(crate) round: u32,
    /// What the operator saw.
    results: Results,
}

/// The results of earlier rounds, which do not count again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Baseline {
    pub(crate) round: u32,
    results: Results,
    /// Those that this replica has yet to get, since it was away or restored.
    awaited: Results,
}

impl StopNames {
    pub(crate) fn new(key: &str, round: u32) -> Self {
        let firm = if round == 0 { key.to_owned() } else { format!("{key}#{round}") };
        Self { provisional: format!("{firm}?"), followed: format!("{firm}??"), firm }
    }

    pub(crate) fn of(&self, stop: Stop) -> &String {
        match stop {
            Stop::Firm => &self.firm,
            Stop::Provisional => &self.provisional,
            Stop::Followed => &self.followed,
        }
    }

    /// The strongest that is among some names.
    pub(crate) fn find(&self, has: impl Fn(&String) -> bool) -> Option<Stop> {
        [Stop::Firm, Stop::Provisional, Stop::Followed].into_iter().find(|it| has(self.of(*it)))
    }

    /// The key of the job in a name.
    pub(crate) fn key_in(name: &str) -> &str {
        name.split(['#', '?']).next().unwrap_or(name)
    }
}

impl Results {
    fn of(tally: &Tally) -> Self {
        Self {
            failed: tally[Status::Failed] + tally[Status::Rejected],
            timed_out: tally[Status::TimedOut],
            succeeded: tally[Status::Succeeded],
        }
    }

    fn combine(self, other: Self, by: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            failed: by(self.failed, other.failed),
            timed_out: by(self.timed_out, other.timed_out),
            succeeded: by(self.succeeded, other.succeeded),
        }
    }

    fn without(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }
}

impl Resumption {
    /// The one after this.
    pub(crate) fn next(self, tally: &Tally) -> Self {
        Self { round: self.round.saturating_add(1), results: Results::of(tally) }
    }
}

impl Baseline {
    /// For a node that has these counts when it learns of a resumption. A unit only ever has a part.
    pub(crate) fn new(resumption: Resumption, tally: &Tally, is_replica: bool) -> Self {
        let expected = if is_replica { resumption.results } else { Results::of(tally) };
        let results = expected.combine(Results::of(tally), u64::min);
        Self { round: resumption.round, results, awaited: expected.without(results) }
    }

    /// A retry takes a result out of the counts. It is taken for one of an earlier round while there
    /// are any, so that it hides no failure of this one.
    pub(crate) fn after_retry_of(mut self, status: Status) -> Self {
        let count = match status {
            Status::Failed | Status::Rejected => &mut self.results.failed,
            Status::TimedOut => &mut self.results.timed_out,
            // This node has missed its end.
            Status::Queued | Status::InProgress => &mut self.awaited.failed,
            Status::Canceled | Status::Succeeded => return self,
        };
        *count = count.saturating_sub(1);
        self
    }

    /// Takes in the awaited results that have come, and leaves out those that were overturned.
    pub(crate) fn following(self, tally: &Tally) -> Self {
        let expected = self.results.combine(self.awaited, u64::saturating_add);
        let results = expected.combine(Results::of(tally), u64::min);
        Self { results, awaited: self.awaited.without(results.without(self.results)), ..self }
    }

    /// Failures come sooner than successes, so the rate is of all that have started.
    pub(crate) fn judge(self, spec: &Spec, tally: &Tally) -> Option<Stop> {
        let Results { failed, timed_out, succeeded } =
            Results::of(tally).without(self.following(tally).results);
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
        let before = tally(0, 20, 0, 80);
        let second = Baseline::new(Resumption::default().next(&before), &before, true);
        assert_eq!(second.judge(&spec, &tally(0, 24, 0, 80)), None);
        assert_eq!(second.judge(&spec, &tally(0, 25, 0, 80)), Some(Stop::Firm));
        let retried = second.following(&tally(0, 0, 0, 80));
        assert_eq!(retried.judge(&spec, &tally(15, 5, 0, 80)), Some(Stop::Firm));
    }

    #[test]
    fn results_from_before_a_resumption_do_not_count_when_they_reach_a_replica_after_it() {
        let spec = Spec { stop_percent: Some(20), stop_after: 1, ..Spec::default() };
        let resumption = Resumption::default().next(&tally(0, 20, 0, 0));
        let late = Baseline::new(resumption, &tally(0, 5, 0, 0), true);
        let late = late.following(&tally(0, 12, 0, 0));
        assert_eq!(late.judge(&spec, &tally(0, 20, 0, 0)), None);
        assert_eq!(late.judge(&spec, &tally(0, 21, 0, 0)), Some(Stop::Firm));
        let retried = late.following(&tally(0, 20, 0, 0)).following(&Tally::default());
        let unit = Baseline::new(resumption, &Tally::default(), false);
        for baseline in [retried, unit] {
            assert_eq!(baseline.judge(&spec, &tally(0, 1, 0, 0)), Some(Stop::Firm));
        }
    }
}
