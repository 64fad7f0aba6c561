//! Takes the results of jobs at a node whose jobs or documents may be outdated.
//!
//! A vehicle reports a result once. So the node applies it to what it knows, and also keeps it until
//! it is current, in case the vehicle has run a later attempt, or a later job with the same id.

use serde_json::{Map, Value, json};

use super::Things;
use crate::jobs::execution::Execution;
use crate::jobs::id_of;
use crate::jobs::requests::Executions;
use crate::request::{Checks, Fit, Rejection};
use crate::table::Key;
use crate::{Operation, Request, Status};

impl Things {
    pub(super) fn carry_out_or_keep(
        &mut self,
        request: &Request,
        is_known: bool,
        news: &mut Vec<(String, Value)>,
    ) -> Result<Value, Rejection> {
        let is_listed = |id: &&str| {
            request.checks.fit.is_some() || self.jobs.current().any(|it| it.id() == *id)
        };
        let id = result_of(request).filter(is_listed);
        let is_current = self.is_current(&request.thing);
        let Some(id) = id.filter(|_| !is_current || request.checks.fit.is_some()) else {
            return match self.carry_out(request, is_known, news) {
                Err(Rejection::NoExecution) => self.answer_without_execution(request),
                // A result that nobody waits for, of a job that is not listed.
                Err(Rejection::Unreachable)
                    if request.ticket.is_none() && self.can_keep(request) =>
                {
                    self.answer_without_execution(request)
                }
                outcome => outcome,
            };
        };
        let known = self.execution(&request.thing, id)?;
        let Some(fit) = request.checks.fit else {
            let outcome = self.carry_out(request, is_known, news);
            return self.keep_result(request, known.as_ref(), outcome);
        };
        if !(is_current && self.is_writable) || self.awaits_job(&request.thing, id)? {
            self.unplaced.keep(request, &self.table);
        } else if self.is_for(request, fit, id, known.as_ref()) {
            return self.carry_out(request, is_known, news);
        }
        Ok(json!({}))
    }

    /// Whether it is a result that would be kept.
    pub(super) fn can_keep(&self, request: &Request) -> bool {
        request.row.is_some() && self.unplaced.has_room() && result_of(request).is_some()
    }

    /// After a cut, the execution of a new job with an old id can come before that job's setting.
    fn awaits_job(&self, thing: &str, id: &str) -> Result<bool, Rejection> {
        let is_unknown = |job: &String| {
            id_of(job) == id && !self.jobs.all.contains_key(job) && !self.jobs.deleted.contains(job)
        };
        let keys = self.table.keys_of(thing)?;
        Ok(keys.iter().any(|it| matches!(it, Key::Execution { job, .. } if is_unknown(job))))
    }

    /// Whether a kept result is that of a job's present execution. After a retry, or for a new job with
    /// an old id, it is only if that execution had begun when it came.
    fn is_for(&self, request: &Request, fit: Fit, id: &str, now: Option<&Execution>) -> bool {
        let Some(job) = self.jobs.current().find(|it| it.id() == id) else { return false };
        if fit != Fit::Any && now.is_none_or(|it| it.status != Status::InProgress) {
            return false;
        }
        let retry = now.filter(|it| it.attempt() > 1);
        if retry.is_none() && !self.jobs.is_reused(id) {
            return true;
        }
        let began = (now.and_then(|it| it.started_at).or(retry.map(|it| it.queued_at)))
            .unwrap_or(job.spec.created_at / 1_000);
        let uptime = self.table.uptime.cast_signed();
        let age = uptime.abs_diff(request.checks.came_at.unwrap_or(uptime));
        let came = self.table.common_time().0.saturating_sub(age) / 1_000;
        // Within one second, a result that has ended an execution already is taken for that one's.
        began < came || began == came && fit != Fit::StartedBefore
    }

    /// Keeps a result, unless it is wrong in itself.
    fn keep_result(
        &mut self,
        request: &Request,
        known: Option<&Execution>,
        outcome: Result<Value, Rejection>,
    ) -> Result<Value, Rejection> {
        let is_premature = matches!(
            outcome,
            Err(Rejection::NoExecution | Rejection::Transition(Some(_)) | Rejection::Unreachable)
        );
        let fit = match known.map(|it| it.status) {
            Some(Status::InProgress) if outcome.is_ok() => Fit::StartedBefore,
            None | Some(Status::Queued) if outcome.is_err() => Fit::Any,
            None | Some(_) => Fit::Running,
        };
        let is_kept = (is_premature || outcome.is_ok())
            && self.unplaced.keep(
                &Request { checks: Checks { fit: Some(fit), ..request.checks }, ..request.clone() },
                &self.table,
            );
        match outcome {
            Err(_) if is_kept => Ok(json!({})),
            outcome => outcome,
        }
    }

    fn is_current(&self, thing: &str) -> bool {
        !self.mesh.members.may_lack_jobs && (self.mesh.is_current || self.watches.is_current(thing))
    }

    fn execution(&self, thing: &str, id: &str) -> Result<Option<Execution>, Rejection> {
        let all = Executions::load(thing, &self.jobs, &self.table)?;
        Ok(all.iter().find(|(job, _)| job.id() == id).map(|(_, it)| it.clone()))
    }

    /// Whether a request is a report that is taken also with an old copy, since it tells the thing
    /// nothing and merges later: a result, or progress of an execution that was seen running.
    pub(super) fn continues_execution(
        &self,
        request: &Request,
        fields: &Map<String, Value>,
    ) -> bool {
        let Operation::Report(id) = &request.operation else { return false };
        let Ok(known) = self.execution(&request.thing, id) else { return false };
        let is_result = fields.get("status").is_some_and(|it| it != "IN_PROGRESS");
        // An old copy cannot say whether a condition holds.
        let is_conditional =
            ["expectedVersion", "executionNumber"].iter().any(|it| fields.contains_key(*it));
        match known.map(|it| it.status) {
            Some(Status::InProgress) if !is_conditional => true,
            Some(Status::Queued) | None if !is_conditional => {
                is_result && self.table.has_copy(&request.thing)
            }
            Some(_) | None => false,
        }
    }

    /// Only a node that would have heard of a job says that it does not exist.
    fn answer_without_execution(&mut self, request: &Request) -> Result<Value, Rejection> {
        let is_sure = self.is_current(&request.thing) && request.ticket.is_some();
        let is_unknown = |id: &str| self.jobs.current().all(|it| it.id() != id);
        let (Operation::Report(id) | Operation::Describe(id)) = &request.operation else {
            return Err(Rejection::NoExecution);
        };
        if is_sure || !is_unknown(id) {
            return Err(Rejection::NoExecution);
        }
        self.unplaced.keep(request, &self.table).then(|| json!({})).ok_or(Rejection::Behind)
    }
}

/// The job of a request that says how an execution has ended.
fn result_of(request: &Request) -> Option<&str> {
    let Operation::Report(id) = &request.operation else { return None };
    let fields = request.fields().ok()?;
    let is_result = ["SUCCEEDED", "FAILED", "REJECTED"].contains(&fields.get("status")?.as_str()?);
    is_result.then_some(id)
}
