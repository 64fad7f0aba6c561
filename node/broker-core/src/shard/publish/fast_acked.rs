//! Fast path for transient QoS 1 and 2 messages: writes from the publisher's packet directly to the
//! subscribers' output, as [`fast_qos0`](crate::shard::publish::fast_qos0) does at QoS 0.
//!
//! A session that ends with its connection never resends, so it keeps only a message's packet id
//! (`mqtt-proto/src/session/outbound/passing.rs`). A member of a shared subscription keeps a copy
//! at QoS 1, which goes to another member if it leaves. A subscriber that cannot take the message
//! immediately gets an ordinary pending delivery.

use std::sync::Arc;

use smallvec::SmallVec;
use verge_broker_types::events::EventKind;
use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::session::{Lent, Loan, OrderKey};
use verge_mqtt_proto::{AckKind, InboundPublish, QoS, ReasonCode, TopicFilter};
use verge_storage::key::LANE_OWN;

use crate::router::Match;
use crate::rules::Interest;
use crate::shard::Shard;
use crate::shard::access::authorize::Check;
use crate::shard::api::{ConnId, StreamNo};
use crate::shard::connection::streams::api::Via;
use crate::shard::delivery::encode::write_publish;
use crate::shard::delivery::sent_commands::is_command;
use crate::shard::publish::fast_qos0::{identify, publish_of};
use crate::shard::publish::{expiry_of, kept_of};
use crate::topics::Topic;

/// Largest payload that is copied for a member of a group. Larger ones are shared with its output.
const LOAN_BYTES_MAX: usize = 4 * 1024;

/// Most bytes of a group's filter and a publisher's name that are copied with it. No queue counts them.
const LOAN_NAMES_BYTES_MAX: usize = 256;

/// Whether messages of this publisher are lent to the members of this group.
pub(super) fn may_lend(group: &TopicFilter, publisher: &str) -> bool {
    group.as_str().len() + publisher.len() <= LOAN_NAMES_BYTES_MAX
}

impl Shard {
    /// Whether nothing of a message above QoS 0 is stored, and it waits for nothing that is.
    pub(super) fn is_passing(
        &self,
        conn: ConnId,
        publisher: SessionNo,
        topic: &Topic,
        publish: &InboundPublish<'_>,
    ) -> bool {
        let expiry = publish.properties.as_deref().and_then(|sent| sent.message_expiry_interval);
        !self.turn.is_order_held(conn)
            && topic.interest == Interest::None
            && !self.is_stored(publisher, topic, publish)
            && expiry != Some(0)
            && !is_command(publish)
            // What is told of a dropped message is what was kept.
            && !self.shared.extensions.events.is_on(EventKind::Dropped)
    }

    /// Acknowledges such a message, and sends it.
    pub(super) fn pass_owed(
        &mut self,
        via: Via,
        publisher: SessionNo,
        topic: &Topic,
        inbound: &InboundPublish<'_>,
        now: Now,
    ) {
        let reason = match topic.matches.is_empty() {
            true => ReasonCode::NoMatchingSubscribers,
            false => ReasonCode::Success,
        };
        if let Some(packet_id) = inbound.packet_id {
            let is_last = inbound.qos == QoS::AtLeastOnce;
            let kind = if is_last { AckKind::Puback } else { AckKind::Pubrec };
            self.acknowledge(via, kind, packet_id, reason);
        }
        self.frames.clear();
        let mut left = SmallVec::<[&Match; 4]>::new();
        for found in &topic.matches.locals {
            if !self.pass_to(found, publisher, topic, inbound, now) {
                left.push(found);
            }
        }
        let is_kept = self.planner.keeps(topic, inbound.qos);
        if left.is_empty() && !is_kept {
            return;
        }
        let Some(message) = self.message_of(publisher, inbound, topic, now) else { return };
        let message = Arc::new(message);
        if is_kept {
            let extent = self.extent_of(via.conn, inbound, topic);
            let kept = self.planner.kept(topic, &message, extent, Vec::new(), now);
            if self.planner.keep_recent(kept, now, &mut self.turn.batch) {
                self.turn.promise(self.config.promise);
            }
        }
        self.turn.owed(left.len());
        let owed =
            left.into_iter().map(|found| (found.shard, self.planner.delivery(found, &message)));
        let owed = owed.collect();
        self.hand_out(owed, now);
    }

    /// Sends it to one session; false if that is of another shard, or cannot be sent to at once.
    fn pass_to(
        &mut self,
        found: &Match,
        publisher: SessionNo,
        topic: &Topic,
        inbound: &InboundPublish<'_>,
        now: Now,
    ) -> bool {
        let (qos, class) = (inbound.qos.min(found.qos), topic.rules.class);
        let mut loan = None;
        // What was sent at QoS 2 goes to no other member [MQTT-4.8.2-5].
        if let Some(group) = found.share.as_deref().filter(|_| qos == QoS::AtLeastOnce) {
            if found.shard != self.config.index || inbound.payload.len() > LOAN_BYTES_MAX {
                return false;
            }
            loan = self.loan_of(group, publisher, topic, inbound, now);
            if loan.is_none() {
                return false;
            }
        }
        let Self { sessions, conns, turn, config, frames, tally, spare, fanout, authz, .. } = self;
        let Some(session) = sessions.get_mut(&found.session) else { return false };
        let conn = session.conn.and_then(|id| conns.get_mut(&id));
        let is_ready = |conn: &&mut crate::shard::Conn| {
            conn.session().is_some()
                && conn.streams.is_none()
                && !conn.is_paced()
                && conn.out_len() < config.output_bytes_high
        };
        let Some(conn) = conn.filter(is_ready) else { return false };
        if authz.may_receive(conn, topic.name.as_str(), qos) != Check::Allow
            || (authz.has_remote() && qos == QoS::AtMostOnce)
        {
            return false;
        }
        let mut packet_id = None;
        if qos != QoS::AtMostOnce {
            session.outbound.tell_time(now.mono);
            let is_clear = session.outbound.is_clear() && !fanout.has(session.no);
            if session.is_durable() || !is_clear || !session.moving.is_at_rest() {
                return false;
            }
            packet_id = match loan {
                Some(loan) => session.outbound.lend(loan),
                None => session.outbound.pass(qos, class),
            };
            if packet_id.is_none() {
                return false;
            }
        }
        let mut publish = publish_of(topic, inbound, qos, packet_id);
        spare.lend(&mut conn.out);
        let is_alike = found.subscription_ids.is_empty() && conn.takes_topics_as_they_are();
        let written = if is_alike && topic.matches.locals.len() > 1 {
            frames.write(conn, class, &publish)
        } else {
            identify(&mut publish, found);
            let shared = frames.shared(inbound.payload);
            write_publish(conn, StreamNo::CONTROL, class, &mut publish, shared)
        };
        if !written {
            // It is larger than the client takes.
            spare.take_back(&mut conn.out);
            if let Some(packet_id) = packet_id {
                session.outbound.unpass(packet_id);
            }
            return false;
        }
        if packet_id.is_some() {
            tally.accepted(class);
        }
        tally.sent(qos);
        turn.mark_dirty(conn);
        true
    }

    /// The copy of a message that a member of this group holds; `None` if none is made.
    fn loan_of(
        &mut self,
        group: &TopicFilter,
        publisher: SessionNo,
        topic: &Topic,
        inbound: &InboundPublish<'_>,
        now: Now,
    ) -> Option<Loan> {
        let publisher = Some(self.authors.of(self.sessions.get(&publisher)?));
        Some(Loan::from(Lent {
            group,
            publisher: publisher.filter(|publisher| may_lend(group, publisher))?,
            topic: &topic.name,
            payload: inbound.payload,
            properties: kept_of(inbound),
            qos: inbound.qos,
            class: topic.rules.class,
            expires_at: expiry_of(inbound, now),
            after: OrderKey { lane: LANE_OWN, seq: self.shared.last_queue_seq() },
        }))
    }
}
