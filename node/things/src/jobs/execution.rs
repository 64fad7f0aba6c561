//! One thing's execution of one job, and how two copies of it merge.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The longest timeout: a week.
pub(crate) const MINUTES_MAX: u32 = 10_080;

/// Each attempt has so many values of [`Execution::version`], so a retry is a later version.
const ATTEMPT_VERSIONS: u32 = 1_000_000;

/// The status of an execution.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Status {
    /// Offered.
    #[default]
    Queued,
    /// Started by its thing.
    InProgress,
    /// It or its job was cancelled.
    Canceled,
    /// Its thing did not report in time.
    TimedOut,
    /// Reported by its thing, as are the following.
    Rejected,
    /// It did not work.
    Failed,
    /// It worked.
    Succeeded,
}

/// How many executions have each status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally([u64; Status::ALL.len()]);

/// Times are in seconds since 1970, by the replicas' clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Execution {
    pub(crate) version: u32,
    pub(crate) updated_at: u64,
    pub(crate) status: Status,
    pub(crate) queued_at: u64,
    pub(crate) started_at: Option<u64>,
    pub(crate) details: BTreeMap<String, String>,
    /// The job's timer and the step timer: the attempt or version that set each, and its minutes.
    pub(crate) timers: [Option<(u32, u32)>; 2],
    /// A result that came when it had ended here. It counts if it proves to have been running elsewhere.
    pub(crate) refused: Option<Status>,
}

impl Status {
    /// Every status.
    pub const ALL: [Self; 7] = [
        Self::Queued,
        Self::InProgress,
        Self::Canceled,
        Self::TimedOut,
        Self::Rejected,
        Self::Failed,
        Self::Succeeded,
    ];

    /// In lower case, as in topics and metrics.
    #[must_use]
    pub fn label(self) -> &'static str {
        ["queued", "in_progress", "canceled", "timed_out", "rejected", "failed", "succeeded"]
            [self as usize]
    }

    pub(crate) fn is_pending(self) -> bool {
        self <= Self::InProgress
    }
}

impl Execution {
    /// The copy that has come further wins: what a thing has done beats a concurrent cancellation.
    pub(crate) fn merge(&self, other: &Self) -> Self {
        let progress = |it: &Self| {
            // A timeout ends only the version that it saw.
            let is_timeout = it.status == Status::TimedOut;
            (
                // A retry is needless once an earlier attempt proves to have worked.
                it.status == Status::Succeeded,
                it.attempt(),
                it.started_at.is_some(),
                if is_timeout { Status::InProgress } else { it.status },
                it.version,
                !is_timeout,
            )
        };
        let further = (progress(self), self).max((progress(other), other)).1;
        let of_attempt = [self, other].into_iter().filter(|it| it.attempt() == further.attempt());
        let refused = of_attempt.filter_map(|it| it.refused).max();
        let mut both = Self { refused, ..further.clone() };
        // A node with an old copy takes a result for the attempt that it knows, also after the next has started.
        let is_misplaced = |it: &&Self| {
            it.attempt() < both.attempt()
                && it.status > Status::TimedOut
                && Some(it.updated_at) > both.started_at
        };
        let result =
            both.refused.or([self, other].into_iter().find(is_misplaced).map(|it| it.status));
        if let Some(result) = result.filter(|_| both.status == Status::InProgress) {
            both.advance(result, both.updated_at);
        }
        both
    }

    pub(crate) fn advance(&mut self, status: Status, secs: u64) {
        let step = u32::from(self.version_number() < ATTEMPT_VERSIONS - 1);
        (self.status, self.updated_at, self.version) =
            (status, secs, self.version.saturating_add(step));
        if !status.is_pending() {
            self.timers = [None; 2];
        }
    }

    /// A queued execution, for the attempt after so many others.
    pub(crate) fn queued(attempts: u32, secs: u64) -> Self {
        let version = attempts.saturating_mul(ATTEMPT_VERSIONS).saturating_add(1);
        Self { version, queued_at: secs, updated_at: secs, ..Self::default() }
    }

    /// AWS's `executionNumber`, from 1.
    pub(crate) fn attempt(&self) -> u32 {
        self.version / ATTEMPT_VERSIONS + 1
    }

    /// AWS's `versionNumber`, from 1 in each attempt.
    pub(crate) fn version_number(&self) -> u32 {
        self.version % ATTEMPT_VERSIONS
    }

    pub(crate) fn summary(&self, id: &str) -> Value {
        let mut summary = json!({
            "jobId": id, "queuedAt": self.queued_at, "lastUpdatedAt": self.updated_at,
            "versionNumber": self.version_number(), "executionNumber": self.attempt(),
        });
        self.started_at.into_iter().for_each(|it| summary["startedAt"] = it.into());
        summary
    }

    /// Adds `status` and `statusDetails`.
    pub(crate) fn with_status(&self, mut fields: Value) -> Value {
        fields["status"] = json!(self.status);
        if !self.details.is_empty() {
            fields["statusDetails"] = json!(self.details);
        }
        fields
    }

    pub(crate) fn state(&self) -> Value {
        self.with_status(json!({"versionNumber": self.version_number()}))
    }
}

impl Index<Status> for Tally {
    type Output = u64;

    fn index(&self, status: Status) -> &u64 {
        &self.0[status as usize]
    }
}

impl IndexMut<Status> for Tally {
    fn index_mut(&mut self, status: Status) -> &mut u64 {
        &mut self.0[status as usize]
    }
}
