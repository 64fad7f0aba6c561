//! Accepts publications to `$delayed/<seconds>/<topic>`, and publishes them when [`Delayed`] says
//! that they are due.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_model::Now;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{InboundPublish, KeptProperties, QoS, ReasonCode};

use crate::extension::counts::Counted;
use crate::extension::delayed::DelayedTopic;
use crate::planner::Plan;
use crate::realms::Charge;
use crate::record::BadRecord;
use crate::shard::Shard;
use crate::shard::access::origin::Origin;
use crate::shard::api::{ConnId, SessionNo};
use crate::shard::connection::streams::api::Via;
use crate::shard::publish::Source;
use crate::shard::publish::delayed::{Delayed, DelayedMessage, RestoredDelayed};
use crate::shard::session::will::SessionWill;
use crate::shard::turn::Effect;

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
        self.delayed.restore(restored, &self.shared, now, &mut self.timers)
    }

    /// A PUBLISH to be published later: acknowledged when it is stored.
    pub(super) fn publish_later(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        later: DelayedTopic,
        now: Now,
    ) {
        let Some(session) = self.sessions.get(&no) else { return };
        let rules = self.shared.rules.for_topic(later.topic.as_str());
        let message = Message {
            id: self.shared.next_message_id(),
            publisher: self.authors.of(session).clone(),
            stamp: self.shared.stamp(now.wall),
            expires_at: None,
            topic: later.topic,
            qos: publish.qos,
            retain: publish.retain,
            class: rules.class,
            properties: publish.properties.as_deref().map(KeptProperties::from).unwrap_or_default(),
            payload: Bytes::copy_from_slice(publish.payload),
            row: None,
        };
        let properties = publish.properties.as_deref();
        let expiry = properties.and_then(|properties| properties.message_expiry_interval);
        let promise = rules.promise.or(self.conns.get(&via.conn).map(|conn| conn.listener.promise));
        let from = (self.authz.origin(self.conns.get(&via.conn)), Some(via.conn));
        let Some(stored) = self.take_later(message, from, expiry, later.delay, now) else {
            return self.refuse_publish(via, no, publish, ReasonCode::QuotaExceeded, now);
        };
        if let Some(promise) = promise.filter(|_| stored) {
            self.turn.promise(promise);
        }
        let plan = Plan { stored, ..Plan::default() };
        self.answer_publish(via, no, publish, plan, (ReasonCode::Success, promise), now);
    }

    /// A Will to be published later still.
    pub(super) fn publish_will_later(
        &mut self,
        publisher: Arc<str>,
        will: &SessionWill,
        later: DelayedTopic,
        now: Now,
    ) {
        let message = Message {
            id: self.shared.next_message_id(),
            publisher,
            stamp: self.shared.stamp(now.wall),
            expires_at: None,
            class: self.shared.rules.for_topic(later.topic.as_str()).class,
            topic: later.topic,
            qos: will.qos,
            retain: will.retain,
            properties: will.properties.clone().into(),
            payload: will.payload.clone(),
            row: None,
        };
        let from = (will.origin.clone(), None);
        if self.take_later(message, from, will.message_expiry_secs, later.delay, now) == Some(true)
        {
            self.turn.promise(self.storage_promise());
        }
    }

    /// Stores or schedules a message. Returns whether it has a row, or `None` if there is no room.
    fn take_later(
        &mut self,
        message: Message,
        (origin, from): (Origin, Option<ConnId>),
        expiry_secs: Option<u32>,
        delay: Duration,
        now: Now,
    ) -> Option<bool> {
        let conn = from.and_then(|id| self.conns.get(&id));
        let usage = conn.and_then(|conn| conn.usage().cloned());
        let usage = usage.or_else(|| self.shared.realms.usage_of_author(&message.publisher));
        // A PUBLISH that can be refused has passed this check already.
        let is_unchecked = from.is_none() || message.qos == QoS::AtMostOnce;
        if is_unchecked && usage.as_ref().is_some_and(|it| self.is_beyond_queue_quota(it, now)) {
            self.shared.extensions.counts.add(Counted::DelayedFull);
            return None;
        }
        let mut delayed =
            Delayed::reserve(message, expiry_secs, delay, &self.shared.extensions, now)?;
        delayed.charge = usage.map(|usage| Charge::new(usage, delayed.bytes()));
        delayed.origin = origin;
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
        for delayed in self.delayed.take_due(now.mono, &self.shared.things, &mut self.timers) {
            self.publish_delayed(delayed, now);
        }
    }

    fn publish_delayed(&mut self, delayed: DelayedMessage, now: Now) {
        let accepted = &delayed.message;
        let rules = self.shared.rules.for_topic(accepted.topic.as_str());
        let expiry = delayed.expiry_secs.map(|secs| Duration::from_secs(u64::from(secs)));
        let message = Arc::new(Message {
            id: accepted.id,
            publisher: accepted.publisher.clone(),
            // Of retained messages the last published counts, not the last accepted.
            stamp: self.shared.stamp_for(&accepted.topic, accepted.retain, now),
            expires_at: expiry.map(|expiry| now.wall + expiry),
            topic: accepted.topic.clone(),
            qos: accepted.qos,
            retain: accepted.retain,
            class: rules.class,
            properties: accepted.properties.clone(),
            payload: accepted.payload.clone(),
            row: None,
        });
        let (plan, republished) = match self.authz.bans(
            (&message.publisher, &delayed.origin),
            message.topic.as_str(),
            &self.shared.realms,
            now,
        ) {
            true => <_>::default(),
            false => self.plan_with_rules(&message, now),
        };
        if delayed.stored {
            self.turn.batch.delete(&delayed.key());
            delayed.origin.delete(message.id, &mut self.turn.batch);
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
