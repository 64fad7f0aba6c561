//! Gives a session its connection, and sends CONNACK.

use std::sync::Arc;

use verge_access::password::scram::METHOD;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_model::Now;
use verge_model::wire::{DROPPED, TOKEN};
use verge_mqtt_proto::session::Will;
use verge_mqtt_proto::topic::alias::OutboundAliases;
use verge_mqtt_proto::{Connack, ConnackProperties, Granted, QoS, UserProperties};

use super::connect::{NEVER_EXPIRES, PendingConnect};
use super::will::SessionWill;
use crate::shard::Shard;
use crate::shard::access::authenticate::Authentication;
use crate::shard::access::publish_limits::Meter;
use crate::shard::access::session_key::note_realm;
use crate::shard::api::{ConnId, Output};
use crate::shard::connection::Phase;
use crate::shard::handover::roaming_token;
use crate::shard::handover::unreachable::WITHOUT_OWNER;
use crate::shard::registry::update::Replica;
use crate::shard::turn::Effect;
use crate::shard::turn::deadline::{Due, Moment};

impl Shard {
    /// Gives a session its connection; CONNACK goes out when the session is stored.
    pub(super) fn attach(
        &mut self,
        no: SessionNo,
        pending: PendingConnect,
        session_present: bool,
        now: Now,
    ) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if !self.conns.contains_key(&pending.conn) {
            // The client did not wait. What was claimed for it stays, as after a lost connection.
            session.will = None;
            return self.park(no, now);
        }
        let was_durable = session.is_durable();
        session.expiry_secs = pending.expiry_secs;
        session.protocol_version = pending.version;
        session.will = pending.will.map(|will| {
            let id = self.config.mesh.then(|| self.shared.next_will_id());
            let mut origin = self.authz.origin(self.conns.get(&pending.conn), self.shared.node);
            if will.retain && self.config.mesh {
                let (topic, client) = (will.topic.as_str(), session.client.author());
                origin.add_writer(self.shared.writer_for(
                    topic,
                    &client,
                    session.claim.epoch,
                    now.wall,
                    now,
                ));
            }
            Box::new(SessionWill { message: Will { id, ..*will }, origin })
        });
        session.will_due = Due::NEVER;
        session.disconnected_at = Moment::NONE;
        session.expires_due = Due::NEVER;
        session.conn = Some(pending.conn);
        let durable = session.is_durable();
        if durable && self.config.mesh && session.entry.is_none() {
            let mut entry = RegistryEntry::new(session.claim, false);
            session.note_subscriptions(&mut entry);
            session.entry = Some(Replica::new(entry));
        }
        if self.shared.realms.has_older_sessions() && session.client.realm().is_none() {
            let realm = self.conns.get(&pending.conn).and_then(|conn| conn.realm());
            note_realm(session, (realm, !session_present), &mut self.tenants, &self.shared, now);
        }
        if durable || was_durable {
            self.turn.put_session(session);
        }
        if durable != was_durable {
            let filters: Vec<_> = session.subscriptions.keys().cloned().collect();
            self.shared.router.set_durable(no, &filters, durable);
        }
        self.hold_resending(no);
        let effect = Effect::Connected { conn: pending.conn, session: no, session_present };
        if durable || self.turn.is_waiting() {
            self.turn.promise(self.storage_promise());
            self.turn.when_durable(effect);
        } else {
            self.effect_durable(effect, now);
        }
        if durable {
            self.put_registry(no);
        }
        self.keep_last_words(no);
        self.tell_will(no);
        self.arm(no);
    }

    /// The session is stored: say CONNACK, then what is owed.
    pub(in crate::shard) fn connected(
        &mut self,
        id: ConnId,
        no: SessionNo,
        session_present: bool,
        now: Now,
    ) {
        let Self { conns, sessions, config, .. } = self;
        let Some(conn) = conns.get_mut(&id) else { return };
        let Some(session) = sessions.get_mut(&no).filter(|s| s.conn == Some(id)) else { return };
        let server_keep_alive = conn.machine.server_keep_alive();
        // Only to a client that brought none [MQTT-3.2.2-16]; others take it for an error.
        let assigned = conn.client.as_ref().filter(|_| conn.client_id_assigned);
        let assigned = assigned.map(|client| Arc::clone(&client.client_id));
        // Only to a client that asked. [MQTT-3.1.2-28]
        let response_information = config.terms.response_information.as_deref();
        let response_information =
            response_information.filter(|_| conn.machine.client_wants_response_information());
        let answer = conn.auth.as_deref_mut().and_then(Authentication::take_answer);
        let moves = config.mesh && session.is_durable() && conn.version().is_v5();
        let token = moves.then(|| roaming_token::write(&session.client, session.claim));
        let unheard = session.moving.note_connack();
        let token = token.as_deref().map(|token| (TOKEN, token));
        let losses =
            Some(session.extras.losses()).filter(|count| *count > 0).map(|count| count.to_string());
        let losses = losses.as_deref().map(|count| (DROPPED, count));
        let said: Vec<_> =
            token.into_iter().chain(unheard.then_some(WITHOUT_OWNER)).chain(losses).collect();
        let properties = ConnackProperties {
            user_properties: UserProperties::from_pairs(&said),
            authentication_method: answer.as_ref().map(|_| METHOD),
            authentication_data: answer.as_deref().map(str::as_bytes),
            session_expiry_interval: Some(session.expiry_secs.unwrap_or(NEVER_EXPIRES)),
            receive_maximum: Some(conn.listener.machine.receive_maximum),
            maximum_qos: (config.qos_max != QoS::ExactlyOnce).then_some(config.qos_max),
            maximum_packet_size: u32::try_from(conn.listener.machine.packet_bytes_max).ok(),
            assigned_client_identifier: assigned.as_deref(),
            topic_alias_maximum: Some(conn.listener.machine.topic_alias_maximum),
            server_keep_alive,
            response_information,
            ..config.terms.in_connack()
        };
        if !conn.write_connack(Connack::accepted(session_present, properties)) {
            return self.refuse_unsayable(id, no, now);
        }
        session.clear_losses(&mut self.turn.batch);
        conn.machine.accept(Granted { server_keep_alive }, now.mono);
        let aliases =
            conn.machine.client_topic_alias_maximum().min(config.terms.topic_alias_maximum_out);
        conn.aliases = (aliases > 0).then(|| Box::new(OutboundAliases::new(aliases)));
        conn.meter = Meter::of(conn, &config.terms, config.packet_bytes_max, now.mono);
        conn.phase = Phase::Serving(no);
        conn.connected_at = now.wall;
        conn.count_from(now);
        let receive_maximum = conn.machine.client_receive_maximum().min(config.inflight_max);
        session.outbound.connected(receive_maximum);
        if config.mesh {
            // It may have released elsewhere what it sent here; from one node alone it cannot.
            session.inbound.reconnected();
        }
        let unrepeated = session.inbound.unrepeated();
        if session.moving.is_importing() {
            self.journal.served(session, &self.shared, now);
        }
        crate::shard::publish::set_options::note_client(
            self,
            id,
            crate::keep_alive::KeepAliveMail::Connected,
        );
        if self.shared.subscribers.has_rates() {
            crate::shard::delivery::pacing::begin(self, id, session_present, now);
        }
        self.wake_local(no);
        self.set_online(no, true);
        self.shared.counters.connect_accepted(1);
        self.mark_dirty(id);
        self.arm_connection(id, now);
        self.turn.outputs.push_back(Output::Feed(id));
        self.feed_streams(id);
        self.event_connected(id, no, now);
        self.resume_nearby(id, no, now);
        if !self.shared.extensions.auto_subscribe.is_empty() {
            self.auto_subscribe(id, no, now);
        }
        self.await_repeats(no, unrepeated, now);
        if self.authz.has_policy() {
            self.review(id, now);
        }
        self.pump(no, now);
    }
}
