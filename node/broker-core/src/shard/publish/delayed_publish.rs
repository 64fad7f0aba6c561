//! Accepts publications to `$delayed/<seconds>/<topic>`, and publishes them when [`Delayed`] says
//! that they are due.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::BadRecord;
use verge_model::Now;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{InboundPublish, QoS, ReasonCode, TopicName};

use crate::admission::{Admitted, Draft, Origin, Refusal, admit};
use crate::extension::counts::Counted;
use crate::planner::Plan;
use crate::realms::{Charge, Usage};
use crate::shard::Shard;
use crate::shard::access::applicant::Connected;
use crate::shard::access::provenance::Provenance;
use crate::shard::connection::streams::api::Via;
use crate::shard::publish::delayed::{Delayed, DelayedMessage, RestoredDelayed};
use crate::shard::publish::{Source, publication_of, refusal};
use crate::shard::turn::Effect;

/// How long a message waits, and who answers for it meanwhile.
pub(super) struct Deferral {
    pub(super) delay: Duration,
    pub(super) provenance: Provenance,
    /// The realm of its connection. Without one, that of its author is charged.
    pub(super) usage: Option<Arc<Usage>>,
}

impl Shard {
    /// Takes back a delayed message from the store, before the shard runs.
    ///
    /// # Errors
    /// The record is not a message. It stays in the store.
    pub fn restore_delayed(
        &mut self,
        restored: RestoredDelayed,
        now: Now,
    ) -> Result<(), BadRecord> {
        self.delayed.restore(restored, &self.shared, self.authz.policy(), now, &mut self.timers)
    }

    /// A PUBLISH to be published later: acknowledged when it is stored.
    pub(super) fn publish_later(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        topic: TopicName,
        delay: Duration,
        now: Now,
    ) {
        let mut publication = publication_of(Origin::DelayedClient, topic.as_str(), publish);
        let mut client = Connected { shard: self, via, has_limits: true, now };
        let admitted = match admit(&mut publication, &mut client) {
            Ok(admitted) => admitted,
            Err(Refusal::Quota) if publish.qos == QoS::AtMostOnce => {
                return self.shared.extensions.counts.add(Counted::DelayedFull);
            }
            Err(cause) => {
                return refusal::answer(self, via, publish, publication.topic(), cause, now);
            }
        };
        if publish.qos != QoS::AtMostOnce && self.shared.storage.is_refusing() {
            return self.refuse_unstored(via, publish, now);
        }
        let topic = publication.mounted.unwrap_or(topic);
        let Some(draft) = self.draft_of(no, publish, topic) else { return };
        let conn = self.conns.get(&via.conn);
        let promise = self.shared.rules.for_topic(draft.topic.as_str()).promise;
        let promise = promise.or(conn.map(|conn| conn.listener.promise));
        let usage = conn.and_then(|conn| conn.usage().cloned());
        let deferral =
            Deferral { delay, provenance: self.authz.origin(conn, self.shared.node), usage };
        let Some(stored) = self.take_later(admitted, draft, deferral, now) else {
            // While none waits, it is one that the node would never take.
            return match self.shared.extensions.delayed.waiting() {
                (0, _) => self.refuse_publish(via, no, publish, ReasonCode::QuotaExceeded, now),
                _ => refusal::for_now(self, via, no, publish, now),
            };
        };
        if let Some(promise) = promise.filter(|_| stored) {
            self.turn.promise(promise);
        }
        let plan = Plan { stored, ..Plan::default() };
        self.answer_publish(via, no, publish, plan, (ReasonCode::Success, promise), now);
    }

    /// A copy of a PUBLISH under its resolved topic; `None` if its session has ended.
    pub(super) fn draft_of(
        &mut self,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        topic: TopicName,
    ) -> Option<Draft> {
        Some(Draft {
            id: None,
            publisher: self.authors.of(self.sessions.get(&no)?).clone(),
            topic,
            payload: Bytes::copy_from_slice(publish.payload),
            qos: publish.qos,
            retain: publish.retain,
            expiry_secs: publish
                .properties
                .as_deref()
                .and_then(|sent| sent.message_expiry_interval),
            properties: super::kept_of(publish),
        })
    }

    /// Stores or schedules a message. Returns whether it has a row, or `None` if there is no room.
    pub(super) fn take_later(
        &mut self,
        _: Admitted,
        draft: Draft,
        Deferral { delay, provenance, usage }: Deferral,
        now: Now,
    ) -> Option<bool> {
        let usage = usage.or_else(|| self.shared.realms.usage_of_author(&draft.publisher));
        // Its expiry, and its rank among retained messages, count from when it is published.
        let Draft { retain, expiry_secs, .. } = draft;
        let waiting = Draft { retain: false, expiry_secs: None, ..draft };
        let message = Message { retain, ..waiting.into_message(&self.shared, now) };
        let mut delayed =
            Delayed::reserve(message, expiry_secs, delay, &self.shared.extensions, now)?;
        delayed.charge = usage.map(|usage| Charge::new(usage, delayed.bytes()));
        delayed.user = provenance.pin(self.authz.policy());
        delayed.origin = provenance;
        let stored = delayed.stored;
        if stored {
            delayed.origin.put(delayed.message.id, &mut self.turn.batch);
            self.turn.batch.put(&delayed.key(), &delayed.record());
            self.turn.when_durable(Effect::Waits(Box::new(delayed)));
        } else {
            self.delayed.insert(delayed, &mut self.timers);
        }
        Some(stored)
    }

    /// Publishes the messages that are due.
    pub(in crate::shard) fn delayed_timeout(&mut self, now: Now) {
        let is_behind = self.shared.catch_up().settings == crate::catch_up::Freshness::Behind;
        if self.delayed.awaits_settings(is_behind, now.mono, &mut self.timers) {
            return;
        }
        for mut delayed in self.delayed.take_due(now.mono, &self.shared.things, &mut self.timers) {
            match delayed.postponement(&self.shared.own_clock, now) {
                Some(due) => self.delayed.postpone(delayed, due, &mut self.timers),
                None => self.publish_delayed(delayed, now),
            }
        }
    }

    fn publish_delayed(&mut self, delayed: DelayedMessage, now: Now) {
        let accepted = &delayed.message;
        let rules = self.shared.rules.for_topic(accepted.topic.as_str());
        let Message { id, publisher, topic, payload, qos, retain, properties, .. } =
            Message::clone(accepted);
        let expiry_secs = delayed.expiry_secs;
        let draft =
            Draft { id: Some(id), publisher, topic, payload, qos, retain, expiry_secs, properties };
        let (plan, republished) = self.plan_due(Origin::Delayed, draft, &delayed.origin, now);
        if delayed.stored {
            self.turn.batch.delete(&delayed.key());
            delayed.origin.delete(id, &mut self.turn.batch);
        }
        if delayed.stored || plan.stored {
            self.turn.promise(rules.promise.unwrap_or(self.config.promise));
        }
        self.send_transients(&plan);
        self.accept(plan, Source::Node, delayed.stored, now);
        self.hand_out_republished(republished, Source::Node, now);
        if delayed.stored {
            self.turn.when_durable(Effect::Published(Box::new(delayed)));
        } else {
            Delayed::published(&delayed, &self.shared.extensions);
        }
    }
}
