//! Checks a PUBLISH against its client's capabilities (MQTT 5.0, 3.2.2.3, 4.13).

use std::sync::Arc;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::scope::Scope;
use verge_model::{Extent, Millis, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{AckKind, InboundPublish, PacketId, QoS, ReasonCode};

use crate::meter::Bucket;
use crate::planner::Deliveries;
use crate::rules::Interest;
use crate::shard::Shard;
use crate::shard::api::{ConnId, Delivery, Terms};
use crate::shard::connection::Conn;
use crate::shard::connection::streams::api::Via;
use crate::shard::turn::Effect;
use crate::topics::Topic;

/// What a client has published lately.
#[derive(Debug)]
pub(in crate::shard) struct Meter {
    messages: Option<Bucket>,
    bytes: Option<Bucket>,
}

impl Meter {
    /// The meter of a new connection; none if nothing is bounded.
    pub(in crate::shard) fn of(
        conn: &Conn,
        terms: &Terms,
        packet_bytes_max: usize,
        now: Millis,
    ) -> Option<Box<Self>> {
        // A radio carries many senders, and drops what exceeds its own `rate_max`.
        let (publish_rate_max, publish_bytes_rate_max) = match conn.is_radio() {
            true => (0, 0),
            false => (terms.publish_rate_max, terms.publish_bytes_rate_max),
        };
        let has_own_limit = conn.payload_bytes_max().is_some()
            || conn.usage().is_some_and(|usage| usage.queued_bytes.max() > 0 || usage.has_rates());
        if publish_rate_max == 0 && publish_bytes_rate_max == 0 && !has_own_limit {
            return None;
        }
        let messages = u64::from(publish_rate_max);
        let messages = (messages > 0).then(|| Bucket::new(messages, 1, now));
        // The largest packet is not refused for its size alone.
        let bytes = publish_bytes_rate_max;
        let bytes = (bytes > 0).then(|| Bucket::new(bytes, packet_bytes_max as u64, now));
        Some(Box::new(Self { messages, bytes }))
    }
}

impl Shard {
    /// Whether a PUBLISH keeps to its connection's rates and capabilities; if not, its client was told.
    #[inline(always)]
    pub(in crate::shard) fn is_within_capabilities(
        &mut self,
        via: Via,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> bool {
        self.conns.contains_key(&via.conn) && self.keeps_to_capabilities(via, publish, true, now)
    }

    /// The same, for a connection that was just looked up.
    #[inline(always)]
    pub(in crate::shard) fn keeps_to_capabilities(
        &mut self,
        via: Via,
        publish: &InboundPublish<'_>,
        may_have_meter: bool,
        now: Now,
    ) -> bool {
        let id = via.conn;
        if may_have_meter && !self.is_within_rates(id, publish, now) {
            return false;
        }
        if publish.retain && !self.config.terms.retain_available {
            // [MQTT-3.2.2-14]
            self.disconnect(id, ReasonCode::RetainNotSupported, now);
            return false;
        }
        if self.config.terms.payload_format_checked
            && publish.properties.as_deref().and_then(|sent| sent.payload_format_indicator)
                == Some(true)
            && std::str::from_utf8(publish.payload).is_err()
        {
            self.refuse_payload(via, publish);
            return false;
        }
        true
    }

    /// Takes a PUBLISH from its client's rates, and disconnects a client that exceeds one.
    #[inline(never)]
    fn is_within_rates(&mut self, id: ConnId, publish: &InboundPublish<'_>, now: Now) -> bool {
        let meter = self.conns.get_mut(&id).and_then(|conn| conn.meter.as_deref_mut());
        let Some(meter) = meter else { return true };
        let (bytes, terms) =
            ((publish.topic.len() + publish.payload.len()) as u64, &self.config.terms);
        let words = if !take(&mut meter.messages, 1, now) {
            format!("at most {} messages a second", terms.publish_rate_max)
        } else if !take(&mut meter.bytes, bytes, now) {
            format!("at most {} bytes a second", terms.publish_bytes_rate_max)
        } else {
            return true;
        };
        self.disconnect_saying(id, ReasonCode::MessageRateTooHigh, &words, now);
        false
    }

    /// Retains a message, if there is room; if not, its client was told. At QoS 0 it cannot
    /// be: such a message goes to who is there, and need not be kept (3.3.1.3).
    pub(in crate::shard) fn admits_retained(
        &mut self,
        via: Via,
        packet_id: Option<PacketId>,
        message: &Arc<Message>,
        extent: Extent,
        now: Now,
    ) -> bool {
        let Some(packet_id) = packet_id.filter(|_| !message.payload.is_empty()) else {
            return true;
        };
        let (retained, memory) = (&self.shared.retained, &self.shared.memory);
        if !retained.lacks_memory_for(message, memory) && retained.admit(message, extent).is_ok() {
            return true;
        }
        let usage = self.conns.get(&via.conn).and_then(Conn::usage);
        if let Some(usage) = usage.filter(|_| retained.exceeds_quota(message)) {
            usage.note_refusal();
        }
        self.refuse_in_order(via, message.qos, packet_id, now);
        false
    }

    /// Refuses a PUBLISH with 0x97; one of 3.1.1 by closing its connection.
    pub(in crate::shard) fn refuse_in_order(
        &mut self,
        via: Via,
        qos: QoS,
        packet_id: PacketId,
        now: Now,
    ) {
        let kind = match qos {
            QoS::ExactlyOnce => AckKind::Pubrec,
            QoS::AtMostOnce | QoS::AtLeastOnce => AckKind::Puback,
        };
        let is_v5 = self.conns.get(&via.conn).is_some_and(|conn| conn.version().is_v5());
        if !is_v5 || !self.turn.is_order_held(via.conn) {
            return self.refuse(via, kind, packet_id, now);
        }
        if kind == AckKind::Pubrec {
            self.forget_received(via, packet_id);
        }
        // Acknowledgements keep the order of their PUBLISH packets. [MQTT-4.6.0-2]
        let reason = ReasonCode::QuotaExceeded;
        self.turn.when_durable(Effect::Acknowledge { via, kind, packet_id, reason });
    }

    /// Whether a PUBLISH would put rows into the store: someone who may be away is to get it, it is
    /// kept, or its packet id must be known after a restart.
    pub(in crate::shard) fn is_stored(
        &self,
        no: SessionNo,
        topic: &Topic,
        publish: &InboundPublish<'_>,
    ) -> bool {
        let matches = &topic.matches;
        publish.retain
            || topic.rules.needs_planner()
            || topic.interest == Interest::Stores
            || matches.locals.iter().any(|found| found.durable && found.qos != QoS::AtMostOnce)
            || (topic.rules.scope != Scope::Node && !matches.remotes.is_empty())
            || self.planner.defers(topic, publish.qos)
            || self.planner.stores_for_backfill(topic, publish.qos)
            || (publish.qos == QoS::ExactlyOnce
                && self.sessions.get(&no).is_some_and(|session| session.is_durable()))
    }

    /// Refuses a PUBLISH that cannot be stored now.
    pub(in crate::shard) fn refuse_unstored(
        &mut self,
        via: Via,
        publish: &InboundPublish<'_>,
        now: Now,
    ) {
        self.shared.counters.refused_storage(1);
        if let Some(packet_id) = publish.packet_id {
            self.refuse_in_order(via, publish.qos, packet_id, now);
        }
    }

    /// A message that was not stored: at QoS 0 nobody was promised that it is.
    pub(in crate::shard) fn deliver_unstored(&mut self, deliveries: Deliveries, now: Now) {
        let is_owed = |delivery: &Delivery| delivery.message.qos != QoS::AtMostOnce;
        let owed = deliveries.iter().filter(|(_, delivery)| is_owed(delivery)).count();
        self.shared.counters.refused_storage(owed);
        if owed == 0 {
            self.hand_out(deliveries, now);
        }
    }

    /// Refuses a payload that is not what it says (3.3.2.3.2); at QoS 0 nobody can be told.
    fn refuse_payload(&mut self, via: Via, publish: &InboundPublish<'_>) {
        self.shared.counters.payload_refused(1);
        let kind = match publish.qos {
            QoS::AtMostOnce => return,
            QoS::AtLeastOnce => AckKind::Puback,
            QoS::ExactlyOnce => AckKind::Pubrec,
        };
        let Some(packet_id) = publish.packet_id else { return };
        self.acknowledge_in_order(via, kind, packet_id, ReasonCode::PayloadFormatInvalid);
    }

    /// Acknowledgements keep the order of their PUBLISH packets. [MQTT-4.6.0-2]
    pub(in crate::shard) fn acknowledge_in_order(
        &mut self,
        via: Via,
        kind: AckKind,
        packet_id: PacketId,
        reason: ReasonCode,
    ) {
        match self.turn.is_order_held(via.conn) {
            true => self.turn.when_durable(Effect::Acknowledge { via, kind, packet_id, reason }),
            false => self.acknowledge(via, kind, packet_id, reason),
        }
    }
}

fn take(bucket: &mut Option<Bucket>, count: u64, now: Now) -> bool {
    bucket.as_mut().is_none_or(|bucket| bucket.take(count, now.mono))
}

impl Shard {
    /// A refused QoS 2 PUBLISH is new when it comes again.
    pub(in crate::shard) fn forget_received(&mut self, via: Via, packet_id: PacketId) {
        let no = self.session_of(via.conn);
        if let Some(session) = no.and_then(|no| self.sessions.get_mut(&no)) {
            session.forget_received(via.stream, packet_id);
        }
    }

    /// Refuses a PUBLISH that could not be stored.
    pub(in crate::shard) fn refuse(
        &mut self,
        via: Via,
        kind: AckKind,
        packet_id: PacketId,
        now: Now,
    ) {
        let Some(conn) = self.conns.get(&via.conn) else { return };
        let is_v5 = conn.version().is_v5();
        if kind == AckKind::Pubrec {
            self.forget_received(via, packet_id);
        }
        if is_v5 && kind != AckKind::Pubcomp {
            self.acknowledge(via, kind, packet_id, ReasonCode::QuotaExceeded);
        } else {
            // MQTT 3.1.1 has no way to refuse a PUBLISH but to close (3.1.1, 3.3.5).
            self.disconnect(via.conn, ReasonCode::QuotaExceeded, now);
        }
    }
}
