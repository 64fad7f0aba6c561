//! Answers requests, and offers jobs to connected things.

use std::sync::Arc;

use serde_json::{Map, Value, json};
use verge_model::Millis;
use verge_storage::StoreError;

use super::rounds::Asker;
use super::{Things, copies, stops};
use crate::Status;
use crate::frame::Claim;
use crate::jobs::requests::Executions;
use crate::request::{Checks, Rejection, Verdict, finish};
use crate::shadow::requests::Call;
use crate::table::Key;
use crate::topic::{Reserved, of_shadow};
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
            self.gather_for_new_client(&thing);
            let (is_ready, request) =
                self.watches.advance(&thing, &mut self.mesh, &self.table, now);
            match request {
                Some(request) if self.must_ask_replicas(&request) => {
                    self.ask_replicas(request, now)
                }
                Some(request) => self.serve(request, is_ready),
                None => {}
            }
            if is_ready
                && self.is_writable
                && let Err(error) = self.review(&thing, now)
            {
                tracing::error!(thing, %error, "the jobs of a thing could not be read");
            }
            self.step.served.push(thing);
            if self.step.bytes + self.table.read_bytes.get() >= BYTES_MAX {
                return;
            }
        }
    }

    /// A replica does for its own client what it does before it answers a unit's watch.
    fn gather_for_new_client(&mut self, thing: &str) {
        let watch = self.watches.get_mut(thing).filter(|it| !it.is_checking());
        if watch.is_some_and(|it| std::mem::take(&mut it.has_new_client))
            && self.mesh.is_replica
            && !self.mesh.peers.is_empty()
        {
            let asker = Asker::Own(self.watches.begin_check(thing, None));
            self.rounds.begin(asker, (thing.into(), self.mesh.node), None);
        }
    }

    /// A back end's write must follow the one that another replica has just accepted, whatever their
    /// clocks say. One with `version` gathers anyway.
    fn must_ask_replicas(&self, request: &Request) -> bool {
        let Request { thing, operation, checks, .. } = request;
        let Some(watch) = self.watches.get(thing) else { return false };
        let is_own_report = |fields: &Map<String, Value>| {
            request.topic.is_some()
                && watch.has_had_client
                && fields
                    .get("state")
                    .and_then(Value::as_object)
                    .is_some_and(|it| !it.contains_key("desired"))
        };
        matches!(operation, Operation::Update(_) | Operation::Delete(_))
            && self.mesh.is_replica
            && !self.mesh.homes.is_empty()
            && request.ticket.is_some()
            && checks.verdict.is_none()
            && watch.replicas_asked_at <= request.queued_at
            && request.fields().is_ok_and(|it| !it.contains_key("version") && !is_own_report(&it))
    }

    fn ask_replicas(&mut self, mut request: Request, now: Millis) {
        let thing = request.thing.clone();
        request.checks.is_waiting = true;
        let asker = Asker::Own(self.watches.begin_check(&thing, Some(request)));
        self.watches.get_mut(&thing).into_iter().for_each(|it| it.replicas_asked_at = now);
        self.rounds.begin_among_replicas(asker, (thing, self.mesh.node));
    }

    fn serve(&mut self, mut request: Request, is_known: bool) {
        match self.answer(&request, is_known) {
            Ok(answer) => {
                let watch =
                    self.watches.get_mut(&request.thing).filter(|_| request.topic.is_some());
                watch
                    .into_iter()
                    .for_each(|it| it.telling.note_answer(&request.operation, answer.status));
                self.step.answered.push((request, answer));
            }
            Err(claim) => {
                let (thing, claimed) =
                    (request.thing.clone(), claim.as_ref().map(|it| it.position));
                request.checks = Checks { is_waiting: true, claimed, ..Checks::default() };
                let asker = Asker::Own(self.watches.begin_check(&thing, Some(request)));
                self.rounds.begin(asker, (thing, self.mesh.node), claim);
            }
        }
    }

    /// Carries out a request. Without `is_known`, the thing may have documents that are not here.
    ///
    /// # Errors
    /// Other nodes must be asked first, and perhaps grant a claim.
    pub(super) fn answer(
        &mut self,
        request: &Request,
        is_known: bool,
    ) -> Result<Answer, Option<Claim>> {
        let Request { thing, operation, topic, row, .. } = request;
        let (mut news, token, is_of_jobs) = (Vec::new(), request.token(), operation.is_of_jobs());
        let result = match self.carry_out_or_keep(request, is_known, &mut news) {
            Err(absent @ Rejection::NoShadow(_)) => {
                Err(self.doubt_of_absence(request).unwrap_or(absent))
            }
            result => result,
        };
        if let Err(Rejection::Unchecked(claim)) = result {
            return Err(claim);
        }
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
        // An event is true whatever else the thing has.
        news.retain(|(topic, _)| {
            is_known || Reserved::of(topic).is_some_and(|it| it.name.is_none())
        });
        self.publish(news, token.as_deref().filter(|_| !is_of_jobs));
        row.iter()
            .filter(|it| self.is_writable && !self.unplaced.has(it))
            .for_each(|it| self.table.unset(it.to_vec()));
        Ok(Answer { status, payload, topic: topic.filter(|_| is_of_jobs) })
    }

    /// Firmware writes its defaults after a 404, so only a replica's word can be the ground for one.
    fn doubt_of_absence(&self, request: &Request) -> Option<Rejection> {
        let Request { thing, operation, checks, .. } = request;
        if self.mesh.is_current || matches!(operation, Operation::Delta(_)) {
            return None;
        }
        let is_confirmed = self.mesh.is_replica
            || checks.verdict.is_some_and(|it| it != Verdict::Unanswered)
            || self.watches.is_confirmed(thing, self.table.uptime);
        match self.watches.is_current(thing) {
            true if is_confirmed => None,
            true if checks.verdict.is_none() && !checks.are_waived => {
                Some(Rejection::Unchecked(None))
            }
            true | false => Some(Rejection::Unreachable),
        }
    }

    pub(super) fn carry_out(
        &mut self,
        request: &Request,
        is_known: bool,
        news: &mut Vec<(String, Value)>,
    ) -> Result<Value, Rejection> {
        let (Request { thing, operation, ticket, .. }, fields) = (request, request.fields()?);
        // Nobody would repeat a Will or a request from before a restart, and its change merges later.
        let is_last_chance = ticket.is_none() && operation.writes() && !self.can_keep(request);
        if !is_known && !is_last_chance && !self.continues_execution(request, &fields) {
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
        let is_alone = self.mesh.is_replica && self.mesh.peers.is_empty();
        let are_waived = request.checks.are_waived || is_alone || !is_known;
        let call = Call {
            checks: Checks { are_waived, ..request.checks },
            has_moved_on: request.topic.is_some()
                && self.watches.get(thing).is_some_and(|it| it.has_client_left()),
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
                // A Will or a delayed message has outlived its client, and so its roles.
                let is_orphan =
                    ticket.is_none() && !self.watches.get(thing).is_some_and(|it| it.has_client());
                self.with_jobs(thing, news, |it| {
                    if is_orphan {
                        it.require_roles(&[]);
                    }
                    it.start_next(&fields, &held)
                })?
            }
            Operation::Describe(id) => {
                self.with_jobs(thing, news, |it| it.describe(id, &fields))?
            }
            Operation::Report(id) => {
                let roles = self.watches.get(thing).map(|it| it.roles()).unwrap_or_default();
                let job = self.jobs.current().find(|it| it.id() == id && it.was_for(thing, &roles));
                let job = job.map(|it| (Arc::clone(it), self.table.head.is_stopped(it)));
                self.with_jobs(thing, news, |it| {
                    // A node that is cut off may have offered it before it was paused or ended.
                    job.into_iter().for_each(|(job, is_stopped)| it.offer(&job, is_stopped));
                    it.report(id, &fields)
                })?
            }
            Operation::Cancel { job, is_forced } => {
                let job = self.job_of(thing, job)?;
                self.with_jobs(thing, news, |it| it.cancel(&job, *is_forced))?
            }
            Operation::Retry(id) => {
                let job = self.job_of(thing, id)?;
                let state = self.with_jobs(thing, news, |it| it.retry(id))??;
                // The retry lowers the failure rate, which must not resume the job.
                if self.mesh.is_replica && self.table.head.is_stopped(&job) {
                    self.table.head.stopped.insert(job.stop.firm.clone());
                }
                Ok(state)
            }
            Operation::Summary => Ok(self.summary(thing)?),
            Operation::Unknown => Err(Rejection::Topic),
        }
    }

    fn job_of(&self, thing: &str, id: &str) -> Result<Arc<Job>, Rejection> {
        let job = self.jobs.current().find(|it| it.id() == id && it.may_be_for(thing));
        job.cloned().ok_or(Rejection::NoExecution)
    }

    fn review(&mut self, thing: &str, now: Millis) -> Result<(), StoreError> {
        self.review_jobs(thing, now)?;
        let Some(watch) = self.watches.get_mut(thing) else { return Ok(()) };
        let (is_current, has_client) =
            (watch.is_current() || self.mesh.is_current, watch.has_client());
        let unread = if is_current { watch.telling.take_unread() } else { <_>::default() };
        for name in unread {
            let delta = Operation::Delta(name);
            self.watches
                .push(Request::new(thing.into(), delta, <_>::default(), self.table.now), now);
        }
        // On sound links the time of a copy is stored only along with other changes.
        let is_worth_a_write = || match self.table.has_copy(thing) {
            true => Ok(self.mesh.is_unheard || !self.table.changed.is_empty()),
            false => self.table.keys_of(thing).map(|it| !it.is_empty()),
        };
        if !self.mesh.is_replica && (is_current || has_client) && is_worth_a_write()? {
            copies::refresh(thing, &mut self.table);
        }
        Ok(())
    }

    /// Offers a connected thing its jobs, and tells it of them again if that is due.
    fn review_jobs(&mut self, thing: &str, now: Millis) -> Result<(), StoreError> {
        let may_tell = !self.jobs.all.values().any(|it| self.is_held(it));
        let Some(watch) = self.watches.get_mut(thing).filter(|it| it.has_client()) else {
            return Ok(());
        };
        let timer = watch.telling.arm(!self.jobs.all.is_empty(), now);
        let is_due = may_tell && watch.telling.take_due(now);
        if !std::mem::replace(&mut watch.is_reviewed, true) || is_due {
            let (mut telling, mut news) = (std::mem::take(&mut watch.telling), Vec::new());
            let outcome = self.with_jobs(thing, &mut news, |all| {
                if telling.note_withheld(all.withheld()) || is_due && all.are_worth_telling() {
                    all.notify_again();
                }
            });
            if let Some(watch) = self.watches.get_mut(thing) {
                watch.telling = telling;
            }
            outcome?;
            self.publish(news, None);
        }
        timer.into_iter().for_each(|at| self.watches.wake_at(thing, at));
        Ok(())
    }

    /// The executions of a thing, as its client here may see them.
    pub(super) fn executions<'a>(&self, thing: &'a str) -> Result<Executions<'a>, StoreError> {
        let roles = self.watches.get(thing).filter(|it| it.has_client()).map(|it| it.roles());
        Ok(Executions::load(thing, &self.jobs, &self.table)?.with_roles(roles.as_deref()))
    }

    fn with_jobs<T>(
        &mut self,
        thing: &str,
        news: &mut Vec<(String, Value)>,
        call: impl FnOnce(&mut Executions<'_>) -> T,
    ) -> Result<T, StoreError> {
        let roles = self.watches.get(thing).map(|it| it.roles()).unwrap_or_default();
        let mut all = self.executions(thing)?;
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
                && !job.spec.is_canceled
                && !self.table.head.is_stopped(job)
                && stops::by_counts(job, &self.table).is_some()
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
        let rows = all.iter().map(|(job, it)| ExecutionRow::of(job, thing.into(), it.clone()));
        Ok(json!(Summary { shadows, executions: rows.collect() }))
    }
}
