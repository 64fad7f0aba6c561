//! Gives messages and events to [SQL rules](crate::rules), and hands out what those publish.

use std::sync::Arc;

use verge_access::Action;
use verge_model::{ClientId, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{CloseCause, QoS, ReasonCode, TopicFilter};
use verge_rules::{Event, Input, Value};
use verge_v2x::Verdict;
use verge_warnings::accept::Publisher;

use crate::admission::{Draft, Origin, Refusal, admit};
use crate::planner::Plan;
use crate::rules::input::{MessageInput, Sender, client_fields, extend};
use crate::rules::run::{Outcome, Run};
use crate::rules::{Ingress, Outputs};
use crate::shard::Shard;
use crate::shard::access::applicant::Absent;
use crate::shard::access::provenance::Provenance;
use crate::shard::api::ConnId;
use crate::shard::publish::{Source, refusal};
use crate::shard::turn::Effect;
use crate::usage::Amount;

impl Shard {
    /// Whether a full work queue refuses a message. A 3.1.1 client can only be disconnected, so its
    /// messages are kept beyond the bound while there is memory.
    pub(super) fn is_work_queue_full(&self, message: &Message, from: ConnId) -> bool {
        let work = &self.shared.work;
        let can_be_told = || self.conns.get(&from).is_some_and(|conn| conn.version().is_v5());
        work.is_on()
            && message.qos != QoS::AtMostOnce
            && (can_be_told() || self.shared.memory.is_full())
            && work
                .of_topic(message.topic.as_str())
                .iter()
                .any(|it| it.rejects(message.queue_bytes()))
    }

    /// Records that a validation has refused a message. `from` is its connection and DUP flag.
    pub(super) fn raise_invalid(
        &mut self,
        draft: Draft,
        validation: &str,
        from: Option<(ConnId, bool)>,
        now: Now,
    ) {
        if !self.shared.sql.wants(Event::ValidationFailed) {
            return;
        }
        let (active, message) = (self.shared.sql.active(), &draft.into_message(&self.shared, now));
        let sender = from.and_then(|(id, dup)| {
            Some(Sender { client: self.authz.client(self.conns.get(&id)?)?, dup })
        });
        let mut fields =
            MessageInput { message, sender, verdict: None, node: &active.node, now: now.wall }
                .all();
        extend(&mut fields, [("validation", validation.into())]);
        self.tally.events.push(
            Event::ValidationFailed,
            fields,
            Some(Arc::clone(&message.publisher)),
        );
    }

    /// Runs the rules of a message that has been planned. Its acknowledgement then waits for
    /// their rows too. Returns the plans for [`Self::hand_out_republished`].
    pub(super) fn run_rules(
        &mut self,
        message: &Message,
        from: Option<(ConnId, bool)>,
        verdict: Option<Verdict>,
        plan: &mut Plan,
        now: Now,
    ) -> Vec<Plan> {
        if let Some((conn, _)) = from.filter(|_| !self.planner.collector.requests.is_empty()) {
            crate::shard::things::claim(self, conn, message);
        }
        let active = self.shared.sql.active();
        let sender = from.and_then(|(id, dup)| {
            Some(Sender { client: self.authz.client(self.conns.get(&id)?)?, dup })
        });
        if plan.recipients == 0 && self.shared.sql.wants(Event::Dropped) {
            let mut fields =
                MessageInput { message, sender, verdict, node: &active.node, now: now.wall }.all();
            extend(&mut fields, [("reason", "no_subscribers".into())]);
            self.tally.events.push(Event::Dropped, fields, Some(Arc::clone(&message.publisher)));
        }
        let is_v2x = verdict.is_some() || self.shared.extensions.v2x.is_on();
        let publisher =
            from.filter(|_| is_v2x).map(|(id, _)| self.publisher(id, &message.publisher, None));
        let mut run =
            Run::new((&self.shared, &active), &mut self.planner, &mut self.turn.batch, now);
        (run.publisher, run.verified) =
            (publisher, verdict.map(|it| (message.payload.clone(), it)));
        run.message(message, sender);
        let Outcome { plans, stored, promise, actions } = run.outcome;
        if actions > 0 && self.shared.realms.is_metered() {
            match from.and_then(|(id, _)| self.conns.get(&id)?.usage()) {
                Some(usage) => usage.account.add(Amount::RuleActions, actions),
                None => self.shared.realms.charge(&message.publisher, Amount::RuleActions, actions),
            }
        }
        plan.stored |= stored;
        self.turn.promise(promise.unwrap_or(verge_storage::Promise::Memory));
        plans
    }

    /// Admits and plans a Will or a delayed message, with its rules. A refused one gets an empty plan.
    pub(super) fn plan_due(
        &mut self,
        origin: Origin,
        draft: Draft,
        provenance: &Provenance,
        now: Now,
    ) -> (Plan, Vec<Plan>) {
        let mut author = Absent { shard: self, author: &draft.publisher, provenance, now };
        let admitted = match admit(&mut draft.publication(origin), &mut author) {
            Ok(admitted) => admitted,
            Err(refusal) => {
                refusal::log_dropped(draft.topic.as_str(), &refusal);
                if let Refusal::Invalid { validation } = refusal {
                    self.raise_invalid(draft, &validation, None, now);
                }
                return Default::default();
            }
        };
        let (message, batch) =
            (Arc::new(draft.into_message(&self.shared, now)), &mut self.turn.batch);
        let planned =
            self.planner.plan_republished(admitted, Arc::clone(&message), None, now, batch);
        let dropped =
            |cause| refusal::log_dropped(message.topic.as_str(), &Refusal::Warning(cause));
        let Ok((_, mut plan)) = planned.map_err(dropped) else { return Default::default() };
        let republished = match self.shared.sql.is_active() {
            true => self.run_rules(&message, None, None, &mut plan, now),
            false => Vec::new(),
        };
        (plan, republished)
    }

    pub(in crate::shard) fn hand_out_republished(
        &mut self,
        plans: Vec<Plan>,
        source: Source,
        now: Now,
    ) {
        for plan in plans {
            self.send_transients(&plan);
            self.accept(plan, source, false, now);
        }
    }

    /// Runs the rules for the events of this turn.
    #[cold]
    pub(in crate::shard) fn run_event_rules(&mut self, now: Now) {
        self.tally.events.0.append(&mut self.planner.withheld().0);
        // What rules publish can end a connection, which is another event.
        while !self.tally.events.0.is_empty() {
            let events = std::mem::take(&mut self.tally.events.0);
            self.with_run(now, |run| events.into_iter().for_each(|it| run.event(it)));
        }
    }

    pub(in crate::shard) fn close_windows(&mut self, closing: verge_rules::Closing, now: Now) {
        self.with_run(now, |run| run.close_windows(closing));
    }

    /// Publishes a message from a bridge. One that is refused is acknowledged, so that it blocks no other.
    pub(super) fn take_ingress(&mut self, ingress: Ingress, verdict: Option<Verdict>, now: Now) {
        let Ingress { source, publication, properties, custody } = ingress;
        if self.shutting_down || self.shared.storage.is_refusing() {
            return custody.0(false);
        }
        let custody = match self.shared.things.requested_by(publication.topic.as_str()) {
            Some(thing) => crate::shard::things::pace(&self.shared, thing, custody),
            None => custody,
        };
        let stored = self.with_run(now, |run| {
            run.source = Some(source.clone());
            run.verified = verdict.map(|it| (publication.payload.clone(), it));
match run.publish(Origin::Bridge, source.text(), publication, properties) {
Ok(()) | Err(Refusal::Invalid { .. }) => {}
Err(cause) => tracing::warn!(source = &**source.text(), %cause, "a bridged message was dropped"),
}
        });
        if stored { self.turn.when_durable(Effect::Custody(custody)) } else { custody.0(true) }
    }

    /// Publishes and stores what one call of a function has made. Its warnings count for the `author` of its input.
    pub(in crate::shard) fn take_outputs(
        &mut self,
        outputs: Outputs,
        author: Option<&ClientId>,
        now: Now,
    ) {
        let Outputs { function, effects, callers, custody } = outputs;
        if self.shutting_down {
            return custody.0(false);
        }
        let (mut is_taken, mut actions) = (false, 0);
        let stored = self.with_run(now, |run| {
            run.publisher = author.map(Publisher::named);
            run.mark_rows_of(author.cloned());
            is_taken = run.outputs(&function, effects, callers);
            actions = run.outcome.actions;
        });
        if let Some(author) = author {
            self.shared.realms.charge(author, Amount::RuleActions, actions);
        }
        if stored { self.turn.when_durable(Effect::Custody(custody)) } else { custody.0(is_taken) }
    }

    /// Runs rules outside a PUBLISH. Returns whether they added rows to the batch.
    pub(in crate::shard) fn with_run(&mut self, now: Now, work: impl FnOnce(&mut Run<'_>)) -> bool {
        let active = self.shared.sql.active();
        let mut run =
            Run::new((&self.shared, &active), &mut self.planner, &mut self.turn.batch, now);
        work(&mut run);
        let Outcome { plans, stored, promise, .. } = run.outcome;
        if stored {
            self.turn.promise(promise.unwrap_or_default().max(self.config.promise));
        }
        self.hand_out_republished(plans, Source::Node, now);
        stored
    }

    /// Records an event of a connection's client, if a rule selects it.
    #[inline]
    pub(in crate::shard) fn raise<const N: usize>(
        &mut self,
        event: Event,
        id: ConnId,
        more: impl FnOnce() -> [(&'static str, Value); N],
    ) {
        if self.shared.sql.wants(event) {
            self.record(event, id, more().into());
        }
    }

    /// Records the events of a CONNACK.
    pub(in crate::shard) fn raise_connack(&mut self, id: ConnId, reason: ReasonCode) {
        let code = || {
            let name =
                reason.name().to_lowercase().replace(' ', "_").replace("user_name", "username");
            [("reason_code", name.into())]
        };
        self.raise(Event::Authenticated, id, code);
        self.raise(Event::Connack, id, code);
    }

    /// Records an authorisation decision.
    pub(in crate::shard) fn raise_authorised(
        &mut self,
        id: ConnId,
        action: Action,
        topic: &str,
        is_allowed: bool,
    ) {
        let result = if is_allowed { "allow" } else { "deny" };
        self.raise(Event::Authorised, id, || {
            [("action", action.as_str().into()), ("topic", topic.into()), ("result", result.into())]
        });
    }

    /// Records that the server ends a connection.
    pub(in crate::shard) fn raise_closed(&mut self, id: ConnId, cause: &CloseCause, now: Now) {
        let reasons = [
            (CloseCause::KeepAliveTimeout, "keepalive_timeout"),
            (CloseCause::Server(ReasonCode::SessionTakenOver), "takenover"),
            (CloseCause::Server(ReasonCode::AdministrativeAction), "kicked"),
            (CloseCause::Server(ReasonCode::NotAuthorized), "not_authorized"),
        ];
        let named = reasons.into_iter().find(|(it, _)| it == cause);
        self.raise_disconnected(id, named.map_or(cause.label(), |(_, name)| name), now);
    }

    /// Records that an accepted client's connection ends.
    pub(in crate::shard) fn raise_disconnected(&mut self, id: ConnId, reason: &str, now: Now) {
        if self.shared.sql.is_active() && self.session_of(id).is_some() {
            self.raise(Event::Disconnected, id, || {
                [("reason", reason.into()), ("disconnected_at", now.wall.0.into())]
            });
        }
    }

    /// Records a new subscription with its QoS, or a removed one.
    pub(super) fn raise_subscription(
        &mut self,
        id: ConnId,
        filter: &TopicFilter,
        qos: Option<QoS>,
    ) {
        let event = if qos.is_some() { Event::Subscribed } else { Event::Unsubscribed };
        self.raise(event, id, || {
            [("topic", filter.as_str().into()), ("qos", qos.map(QoS::bits).into())]
        });
    }

    #[cold]
    fn record(&mut self, event: Event, id: ConnId, more: Vec<(&'static str, Value)>) {
        let Some(conn) = self.conns.get(&id).filter(|conn| !conn.is_of_api()) else { return };
        let mut fields = self
            .authz
            .client(conn)
            .map(|client| client_fields(&client, self.authz.policy().is_superuser(&client)))
            .unwrap_or_default();
        let session = conn.session().and_then(|no| self.sessions.get(&no));
        let is_anonymous = conn.client.as_ref().is_none_or(|client| client.name().is_none());
        extend(
            &mut fields,
            [
                ("peername", conn.peer.to_string().into()),
                ("proto_name", "MQTT".into()),
                ("proto_ver", conn.version().level().into()),
                ("keepalive", conn.keep_alive_secs.into()),
                ("clean_start", conn.clean_start.into()),
                ("expiry_interval", session.map(|it| it.expiry_secs.unwrap_or(u32::MAX)).into()),
                ("connected_at", conn.connected_at.0.into()),
                ("mountpoint", conn.mountpoint().into()),
                ("is_anonymous", is_anonymous.into()),
            ],
        );
        extend(&mut fields, more);
        self.tally.events.push(event, fields, conn.client.as_ref().map(|it| it.author()));
    }
}
