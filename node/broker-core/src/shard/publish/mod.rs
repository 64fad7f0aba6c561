//! Inbound messages: accepts a client's PUBLISH and acknowledges it (MQTT 5.0, 3.3 and 4.3).
//!
//! Owns the `Shard` fields `planner`, `frames`, `authors`, `fanout`, `delayed`, `events`,
//! `backfill`, `publishers` and `verifications`.
//! Called by `dispatch` with packets, commits and timers, by `turn` with bursts, and
//! by `handover` when a publish barrier lifts. `session` and `replication` call it to publish
//! Wills; `session`, `connection` and `subscribe` to publish client events; `access` and
//! `subscribe` to hand out deliveries.
//!
//! | file | responsibility |
//! |---|---|
//! | `fast_qos0` | fast path for QoS 0 within the shard |
//! | `fast_acked` | fast path for transient QoS 1 and 2 messages |
//! | `fast_batch` | fast path for a burst of transient messages |
//! | `answer` | acknowledges or refuses a PUBLISH |
//! | `early` | sends a stored message before its commit |
//! | `cadence` | whether a publisher waits for its acknowledgements |
//! | `fanout` | hands a message to many sessions in chunks |
//! | `delayed` | the schedule and rows of delayed messages |
//! | `delayed_publish` | accepts and publishes delayed messages |
//! | `late_routes` | backfills messages for routes that arrived late |
//! | `locate` | finds the position of a message and of its publisher |
//! | `publisher_id` | identifies a message's publisher for No Local |
//! | `receipts` | recognises a repeated QoS 2 PUBLISH, and handles PUBREL |
//! | `refusal` | answers a PUBLISH that was not admitted |
//! | `rules` | gives messages and events to SQL rules |
//! | `set_options` | takes a PUBLISH to `$SETOPTS/` |
//! | `signatures` | lets a publication wait for the verification of its signature |
//! | `system_events` | the node's own status and event messages |
//! | `unrouted` | replays what was accepted before the routes were known |
//! | `will` | publishes a Will that is due |

mod answer;
pub(super) mod cadence;
pub(super) mod delayed;
mod delayed_publish;
pub(super) mod early;
pub(super) mod fanout;
mod fast_acked;
mod fast_batch;
pub(super) mod fast_qos0;
pub(super) mod late_routes;
mod locate;
pub(super) mod publisher_id;
mod radios;
mod receipts;
mod refusal;
mod rules;
pub(super) mod set_options;
pub(super) mod signatures;
mod system_events;
pub(super) mod unrouted;
mod will;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::scope::Scope;
use verge_model::{Class, Extent, Now, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{
    AckKind, InboundPublish, KeptProperties, PacketId, QoS, ReasonCode, TopicName,
};

use super::workers::extend_time;
use crate::admission::{Origin, Publication, Refusal, admit};
use crate::keep_alive::OPTIONS_PREFIX;
use crate::rules::Interest;
use crate::shard::Shard;
use crate::shard::access::applicant::Connected;
use crate::shard::access::resolve_topic::Named;
use crate::shard::api::ConnId;
use crate::shard::connection::streams::api::Via;
use crate::topics::Topic;

/// Whose message is accepted.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) enum Source {
    /// A client's, which is owed this acknowledgement.
    Asks(Via, AckKind, PacketId, ReasonCode),
    /// A client's at QoS 0.
    Client(ConnId),
    /// A Will, a message that was delayed, or one of the node itself.
    Node,
}

/// What is known of a PUBLISH before its admission.
pub(in crate::shard) struct Intake {
    /// Whether some queue is nearly full.
    pub(in crate::shard) pressed: bool,
    /// Its recipients, if they were looked up.
    pub(in crate::shard) known: Option<Box<Topic>>,
    /// See [`Connected::has_limits`].
    pub(in crate::shard) has_limits: bool,
}

impl Shard {
    /// Takes a PUBLISH, unless it must wait for a subscriber to have room: then nothing is done.
    pub(in crate::shard) fn handle_publish(
        &mut self,
        via: Via,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> bool {
        let Some(no) = self.session_of(via.conn) else { return true };
        if publish.qos > self.config.qos_max && self.was_told_the_qos(via.conn) {
            self.disconnect(via.conn, ReasonCode::QosNotSupported, now);
            return true;
        }
        if self.authz.has_remote() && self.publish_awaits(via.conn, publish) {
            return false;
        }
        match self.verifications.is_some() {
            true => self.handle_signed(via, no, publish, now),
            false => self.handle_checked(via, no, publish, now),
        }
    }

    /// The same, once no back end and no signature is waited for.
    #[inline(always)]
    fn handle_checked(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> bool {
        if (publish.qos == QoS::ExactlyOnce || publish.retain)
            && self.config.mesh
            && let Some(is_read) = self.holds_publish(via, no, publish, now)
        {
            return is_read;
        }
        if self.barriers.is_any()
            && let Some(is_read) = self.wait_for_trail(via, no, publish, now)
        {
            return is_read;
        }
        let mut known = None;
        let pressed = publish.qos != QoS::AtMostOnce
            && (self.shared.router.pressure().is_any() || self.turn.uncommitted.is_any_full());
        if pressed {
            match self.room_for(via, no, publish, now) {
                Ok(topic) => known = topic,
                Err(awaited) => {
                    self.hold(via.conn, awaited);
                    return false;
                }
            }
        }
        if let Some(has_limits) = self.conns.get(&via.conn).map(|conn| conn.meter.is_some())
            && self.keeps_to_capabilities(via, publish, has_limits, now)
        {
            self.take_publish(via, no, publish, Intake { pressed, known, has_limits }, now);
        }
        true
    }

    /// Admits, plans and acknowledges a PUBLISH.
    pub(in crate::shard) fn take_publish(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        Intake { pressed, mut known, has_limits }: Intake,
        now: Now,
    ) {
        self.tally.received(publish.qos);
        if publish.qos == QoS::ExactlyOnce && self.received_before(via, no, publish) {
            return;
        }
        let mut named = None;
        if self.is_named_otherwise(via.conn, publish) {
            let asked = publish.topic.as_str();
            if let Some(code) = extend_time(&mut self.workers, via.conn, asked, now.mono) {
                return self.answer_publish(via, no, publish, <_>::default(), (code, None), now);
            }
            let topic = self.rewritten_topic(via.conn, publish.topic.to_name());
            match Named::parse(topic, &self.shared, now) {
                Some(Named { topic, delay: None }) => {
                    if topic.as_str().starts_with(OPTIONS_PREFIX) {
                        return set_options::take(self, (via, no), publish, topic.as_str(), now);
                    }
                    named = Some(topic);
                }
                Some(Named { topic, delay: Some(delay) }) => {
                    return self.publish_later(via, no, publish, topic, delay, now);
                }
                None => {
                    return self.refuse_publish(
                        via,
                        no,
                        publish,
                        ReasonCode::TopicNameInvalid,
                        now,
                    );
                }
            }
        }
        let name = named.as_ref().map_or(publish.topic.as_str(), TopicName::as_str);
        let mut publication = publication_of(Origin::Client, name, publish);
        let admitted =
            admit(&mut publication, &mut Connected { shard: self, via, has_limits, now });
        let (name, metrics) = (publication.topic(), &self.shared.extensions.topic_metrics);
        let counted = metrics.is_active();
        // A message that is refused for its payload has still reached its topic.
        if counted
            && matches!(admitted, Ok(_) | Err(Refusal::Unsigned(_) | Refusal::Invalid { .. }))
        {
            metrics.received(name, publish.qos, publish.payload.len());
        }
        let verdict = match admitted {
            Ok(admitted) => admitted.verdict(),
            Err(cause) => {
                if matches!(cause, Refusal::Unsigned(_)) {
                    self.follow_refused(via.conn, name, publish, now);
                }
                return refusal::answer(self, via, publish, name, cause, now);
            }
        };
        let mut reading = None;
        if publish.properties.is_some() || self.shared.extensions.v2x.is_on() {
            (reading, known) = match self.locate((via.conn, no), name, publish, verdict, now) {
                Some((reading, topic)) => (Some(reading), Some(topic)),
                None => (None, known),
            };
        }
        let Some(session) = self.sessions.get(&no) else { return };
        let mut topic = match known {
            Some(topic) => topic,
            None => {
                let client = || self.positions.of_publish(via.conn, publish);
                self.planner.topic(name, self.authors.of(session), client)
            }
        };
        let searched = self.turn.found(&mut topic.matches);
        if publish.qos != QoS::AtMostOnce
            && (self.shared.storage.is_refusing()
                && (self.is_stored(no, &topic, publish)
                    || reading.as_ref().is_some_and(|reading| reading.is_warning()))
                || self.shared.sql.stoppage.is_any()
                    && self.shared.sql.stoppage.refuses(name, &topic, &self.shared))
        {
            self.planner.keep(topic);
            return self.refuse_unstored(via, publish, now);
        }
        if pressed && self.is_rejected(via.conn, name, &topic, publish) {
            self.planner.keep(topic);
            return self.refuse_publish(via, no, publish, ReasonCode::QuotaExceeded, now);
        }
        if topic.rules.class == Class::Safety {
            self.publishers.warners.insert(via.conn);
        }
        let mut served = None;
        let has_rules = topic.interest != Interest::None;
        // A message that rules read, or that may have to wait for a back end, needs a copy.
        // So does one that a member of a group may have to pass on, or that a radio may get.
        let is_watched = counted || !self.shared.extensions.v2x.radios().is_empty();
        let needs_copy = is_watched
            || has_rules
            || self.authz.is_active()
                && (self.authz.has_remote()
                    || topic.matches.locals.iter().any(|it| it.share.is_some()));
        if publish.qos == QoS::AtMostOnce && !publish.retain && !needs_copy {
            if self.pass_on(&topic, publish, now) {
                self.planner.keep(topic);
                return;
            }
            served = Some(self.config.index);
        }
        if publish.qos != QoS::AtMostOnce
            && !is_watched
            && named.is_none()
            && self.is_passing(via.conn, no, &topic, publish)
        {
            self.pass_owed(via, no, &topic, publish, now);
            return self.planner.keep(topic);
        }
        let rules = topic.rules;
        let Some(mut message) = self.message_of(no, publish, &topic, now) else { return };
        let position = reading.as_ref().and_then(|reading| reading.apply_to(&mut message));
        if message.retain
            && self.config.mesh
            && let Some((session, conn)) = self.sessions.get(&no).zip(self.conns.get(&via.conn))
        {
            let writer = self.shared.writer_for(
                name,
                &message.publisher,
                session.claim.epoch,
                conn.connected_at,
                now,
            );
            message.properties.set_writer(writer);
            self.shared.retained.order_own(&mut message);
        }
        let message = Arc::new(message);
        let from = Some((via.conn, publish.dup));
        if has_rules && self.is_work_queue_full(&message, via.conn) {
            self.planner.keep(topic);
            return refusal::for_now(self, via, no, publish, now);
        }
        let mut extent = self.extent_of(via.conn, publish, &topic);
        extent.position = position.or(extent.position);
        if message.retain {
            if let Some(draft) = reading.as_ref().and_then(|it| it.draft.as_deref())
                && let Err(cause) = self.shared.warnings().permits(
                    draft,
                    &self.publisher(via.conn, &message.publisher, verdict),
                    &*self.shared,
                    now.wall,
                )
            {
                return refusal::answer(self, via, publish, name, cause.into(), now);
            }
            self.turn.retained(&topic.matches, searched);
            if let Some(conn) = self.conns.get_mut(&via.conn) {
                conn.replay.is_long = topic.matches.is_empty();
                conn.replay.has_removed |= message.payload.is_empty();
            }
        }
        if message.retain && !self.admits_retained(via, publish.packet_id, &message, extent, now) {
            return;
        }
        let before = self.turn.extent();
        let mut plan = match reading.as_ref().and_then(|it| it.draft.as_deref()) {
            None => self.planner.plan_accepted(
                &topic,
                &message,
                extent,
                served,
                now,
                &mut self.turn.batch,
            ),
            Some(draft) => {
                let version = (draft, &self.publisher(via.conn, &message.publisher, verdict));
                match self.planner.plan_version(
                    version,
                    &topic,
                    &message,
                    extent,
                    now,
                    &mut self.turn.batch,
                ) {
                    Ok(plan) => plan,
                    Err(cause) => {
                        return refusal::answer(self, via, publish, name, cause.into(), now);
                    }
                }
            }
        };
        let republished =
            has_rules.then(|| self.run_rules(&message, from, verdict, &mut plan, now));
        self.turn.intake.count_rows(self.turn.batch.len() - before.0);
        // Without rows there is nothing to promise.
        let mut promise = None;
        if plan.stored || publish.qos == QoS::ExactlyOnce {
            let conn = self.conns.get(&via.conn);
            promise = rules.promise.or(conn.map(|conn| conn.listener.promise));
        }
        if let Some(promise) = promise.filter(|_| plan.stored) {
            self.turn.promise(promise);
        }
        self.send_transients(&plan);
        let reason = if plan.recipients == 0 {
            self.shared.note_unwanted(&message);
            ReasonCode::NoMatchingSubscribers
        } else {
            ReasonCode::Success
        };
        self.answer_publish(via, no, publish, plan, (reason, promise), now);
        if let Some(plans) = republished {
            self.hand_out_republished(plans, Source::Client(via.conn), now);
        }
        if self.turn.extent() != before && rules.class.may_wait() {
            let may_wait = match publish.qos {
                QoS::AtMostOnce => true,
                QoS::AtLeastOnce => {
                    self.conns.contains_key(&via.conn)
                        && self.publishers.may_wait(via.conn, now.mono)
                }
                QoS::ExactlyOnce => false,
            };
            if may_wait {
                self.turn.let_wait(before);
            }
        }
        // What is published to another topic than the client named holds it afterwards.
        if (named.is_some() || has_rules && self.shared.extensions.v2x.reads(name))
            && let Some(awaited) = self.awaited_by(no, &topic, publish, now)
        {
            self.hold(via.conn, awaited);
        }
        self.planner.keep(topic);
    }

    /// A PUBLISH as a message that can be kept; `None` if its publisher has no session any more.
    fn message_of(
        &mut self,
        publisher: SessionNo,
        publish: &InboundPublish<'_>,
        topic: &Topic,
        now: Now,
    ) -> Option<Message> {
        let session = self.sessions.get(&publisher)?;
        Some(Message {
            id: self.shared.next_message_id(),
            publisher: self.authors.of(session).clone(),
            stamp: self.shared.stamp_for(&topic.name, publish.retain, now),
            expires_at: expiry_of(publish, now),
            topic: topic.name.clone(),
            qos: publish.qos,
            retain: publish.retain,
            class: topic.rules.class,
            properties: kept_of(publish),
            payload: Bytes::copy_from_slice(publish.payload),
            row: None,
        })
    }

    /// How far a PUBLISH goes; with where its client was, if somebody asks for that or may yet.
    fn extent_of(&self, id: ConnId, publish: &InboundPublish<'_>, topic: &Topic) -> Extent {
        let scope = topic.rules.scope;
        let asked = publish.retain || topic.matches.positioned || matches!(scope, Scope::Radius(_));
        let asked = asked
            || self.shared.leaves.is_leaf()
            || self.planner.keeps(topic, publish.qos)
            || self.planner.defers(topic, publish.qos);
        let position = if asked { self.positions.beside(id, publish) } else { None };
        Extent { reach: scope.into(), position }
    }

    /// Whether extensions say what the topic of a PUBLISH means.
    #[inline(always)]
    fn is_named_otherwise(&self, id: ConnId, publish: &InboundPublish<'_>) -> bool {
        self.shared.extensions.rewrites.of_publish()
            || publish.topic.starts_with('$')
            || self.mountpoint(id).is_some()
    }

    /// Who gets a PUBLISH, if that is known without extensions; or for whom it must wait.
    fn room_for(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> Result<Option<Box<Topic>>, SessionNo> {
        let is_plain = !self.is_named_otherwise(via.conn, publish)
            && !self.shared.extensions.v2x.reads(publish.topic.as_str());
        let Some(session) = self.sessions.get(&no).filter(|_| is_plain) else {
            return Ok(None);
        };
        // What it says itself is noted when it is taken.
        let client = || self.positions.of_publish(via.conn, publish);
        let topic = self.planner.topic(publish.topic.as_str(), self.authors.of(session), client);
        match self.awaited_by(no, &topic, publish, now) {
            None => Ok(Some(topic)),
            Some(awaited) => {
                self.planner.keep(topic);
                Err(awaited)
            }
        }
    }

    /// Whether CONNACK told the client the Maximum QoS, so that more is a Protocol Error (3.2.2.3.4,
    /// [MQTT-3.2.2-11]). Earlier versions cannot be told, and are served.
    fn was_told_the_qos(&self, id: ConnId) -> bool {
        self.conns.get(&id).is_some_and(|conn| conn.version().is_v5())
    }
}

/// When a PUBLISH that comes now stops being worth delivering [MQTT-3.3.2-5].
#[inline]
pub(in crate::shard) fn expiry_of(publish: &InboundPublish<'_>, now: Now) -> Option<UnixMillis> {
    let secs = publish.properties.as_deref()?.message_expiry_interval?;
    Some(now.wall + Duration::from_secs(u64::from(secs)))
}

/// Its properties that are forwarded unaltered.
#[inline]
fn kept_of(publish: &InboundPublish<'_>) -> KeptProperties {
    publish.properties.as_deref().map(KeptProperties::from).unwrap_or_default()
}

#[inline(always)]
fn publication_of<'a>(
    origin: Origin,
    named: &'a str,
    publish: &'a InboundPublish<'a>,
) -> Publication<'a> {
    let &InboundPublish { payload, qos, retain, .. } = publish;
    Publication {
        origin,
        named,
        mounted: None,
        author: None,
        payload,
        properties: publish.properties.as_deref(),
        qos,
        retain,
    }
}
