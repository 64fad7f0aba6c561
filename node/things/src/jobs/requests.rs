//! The executions of one thing: offers jobs, answers requests, and notifies it of changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize as _;
use serde_json::{Map, Value, json};
use verge_storage::StoreError;

use super::Jobs;
use super::execution::{Execution, MINUTES_MAX, Status};
use super::spec::Job;
use crate::request::Rejection::{self, Invalid};
use crate::table::{Document, Key, Table};
use crate::topic::{NEXT, of_event, of_thing, split};

/// Summaries in one `notify`.
const NOTIFIED_MAX: usize = 10;
const DETAILS_BYTES_MAX: usize = 8 * 1024;

type Fields = Map<String, Value>;

/// Changes take effect with [`Executions::save`].
pub(crate) struct Executions<'a> {
    thing: &'a str,
    secs: u64,
    /// By job id.
    all: BTreeMap<String, Entry>,
    /// The pending ids that the thing knows of.
    told: Vec<String>,
    /// Without them, the node cannot tell the thing which queued executions are for it.
    knows_roles: bool,
}

struct Entry {
    job: Arc<Job>,
    execution: Execution,
    is_changed: bool,
    /// While the execution is queued, its thing is not told of it and cannot start it.
    is_paused: bool,
}

impl<'a> Executions<'a> {
    pub(crate) fn load(thing: &'a str, jobs: &Jobs, table: &Table) -> Result<Self, StoreError> {
        let (secs, all, told) = (table.common_time().0 / 1_000, BTreeMap::new(), Vec::new());
        let mut this = Self { thing, secs, all, told, knows_roles: false };
        for job in jobs.current() {
            if let Some(execution) =
                table.row(&this.key(job))?.and_then(|it| it.document.into_execution())
            {
                let (job, is_paused) = (Arc::clone(job), table.head.is_stopped(job));
                let entry = Entry { job, execution, is_changed: false, is_paused };
                this.all.insert(entry.job.id().into(), entry);
            }
        }
        this.told = this.pending_ids();
        Ok(this)
    }

    /// The thing's client is here, with these roles.
    pub(crate) fn with_roles(mut self, roles: Option<&[String]>) -> Self {
        roles.into_iter().for_each(|it| self.require_roles(it));
        Self { knows_roles: roles.is_some(), ..self }
    }

    /// Withholds the queued executions of jobs for a role that the thing no longer has.
    pub(crate) fn require_roles(&mut self, roles: &[String]) {
        for entry in self.all.values_mut() {
            entry.is_paused |= entry.job.spec.role.as_ref().is_some_and(|it| !roles.contains(it));
        }
        self.told = self.pending_ids();
    }

    /// The keys of the jobs whose executions are withheld.
    pub(crate) fn withheld(&self) -> Vec<String> {
        self.all.values().filter(|it| it.is_withheld()).map(|it| it.job.key.clone()).collect()
    }

    /// Whether it has a pending execution, or one that the operator may have cancelled unknown to it.
    pub(crate) fn are_worth_telling(&self) -> bool {
        let is_spared =
            |it: &Entry| it.execution.status == Status::Canceled && !it.job.spec.is_canceled;
        !self.pending().is_empty() || self.all.values().any(is_spared)
    }

    /// Queues the jobs that are new to the thing, and cancels what belongs to a cancelled one.
    pub(crate) fn review(&mut self, jobs: &Jobs, table: &Table, is_offered: impl Fn(&Job) -> bool) {
        for job in jobs.current() {
            let (has_ended, is_stopped) = (job.spec.is_canceled, table.head.is_stopped(job));
            match self.all.get(job.id()).map(|it| it.execution.status) {
                None if !has_ended && !is_stopped && is_offered(job) => self.offer(job, false),
                Some(Status::Queued) if has_ended => self.end(&job.key, Status::Canceled),
                Some(Status::InProgress) if job.spec.is_forced => {
                    self.end(&job.key, Status::Canceled)
                }
                Some(_) | None => {}
            }
        }
    }

    /// Creates an execution, unless there is one.
    pub(crate) fn offer(&mut self, job: &Arc<Job>, is_paused: bool) {
        let status = if job.spec.is_canceled { Status::Canceled } else { Status::Queued };
        let execution = Execution { status, ..Execution::queued(0, self.secs) };
        let entry = Entry { job: Arc::clone(job), execution, is_changed: true, is_paused };
        self.all.entry(job.id().into()).or_insert(entry);
    }

    /// The operator takes the thing out of a job, also before that has reached it.
    pub(crate) fn cancel(&mut self, job: &Arc<Job>, is_forced: bool) -> Result<Value, Rejection> {
        self.offer(job, true);
        let entry = self.all.get_mut(job.id()).ok_or(Rejection::NoExecution)?;
        match entry.execution.status {
            Status::Canceled if !is_forced || entry.execution.started_at.is_some() => {}
            Status::InProgress if !is_forced => return Err(Rejection::Running),
            Status::Queued | Status::InProgress | Status::Canceled => {
                // It may have started at a node that is cut off, and force ends it there too.
                if is_forced {
                    entry.execution.started_at.get_or_insert(self.secs);
                }
                entry.execution.advance(Status::Canceled, self.secs);
                entry.is_changed = true;
            }
            Status::TimedOut | Status::Rejected | Status::Failed | Status::Succeeded => {
                return Err(Rejection::Transition(Some(entry.execution.state())));
            }
        }
        Ok(entry.execution.state())
    }

    /// The operator queues an execution again that has ended without success.
    pub(crate) fn retry(&mut self, id: &str) -> Result<Value, Rejection> {
        let entry = self.all.get_mut(id).ok_or(Rejection::NoExecution)?;
        let status = entry.execution.status;
        if status.is_pending() || status == Status::Succeeded || entry.job.spec.is_canceled {
            return Err(Rejection::Transition(Some(entry.execution.state())));
        }
        // Whatever the clocks say, the result that it replaces is not later.
        let secs = self.secs.max(entry.execution.updated_at);
        entry.execution = Execution::queued(entry.execution.attempt(), secs);
        entry.is_changed = true;
        Ok(entry.execution.state())
    }

    pub(crate) fn end(&mut self, key: &str, status: Status) {
        if let Some(entry) = self.all.values_mut().find(|it| it.job.key == key) {
            entry.execution.advance(status, self.secs);
            entry.is_changed = true;
        }
    }

    /// Takes what the thing knows from before a merge, so that it is notified of the difference.
    pub(crate) fn since(self, before: Self) -> Self {
        Self { told: before.told, ..self }
    }

    pub(crate) fn notify_again(&mut self) {
        self.told = vec![String::new()];
    }

    /// The thing knows of a pending execution whose job was deleted.
    pub(crate) fn note_removed(&mut self, key: &str, removed: &Execution) {
        let is_first = self.pending().first().is_none_or(|it| order(removed, key) < it.order());
        self.told.insert(usize::from(!is_first).min(self.told.len()), key.into());
    }

    /// Stores the changes, and returns the topics and bodies of their messages.
    pub(crate) fn save(self, table: &mut Table) -> Result<Vec<(String, Value)>, StoreError> {
        let mut news = Vec::new();
        for Entry { job, execution, .. } in self.all.values().filter(|it| it.is_changed) {
            table.change(&self.key(job), Document::Execution(execution.clone()))?;
            news.extend(event(&job.key, self.thing, execution));
        }
        let needs_role =
            |it: &Entry| it.job.spec.role.is_some() && it.execution.status == Status::Queued;
        if !self.knows_roles && self.all.values().any(needs_role) {
            // The node that has its client tells it, now or when it connects.
            return Ok(news);
        }
        let ids = self.pending_ids();
        if ids.len() != self.told.len() || ids.iter().any(|it| !self.told.contains(it)) {
            let lists = ["IN_PROGRESS", "QUEUED"].into_iter().zip(self.summaries(NOTIFIED_MAX));
            let jobs = Value::from_iter(lists.filter(|it| !it.1.is_empty()));
            news.push((of_thing(self.thing, "jobs/notify"), json!({"jobs": jobs})));
        }
        if ids.first() != self.told.first() {
            news.push((
                of_thing(self.thing, "jobs/notify-next"),
                self.shown(self.pending().first().copied(), true),
            ));
        }
        Ok(news)
    }

    pub(crate) fn list(&self) -> Value {
        let [running, queued] = self.summaries(usize::MAX);
        json!({"inProgressJobs": running, "queuedJobs": queued})
    }

    pub(crate) fn start_next(
        &mut self,
        fields: &Fields,
        held: &[String],
    ) -> Result<Value, Rejection> {
        let Some(id) = self.pending_ids().into_iter().next() else { return Ok(json!({})) };
        if let Some(entry) =
            self.all.get_mut(&id).filter(|it| it.execution.status == Status::Queued)
        {
            if held.contains(&entry.job.key) {
                return Err(Rejection::Held);
            }
            entry.report(Status::InProgress, fields, self.secs)?;
        }
        Ok(self.shown(self.all.get(&id), true))
    }

    pub(crate) fn describe(&self, id: &str, fields: &Fields) -> Result<Value, Rejection> {
        let has_document = flag(fields, "includeJobDocument")?.unwrap_or(true);
        let entry = if id == NEXT { self.pending().first().copied() } else { self.all.get(id) };
        check_number(fields, entry)?;
        match entry {
            _ if id == NEXT => Ok(self.shown(entry, has_document)),
            Some(entry) if entry.is_withheld() => Err(Rejection::Paused),
            Some(entry) if entry.execution.status.is_pending() => {
                Ok(self.shown(Some(entry), has_document))
            }
            Some(_) => Err(Rejection::Terminal),
            None => Err(Rejection::NoExecution),
        }
    }

    pub(crate) fn report(&mut self, id: &str, fields: &Fields) -> Result<Value, Rejection> {
        let given = fields
            .get("status")
            .filter(|it| it.is_string())
            .ok_or(Invalid("Missing required field: status"))?;
        let status = match Status::deserialize(given) {
            Ok(
                it @ (Status::InProgress | Status::Rejected | Status::Failed | Status::Succeeded),
            ) => it,
            Err(_) if given != "REMOVED" => return Err(Invalid("Invalid status")),
            Ok(_) | Err(_) => return Err(Rejection::Transition(None)),
        };
        let wanted =
            (flag(fields, "includeJobExecutionState")?, flag(fields, "includeJobDocument")?);
        check_number(fields, self.all.get(id))?;
        let entry = self.all.get_mut(id).ok_or(Rejection::NoExecution)?;
        // A result is taken, since the thing may have started it where that was not known.
        if entry.is_withheld() && status.is_pending() {
            return Err(Rejection::Paused);
        }
        if !entry.execution.status.is_pending() {
            let Execution { status: ended, refused, .. } = &mut entry.execution;
            if matches!(ended, Status::Canceled | Status::TimedOut)
                && !status.is_pending()
                && refused.is_none()
            {
                (*refused, entry.is_changed) = (Some(status), true);
            }
            return Err(Rejection::Transition(Some(entry.execution.state())));
        }
        if number(fields, "expectedVersion")?
            .is_some_and(|it| it != i64::from(entry.execution.version_number()))
        {
            return Err(Rejection::Version(Some(entry.execution.state())));
        }
        entry.report(status, fields, self.secs)?;
        let state = (wanted.0 == Some(true)).then(|| ("executionState", entry.execution.state()));
        let document =
            (wanted.1 == Some(true)).then(|| ("jobDocument", json!(entry.job.spec.document)));
        Ok(state.into_iter().chain(document).collect())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Job, &Execution)> {
        self.all.values().map(|it| (&*it.job, &it.execution))
    }

    fn key(&self, job: &Job) -> Key {
        Key::Execution { job: job.key.clone(), thing: self.thing.into() }
    }

    fn pending(&self) -> Vec<&Entry> {
        let is_pending = |it: &&Entry| it.execution.status.is_pending() && !it.is_withheld();
        let mut pending = Vec::from_iter(self.all.values().filter(is_pending));
        pending.sort_by_key(|it| it.order());
        pending
    }

    fn pending_ids(&self) -> Vec<String> {
        self.pending().iter().map(|it| it.job.id().into()).collect()
    }

    /// Those in progress, and the queued ones.
    fn summaries(&self, max: usize) -> [Vec<Value>; 2] {
        [Status::InProgress, Status::Queued].map(|status| {
            let listed =
                self.pending().into_iter().take(max).filter(|it| it.execution.status == status);
            listed.map(|it| it.execution.summary(it.job.id())).collect()
        })
    }

    fn shown(&self, entry: Option<&Entry>, has_document: bool) -> Value {
        let Some(Entry { job, execution, .. }) = entry else { return json!({}) };
        let mut shown = execution.with_status(execution.summary(job.id()));
        shown["thingName"] = split(self.thing).1.into();
        if has_document {
            shown["jobDocument"] = json!(job.spec.document);
        }
        json!({"execution": shown})
    }
}

impl Entry {
    fn is_withheld(&self) -> bool {
        self.is_paused && self.execution.status == Status::Queued
    }

    fn order(&self) -> (bool, Option<&str>) {
        order(&self.execution, &self.job.key)
    }

    fn report(&mut self, status: Status, fields: &Fields, secs: u64) -> Result<(), Rejection> {
        let mut next = self.execution.clone();
        if let Some(details) = fields.get("statusDetails") {
            next.details = <_>::deserialize(details)
                .map_err(|_| Invalid("statusDetails must be a map of strings"))?;
            if details.to_string().len() > DETAILS_BYTES_MAX {
                return Err(Rejection::TooLarge);
            }
        }
        match number(fields, "stepTimeoutInMinutes")?.map(|it| (it, u32::try_from(it))) {
            None => {}
            Some((-1, _)) => next.timers[1] = None,
            Some((_, Ok(minutes @ 1..=MINUTES_MAX))) => {
                next.timers[1] = Some((next.version, minutes))
            }
            Some(_) => return Err(Invalid("stepTimeoutInMinutes must be between 1 and 10080")),
        }
        next.timers[0] = self.job.spec.timeout_minutes.map(|it| (next.attempt() - 1, it));
        next.started_at.get_or_insert(secs);
        next.advance(status, secs);
        (self.execution, self.is_changed) = (next, true);
        Ok(())
    }
}

/// The topic and body of the event for a finished execution.
pub(crate) fn event(key: &str, thing: &str, execution: &Execution) -> Option<(String, Value)> {
    let (id, operation) =
        (super::id_of(key), Some(execution.status).filter(|it| !it.is_pending())?.label());
    let mut event_id = format!("{key}/{thing}/{operation}");
    event_id.extend((execution.attempt() > 1).then(|| format!("/{}", execution.attempt())));
    let event = json!({
        "eventType": "JOB_EXECUTION", "eventId": event_id,
        "operation": operation, "jobId": id, "thingName": split(thing).1,
    });
    Some((of_event(thing, id, operation), execution.with_status(event)))
}

/// Running jobs come first, then those that were created first. Generations have a fixed width.
fn order<'a>(execution: &Execution, key: &'a str) -> (bool, Option<&'a str>) {
    (execution.status == Status::Queued, key.rsplit('/').next())
}

/// Only the last attempt is kept.
fn check_number(fields: &Fields, entry: Option<&Entry>) -> Result<(), Rejection> {
    number(fields, "executionNumber")?
        .filter(|it| *it != entry.map_or(1, |it| it.execution.attempt().into()))
        .map_or(Ok(()), |_| Err(Rejection::NoExecution))
}

/// AWS's C libraries send numbers and flags as strings.
fn number(fields: &Fields, key: &str) -> Result<Option<i64>, Rejection> {
    let parse = |it: &Value| it.as_i64().or_else(|| it.as_str()?.parse().ok());
    fields
        .get(key)
        .map(|it| parse(it).ok_or(Invalid("A version, number or timeout is not an integer")))
        .transpose()
}

fn flag(fields: &Fields, key: &str) -> Result<Option<bool>, Rejection> {
    let parse = |it: &Value| it.as_bool().or_else(|| it.as_str()?.parse().ok());
    fields
        .get(key)
        .map(|it| parse(it).ok_or(Invalid("An include field is not a boolean")))
        .transpose()
}
