//! Lists and counts for the operator.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use verge_model::NodeKey;
use verge_storage::key::KeyRange;
use verge_storage::{Family, Store, StoreError};

use crate::jobs::execution::{Execution, Tally};
use crate::shadow::{Shadow, delta};
use crate::table::{Document, Head, Key, Row, SHADOWS, decode};
use crate::{Amendment, Answer, Job, Request, Status};

/// A list reads about this many rows, and then returns what it has found.
const SCANNED_MAX: usize = 100_000;

/// It also ends at so many bytes of executions, so that another node can pass it on.
const LISTED_BYTES_MAX: usize = 400 * 1024;

/// The state of a node.
#[derive(Debug, Clone, Default)]
pub struct Overview {
    /// Whether it keeps all documents.
    pub is_replica: bool,
    /// Whether it has got them.
    pub is_complete: bool,
    /// It has only just started or linked.
    pub is_settling: bool,
    /// The linked replicas that it uses, the nearest first.
    pub replicas: Vec<NodeKey>,
    pub shadows: u64,
    /// Those, the deleted ones and the executions.
    pub documents: u64,
    /// Things with a client or a request.
    pub watched: usize,
    /// Changes that no other replica has confirmed.
    pub unsent: u64,
    /// Since the start.
    pub counts: Counts,
    /// By id.
    pub jobs: Vec<JobState>,
}

/// What has happened since the start.
#[derive(Debug, Clone, Default)]
pub struct Counts {
    /// By `shadow` or `jobs`, and HTTP status.
    pub requests: BTreeMap<(&'static str, u16), u64>,
    /// Shadow versions that came of concurrent updates.
    pub merges: u64,
}

/// A job, and the executions that a node has of it.
#[derive(Debug, Clone)]
pub struct JobState {
    pub job: Arc<Job>,
    /// It has failed too often, and waits to be resumed.
    pub is_stopped: bool,
    tally: Tally,
}

/// The answer to [`Operation::Summary`](crate::Operation::Summary).
#[derive(Debug, Serialize, Deserialize)]
pub struct Summary {
    /// By name.
    pub shadows: Vec<ShadowRow>,
    /// By job.
    pub executions: Vec<ExecutionRow>,
}

/// A shadow in a list.
#[derive(Debug, Serialize, Deserialize)]
pub struct ShadowRow {
    /// With its mountpoint.
    pub thing: String,
    /// Empty for the classic shadow.
    pub name: String,
    pub version: u32,
    /// In seconds since 1970.
    pub updated_at: u64,
    /// Whether any desired field is not reported.
    pub has_delta: bool,
}

/// An execution in a list.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExecutionRow {
    /// The job's id.
    pub job: String,
    /// With its mountpoint.
    pub thing: String,
    pub status: Status,
    /// From 1; each retry raises it.
    #[serde(default)]
    pub attempt: u32,
    /// What the thing has reported with that.
    pub details: BTreeMap<String, String>,
    /// In seconds since 1970.
    pub started_at: Option<u64>,
    /// Likewise.
    pub updated_at: u64,
}

/// Rows, and the `after` of the next ones.
pub type Listed<T> = Result<(Vec<T>, Option<String>), StoreError>;

impl Counts {
    pub(crate) fn note(&mut self, request: &Request, answer: &Answer) {
        let service = if request.operation.is_of_jobs() { "jobs" } else { "shadow" };
        *self.requests.entry((service, answer.status)).or_default() += 1;
    }
}

impl JobState {
    pub(crate) fn of(job: &Arc<Job>, head: &Head) -> Self {
        let (stored, mut tally) =
            (head.tallies.get(&job.key).copied().unwrap_or_default(), Tally::default());
        Status::ALL.into_iter().for_each(|it| tally[effective(it, job)] += stored[it]);
        Self { job: Arc::clone(job), is_stopped: head.is_stopped(job), tally }
    }

    /// How many executions have a status.
    #[must_use]
    pub fn count(&self, status: Status) -> u64 {
        self.tally[status]
    }

    /// The amendment that lifts its stop, after which these results no longer count.
    #[must_use]
    pub fn resumption(&self) -> Amendment {
        Amendment::Resume(self.job.spec.resumption.next(&self.tally))
    }

    /// The selected things of its list that it was not offered to; `None` for a role.
    #[must_use]
    pub fn waiting(&self) -> Option<u64> {
        Some(
            (self.job.selected()? as u64)
                .saturating_sub(Status::ALL.map(|it| self.tally[it]).iter().sum()),
        )
    }

    /// `IN_PROGRESS`, `COMPLETED`, `CANCELED` or `STOPPED`.
    #[must_use]
    pub fn status(&self) -> &'static str {
        let is_done = self.tally[Status::Queued] + self.tally[Status::InProgress] == 0;
        match self.job.spec.percent == 100 && self.waiting() == Some(0) && is_done {
            _ if self.job.spec.is_canceled => "CANCELED",
            _ if self.is_stopped => "STOPPED",
            true => "COMPLETED",
            false => "IN_PROGRESS",
        }
    }

    /// Its executions by thing, or those with one status.
    ///
    /// # Errors
    /// The store's.
    pub fn executions(
        &self,
        store: &dyn Store,
        status: Option<Status>,
        (after, limit): (&str, usize),
    ) -> Listed<ExecutionRow> {
        let job = &*self.job;
        let after = Key::Execution { job: job.key.clone(), thing: after.into() };
        list(store, Key::executions_of(&job.key).after(&after.bytes()), limit, |key, document| {
            let row = ExecutionRow::of(job, key.thing().into(), document.into_execution()?);
            status.is_none_or(|it| it == row.status).then_some(row)
        })
    }
}

impl ShadowRow {
    pub(crate) fn of(thing: String, name: String, shadow: &Shadow) -> Option<Self> {
        let (updated_at, has_delta) =
            (shadow.updated_at().0 / 1_000, delta(&shadow.document()).is_some());
        shadow.exists().then_some(Self {
            thing,
            name,
            version: shadow.version,
            updated_at,
            has_delta,
        })
    }
}

impl ExecutionRow {
    pub(crate) fn of(job: &Job, thing: String, execution: Execution) -> Self {
        let attempt = execution.attempt();
        let Execution { status, details, started_at, updated_at, .. } = execution;
        Self {
            job: job.id().into(),
            attempt,
            thing,
            status: effective(status, job),
            details,
            started_at,
            updated_at,
        }
    }
}

/// The shadows of the things with a prefix.
///
/// # Errors
/// The store's.
pub fn shadows(
    store: &dyn Store,
    prefix: &str,
    (after, limit): (&str, usize),
) -> Listed<ShadowRow> {
    let [first, after] =
        [prefix, &after.replace('#', "\0")].map(|it| [SHADOWS, it.as_bytes()].concat());
    list(store, KeyRange::prefix(&first).after(&after.max(first)), limit, |key, document| {
        let Key::Shadow { thing, name } = key else { return None };
        ShadowRow::of(thing, name, &document.into_shadow()?)
    })
}

/// The execution of an absent thing is cancelled only when that returns.
pub(crate) fn effective(status: Status, job: &Job) -> Status {
    let is_over = status == Status::Queued && job.spec.is_canceled
        || status.is_pending() && job.spec.is_forced;
    if is_over { Status::Canceled } else { status }
}

fn list<T>(
    store: &dyn Store,
    range: KeyRange,
    limit: usize,
    row: impl Fn(Key, Document) -> Option<T>,
) -> Listed<T> {
    let (mut rows, mut rest, mut last, mut scanned) = (Vec::new(), Some(range), None, 0);
    let mut listed_bytes = 0;
    while let Some(range) = rest.filter(|it| !it.is_empty()) {
        let page = store.scan(Family::Meta, &range, 1_024)?;
        page.damaged.map_or(Ok(()), Err)?;
        for (bytes, value) in page.rows {
            if rows.len() == limit || scanned == SCANNED_MAX || listed_bytes >= LISTED_BYTES_MAX {
                return Ok((rows, last));
            }
            let Some(key) = Key::parse(&bytes) else { continue };
            last = Some(match &key {
                Key::Shadow { thing, name } => format!("{thing}#{name}"),
                Key::Execution { thing, .. } => thing.clone(),
            });
            let is_execution = matches!(key, Key::Execution { .. });
            let found = row(key, decode::<Row>(&bytes, &value)?.document);
            listed_bytes += if found.is_some() && is_execution { value.len() } else { 0 };
            rows.extend(found);
            scanned += 1;
        }
        rest = page.rest;
    }
    Ok((rows, None))
}
