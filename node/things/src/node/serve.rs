//! Answers requests, and offers jobs to connected things.

use std::sync::Arc;

use serde_json::{Value, json};
use verge_model::Millis;
use verge_storage::StoreError;

use super::Things;
use crate::Status;
use crate::jobs::requests::Executions;
use crate::request::{Rejection, finish};
use crate::shadow::requests::Call;
use crate::table::{COPIES, Key};
use crate::topic::of_shadow;
use crate::view::{ExecutionRow, ShadowRow, Summary};
use crate::{Answer, Job, Operation, Publication, Request};

/// A step ends after this many turns, or bytes read and published. Things take turns, one request at a time.
const TURNS_MAX: usize = 256;
const BYTES_MAX: usize = 512 * 1024;

impl Things {
    pub(super) fn serve_due(&mut self, now: Millis) {
        self.table.read_bytes.set(0);
        for _ in 0..TURNS_MAX {
            let Some(thing) = self.watches.next_due(now) else { return };
            let (is_ready, request) =
                self.watches.advance(&thing, &mut self.mesh, &self.table, now);
            if let Some(request) = request {
                let answer = self.answer(&request, is_ready);
                self.step.answered.push((request, answer));
            }
            if is_ready
                && self.is_writable
                && let Err(error) = self.review(&thing)
            {
                tracing::error!(thing, %error, "the jobs of a thing could not be read");
            }
            self.step.served.push(thing);
            if self.step.bytes + self.table.read_bytes.get() >= BYTES_MAX {
                return;
            }
        }
    }

    /// Carries out a request. Without `is_known`, the thing may have documents that are not here.
    pub(super) fn answer(&mut self, request: &Request, is_known: bool) -> Answer {
        let Request { thing, operation, topic, row, .. } = request;
        let (mut news, token, is_of_jobs) = (Vec::new(), request.token(), operation.is_of_jobs());
        let result = match self.carry_out(request, is_known, &mut news) {
            Err(Rejection::NoExecution) => self.answer_without_execution(request),
            result => result,
        };
        let suffix = if result.is_ok() { "accepted" } else { "rejected" };
        let topic = match (topic, operation, &result) {
            (Some(topic), ..) => Some(format!("{topic}/{suffix}")),
            (None, Operation::Update(name), Ok(_)) => {
                Some(of_shadow(thing, name, "update/accepted"))
            }
            (None, Operation::Delete(name), Ok(_)) => {
                Some(of_shadow(thing, name, "delete/accepted"))
            }
            (None, ..) => None,
        };
        let (status, body) = result.map_or_else(|it| it.into_answer(is_of_jobs), |it| (200, it));
        let payload = finish(body, token.as_deref(), self.table.now);
        let published = topic.clone().filter(|_| !is_of_jobs);
        self.step.bytes += payload.len();
        self.step
            .publications
            .extend(published.map(|topic| Publication { topic, payload: payload.clone() }));
        if is_known {
            self.publish(news, token.as_deref().filter(|_| !is_of_jobs));
        }
        row.iter()
            .filter(|it| self.is_writable && !self.unplaced.has(it))
            .for_each(|it| self.table.unset(it.to_vec()));
        Answer { status, payload, topic: topic.filter(|_| is_of_jobs) }
    }

    /// Only a node that would have heard of a job says that it does not exist.
    fn answer_without_execution(&mut self, request: &Request) -> Result<Value, Rejection> {
        let is_sure = !self.mesh.members.may_lack_jobs
            && (self.mesh.is_current || self.watches.is_current(&request.thing))
            && request.ticket.is_some();
        let is_unknown = |id: &str| self.jobs.current().all(|it| it.id() != id);
        let (Operation::Report(id) | Operation::Describe(id)) = &request.operation else {
            return Err(Rejection::NoExecution);
        };
        if is_sure || !is_unknown(id) {
            return Err(Rejection::NoExecution);
        }
        self.unplaced.keep(request).then(|| json!({})).ok_or(Rejection::Behind)
    }

    fn carry_out(
        &mut self,
        request: &Request,
        is_known: bool,
        news: &mut Vec<(String, Value)>,
    ) -> Result<Value, Rejection> {
        let (Request { thing, operation, ticket, .. }, fields) = (request, request.fields()?);
        // Nobody would repeat a Will or a request from before a restart, and its change merges later.
        if !is_known && (ticket.is_some() || !operation.writes()) {
            return Err(if self.is_writable { Rejection::Unreachable } else { Rejection::Disk });
        }
        if operation.writes() && !self.is_writable {
            return Err(Rejection::Disk);
        }
        let offers_jobs =
            matches!(operation, Operation::Pending | Operation::StartNext | Operation::Describe(_));
        if offers_jobs && self.mesh.members.has_outdated_jobs {
            let all = Executions::load(thing, &self.jobs, &self.table)?;
            if all.iter().all(|(_, execution)| execution.status != Status::InProgress) {
                return Err(Rejection::Behind);
            }
        }
        let call = Call {
            table: &mut self.table,
            thing,
            name: "",
            node: self.mesh.node,
            at: request.received_at,
            passed_on: self.mesh.passed_on(),
        };
        match operation {
            Operation::Get(name) => Call { name, ..call }.get(),
            Operation::Update(name) => Call { name, ..call }.update(&fields, news),
            Operation::Delete(name) => Call { name, ..call }.delete(&fields),
            Operation::Delta(name) => Call { name, ..call }.get().inspect(|it| {
                news.extend(
                    crate::shadow::delta(it).map(|it| (of_shadow(thing, name, "update/delta"), it)),
                );
            }),
            Operation::Notify => Ok(self.with_jobs(thing, news, |it| it.notify_again())?.into()),
            Operation::Pending => Ok(self.with_jobs(thing, news, |it| it.list())?),
            Operation::StartNext => {
                let held = Vec::from_iter(
                    self.jobs.current().filter(|it| self.is_held(it)).map(|it| it.key.clone()),
                );
                self.with_jobs(thing, news, |it| it.start_next(&fields, &held))?
            }
            Operation::Describe(id) => {
                self.with_jobs(thing, news, |it| it.describe(id, &fields))?
            }
            Operation::Report(id) => {
                let roles = self.watches.get(thing).map(|it| it.roles()).unwrap_or_default();
                let job = self.jobs.current().find(|it| it.id() == id && it.was_for(thing, &roles));
                let job = job.map(|it| (Arc::clone(it), self.table.head.has_ended(it)));
                self.with_jobs(thing, news, |it| {
                    // A node that is cut off may have offered it before it was paused or ended.
                    job.into_iter().for_each(|(job, has_ended)| it.offer(&job, has_ended));
                    it.report(id, &fields)
                })?
            }
            Operation::Summary => Ok(self.summary(thing)?),
            Operation::Unknown => Err(Rejection::Topic),
        }
    }

    fn review(&mut self, thing: &str) -> Result<(), StoreError> {
        let watch = self.watches.get_mut(thing).filter(|it| it.has_client());
        if watch.is_some_and(|it| !std::mem::replace(&mut it.is_reviewed, true)) {
            let mut news = Vec::new();
            self.with_jobs(thing, &mut news, |_| ())?;
            self.publish(news, None);
        }
        if !self.mesh.is_replica
            && !self.table.has_copy(thing)
            && !self.table.keys_of(thing)?.is_empty()
        {
            self.table.set([COPIES, thing.as_bytes()].concat(), &());
        }
        Ok(())
    }

    fn with_jobs<T>(
        &mut self,
        thing: &str,
        news: &mut Vec<(String, Value)>,
        call: impl FnOnce(&mut Executions<'_>) -> T,
    ) -> Result<T, StoreError> {
        let roles = self.watches.get(thing).map(|it| it.roles()).unwrap_or_default();
        let mut all = Executions::load(thing, &self.jobs, &self.table)?;
        all.review(&self.jobs, &self.table, |job| job.is_for(thing, &roles) && !self.is_held(job));
        let result = call(&mut all);
        if self.is_writable {
            news.extend(all.save(&mut self.table)?);
        }
        Ok(result)
    }

    /// No replica can stop a job while it gets no results, so the node goes by those that it has.
    fn is_held(&self, job: &Job) -> bool {
        self.mesh.members.has_outdated_jobs
            || self.mesh.is_unheard
                && self.table.head.tallies.get(&job.key).is_some_and(|it| job.fails_too_often(it))
    }

    fn summary(&self, thing: &str) -> Result<Value, StoreError> {
        let mut shadows = Vec::new();
        for name in self.table.shadows_of(thing)?.into_keys() {
            let row = self.table.row(&Key::Shadow { thing: thing.into(), name: name.clone() })?;
            shadows.extend(
                row.and_then(|it| ShadowRow::of(thing.into(), name, &it.document.into_shadow()?)),
            );
        }
        let all = Executions::load(thing, &self.jobs, &self.table)?;
        let rows = all.iter().map(|(job, it)| {
            ExecutionRow::of((job, self.table.head.has_ended(job)), thing.into(), it.clone())
        });
        Ok(json!(Summary { shadows, executions: rows.collect() }))
    }
}
