//! Messages that the node itself publishes: its status and its clients' events.
//!
//! They are not stored, and go only to subscribers on this node, unless `events.scope` sends client
//! events to the whole mesh. A node publishes its status again when it starts.

use std::sync::Arc;

use bytes::Bytes;
use verge_broker_types::events::{EventKind, EventPayload};
use verge_broker_types::ids::SessionNo;
use verge_model::{Class, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{QoS, ReasonCode, TopicFilter, TopicName};
use verge_rules::Event;

use crate::admission::{Draft, Origin, admit};
use crate::extension::counts::Counted;
use crate::router;
use crate::shard::Shard;
use crate::shard::api::{ConnId, NodeMessage};
use crate::shard::publish::Source;

impl Shard {
    /// Publishes a message of the node or its operator.
    pub(in crate::shard) fn publish_own(
        &mut self,
        origin: Origin,
        NodeMessage { topic, payload, retain }: NodeMessage,
        reach_mesh: bool,
        now: Now,
    ) {
        let draft = Draft { retain, ..Draft::of_node(topic, payload) };
        let admitted = match admit(&mut draft.publication(origin), &mut &*self.shared) {
            Ok(admitted) => admitted,
            Err(cause) => return tracing::warn!(%cause, "a message of the node was dropped"),
        };
        let message =
            Arc::new(Message { class: Class::Telemetry, ..draft.into_message(&self.shared, now) });
        let plan = match reach_mesh {
            true => self.planner.plan(&message, router::Origin::Here, now, &mut self.turn.batch),
            false => self.planner.plan_own(admitted, &message, now, &mut self.turn.batch),
        };
        self.send_transients(&plan);
        if plan.stored {
            return self.accept(plan, Source::Node, false, now);
        }
        // Events happen in the middle of what they tell of; they are delivered after it.
        for (shard, delivery) in plan.deliveries {
            self.turn.mail(shard, delivery);
        }
    }

    /// A CONNECT was accepted.
    pub(in crate::shard) fn event_connected(&mut self, id: ConnId, no: SessionNo, now: Now) {
        if self.shared.sql.is_active() {
            self.raise_connack(id, ReasonCode::Success);
            self.raise(Event::Connected, id, || []);
        }
        let on = self.shared.extensions.events.is_on(EventKind::Connected);
        let Some(conn) = self.conns.get(&id).filter(|conn| on && !conn.is_of_api()) else { return };
        let Some(facts) = self.facts(id) else { return };
        let expiry = self.sessions.get(&no).map(|session| session.expiry_secs);
        let payload = EventPayload {
            clientid: facts.client_id,
            username: facts.username,
            ipaddress: Some(conn.peer.ip().to_string()),
            port: Some(conn.peer.port()),
            listener: Some(&conn.listener.name),
            protocol: "MQTT",
            proto_ver: Some(conn.version().level()),
            keepalive: Some(conn.keep_alive_secs),
            clean_start: Some(conn.clean_start),
            expiry_interval: expiry.map(|secs| secs.unwrap_or(u32::MAX)),
            connected_at: Some(conn.connected_at.0),
            ts: now.wall.0,
            ..EventPayload::default()
        };
        let topic = self.shared.extensions.events.topic(EventKind::Connected, facts.client_id);
        let payload = payload.to_json_in(conn.realm());
        self.publish_event(topic, payload, now);
    }

    /// A connection ends. Before it is forgotten.
    pub(in crate::shard) fn event_disconnected(&mut self, id: ConnId, reason: &str, now: Now) {
        let on = self.shared.extensions.events.is_on(EventKind::Disconnected);
        let Some(conn) = self.conns.get(&id).filter(|conn| on && !conn.is_of_api()) else { return };
        let Some(facts) = self.facts(id).filter(|_| conn.session().is_some()) else { return };
        let payload = EventPayload {
            clientid: facts.client_id,
            username: facts.username,
            ipaddress: Some(conn.peer.ip().to_string()),
            port: Some(conn.peer.port()),
            protocol: "MQTT",
            proto_ver: Some(conn.version().level()),
            connected_at: Some(conn.connected_at.0),
            disconnected_at: Some(now.wall.0),
            reason: Some(reason),
            ts: now.wall.0,
            ..EventPayload::default()
        };
        let topic = self.shared.extensions.events.topic(EventKind::Disconnected, facts.client_id);
        let payload = payload.to_json_in(conn.realm());
        self.publish_event(topic, payload, now);
    }

    /// A session has another subscription, with this QoS, or one less.
    #[inline(always)]
    pub(in crate::shard) fn event_subscription(
        &mut self,
        no: SessionNo,
        filter: &TopicFilter,
        qos: Option<QoS>,
        now: Now,
    ) {
        if self.shared.sql.is_active()
            && let Some(id) = self.sessions.get(&no).and_then(|session| session.conn)
        {
            self.raise_subscription(id, filter, qos);
        }
        let kind = if qos.is_some() { EventKind::Subscribed } else { EventKind::Unsubscribed };
        let events = &self.shared.extensions.events;
        if !events.is_on(kind) {
            return;
        }
        let Some(session) = self.sessions.get(&no) else { return };
        if session.conn.and_then(|id| self.conns.get(&id)).is_some_and(|conn| conn.is_of_api()) {
            return;
        }
        let facts = session.conn.and_then(|id| self.facts(id));
        let payload = EventPayload {
            clientid: &session.client.client_id,
            username: facts.and_then(|facts| facts.username),
            protocol: "MQTT",
            topic: Some(filter.as_str()),
            qos: qos.map(QoS::bits),
            ts: now.wall.0,
            ..EventPayload::default()
        };
        let topic = events.topic(kind, &session.client.client_id);
        let payload = payload.to_json_in(session.client.realm());
        self.publish_event(topic, payload, now);
    }

    fn publish_event(&mut self, topic: Option<TopicName>, payload: Vec<u8>, now: Now) {
        let extensions = &self.shared.extensions;
        if !self.events.take(extensions.events.shard_rate_max, now.wall) {
            return extensions.counts.add(Counted::EventsDropped);
        }
        // A ClientId that fills a whole topic has none.
        let Some(topic) = topic else { return extensions.counts.add(Counted::EventsDropped) };
        extensions.counts.add(Counted::EventsPublished);
        let (payload, reach_mesh) = (Bytes::from(payload), extensions.events.reach_mesh);
        self.publish_own(
            Origin::System,
            NodeMessage { topic, payload, retain: false },
            reach_mesh,
            now,
        );
    }
}
