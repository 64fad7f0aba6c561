//! An MQTT client as the standard wants it: its half of a session survives its connections.
//!
//! It publishes what it is given, in order, and receives at QoS 1 and 2. What it knows is told to
//! the [`Oracle`], which is outside of everything that is simulated.

mod fickle;
pub(crate) mod script;
mod station;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::BytesMut;
use verge_broker_core::shard::api::STEERED;
use verge_model::wire::{POSITION, TOKEN};
use verge_model::{ClientKey, Principal};
use verge_mqtt_proto::{
    Ack, AckKind, Connect, ConnectProperties, DecodeLimits, Disconnect, Packet, PacketId,
    ProtocolVersion, Publish, PublishProperties, QoS, ReasonCode, Subscribe, SubscribeFilters,
    SubscriptionOptions, SubscriptionRequest, UserProperties, Will, WillProperties, decode,
};

pub(crate) use self::fickle::Terms;
use crate::diary::Diary;
use crate::oracle::{MessageNo, Oracle};
use crate::plan::SIGN;

/// Most of its own messages a client has under way.
const UNDER_WAY_MAX: usize = 8;

/// How long the server waits for a client of version 5 before it publishes its Will.
const WILL_DELAY_SECS: u32 = 3;

/// A client.
#[derive(Debug)]
pub(crate) struct Client {
    /// Its ClientId.
    pub(crate) name: String,
    /// What it speaks.
    pub(crate) version: ProtocolVersion,
    /// What it subscribes to, at which QoS.
    pub(crate) wants: Vec<(String, QoS)>,
    /// The node it would be connected to.
    pub(crate) node: usize,
    /// The node that accepted it last.
    pub(crate) served_by: Option<usize>,
    /// The node that accepted it before that.
    pub(crate) last_served_by: Option<usize>,
    /// Whether it wants to be connected at all.
    pub(crate) online: bool,
    /// Its connection, if any.
    pub(crate) conn: Option<u64>,
    /// When it last began to connect.
    pub(crate) connecting_since: u64,
    /// Whether CONNACK came on this connection.
    pub(crate) up: bool,
    /// Whether a SUBACK says that its subscriptions stand, in the present session.
    pub(crate) subscribed: bool,
    /// Its Will, which is another message for each connection, if it has any.
    pub(crate) will: Option<MessageNo>,
    /// Whether it has.
    pub(crate) has_wills: bool,
    /// Its Will Delay Interval, in version 5.
    pub(crate) will_delay_secs: u32,
    /// The Message Expiry Interval of its publications, in version 5.
    pub(crate) message_expiry_secs: Option<u32>,
    /// Whether it asks to be sent to the nearest node.
    pub(crate) steered: bool,
    /// Where its node sent it: a Server Reference, or no more than that it is not wanted there.
    pub(crate) sent_on: Option<String>,
    /// Of so many roaming tokens it keeps one, to return it; 0: none.
    pub(crate) keeps_token_of: u64,
    /// Whether it takes the lowest free packet id.
    pub(crate) reuses_ids: bool,
    /// What it asks for until a node has accepted it, and what it asked for last.
    pub(crate) next_terms: Terms,
    pub(crate) terms: Terms,
    /// Set if it sends CAMs and DENMs.
    pub(crate) station: Option<station::Station>,
    /// Set if a test gives it what to publish.
    pub(crate) script: Option<script::Script>,
    /// A filter whose UNSUBACK it waits for.
    unwanted: Option<String>,
    token: Option<String>,
    unread: Vec<u8>,
    /// Messages it was given and has not sent.
    pub(crate) to_send: VecDeque<MessageNo>,
    under_way: BTreeMap<u16, UnderWay>,
    received: BTreeSet<u16>,
    next_id: u16,
}

#[derive(Debug, Clone, Copy)]
struct UnderWay {
    message: MessageNo,
    /// PUBREC came.
    released: bool,
    order: u64,
    /// Where it was sent first.
    node: usize,
}

const SUBSCRIBE_ID: u16 = 1;

impl Client {
    /// A client that has never been connected.
    pub(crate) fn new(
        name: &str,
        version: ProtocolVersion,
        wants: Vec<(String, QoS)>,
        node: usize,
    ) -> Self {
        Self {
            name: name.into(),
            version,
            subscribed: wants.is_empty(),
            wants,
            node,
            served_by: None,
            last_served_by: None,
            online: true,
            conn: None,
            connecting_since: 0,
            up: false,
            will: None,
            has_wills: false,
            will_delay_secs: WILL_DELAY_SECS,
            message_expiry_secs: None,
            steered: false,
            sent_on: None,
            keeps_token_of: 0,
            reuses_ids: false,
            next_terms: Terms::LASTING,
            terms: Terms::LASTING,
            station: name.contains(crate::components::warnings::STATION).then(<_>::default),
            script: name.contains(script::SCRIPTED).then(<_>::default),
            unwanted: None,
            token: None,
            unread: Vec::new(),
            to_send: VecDeque::new(),
            under_way: BTreeMap::new(),
            received: BTreeSet::new(),
            next_id: 2,
        }
    }

    /// The transport is there: CONNECT.
    pub(crate) fn opened(&mut self, conn: u64, now: u64) -> BytesMut {
        self.conn = Some(conn);
        self.connecting_since = now;
        self.up = false;
        self.unread.clear();
        self.station.iter_mut().for_each(|it| it.sent = 0);
        self.script.iter_mut().for_each(|it| it.sent = 0);
        self.terms = self.next_terms;
        let token = self.token.as_deref().map(|token| (TOKEN, token));
        let asks: Vec<_> =
            self.steered.then_some((STEERED, "1")).into_iter().chain(token).collect();
        let properties = ConnectProperties {
            user_properties: UserProperties::from_pairs(&asks),
            session_expiry_interval: self.version.is_v5().then_some(self.terms.expiry_secs),
            ..ConnectProperties::default()
        };
        let (topic, payload) = (self.will_topic(), self.will.map(MessageNo::payload));
        let will = payload.as_ref().map(|payload| Will {
            qos: QoS::ExactlyOnce,
            retain: false,
            topic: &topic,
            payload: payload.as_bytes(),
            properties: WillProperties {
                will_delay_interval: self.version.is_v5().then_some(self.will_delay_secs),
                ..WillProperties::default()
            },
        });
        let connect = Connect {
            version: self.version,
            is_bridge: false,
            clean_start: self.terms.clean,
            keep_alive_secs: 0,
            client_id: self.client_id(),
            will,
            username: None,
            password: None,
            properties,
        };
        self.encode(&Packet::Connect(connect))
    }

    /// Says where it is, to nobody who would ask.
    pub(crate) fn say_position(&self, position: &str) -> BytesMut {
        let said = [(POSITION, position)];
        let properties = PublishProperties {
            user_properties: UserProperties::from_pairs(&said),
            ..PublishProperties::default()
        };
        self.encode(&Packet::Publish(Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: false,
            topic: "position",
            packet_id: None,
            properties,
            payload: b"",
        }))
    }

    /// Subscribes to one more filter, unless it waits for its node.
    pub(crate) fn want(&mut self, filter: String, now: u64, oracle: &mut Oracle) -> BytesMut {
        let mut out = BytesMut::new();
        if self.up && self.subscribed {
            oracle.wants_more(&self.name, &filter, now);
            self.wants.push((filter, QoS::ExactlyOnce));
            self.subscribed = false;
            self.subscribe(&mut out);
        }
        out
    }

    /// A client named `REALM/ID` is mounted under its realm.
    pub(crate) fn mountpoint(&self) -> Option<&str> {
        self.name.find('/').map(|at| &self.name[..=at])
    }

    fn client_id(&self) -> &str {
        &self.name[self.mountpoint().map_or(0, str::len)..]
    }

    pub(crate) fn key(&self) -> ClientKey {
        let principal = Principal::text("", None, self.mountpoint());
        ClientKey { principal, client_id: self.client_id().into() }
    }

    /// Where its Will is published.
    pub(crate) fn will_topic(&self) -> String {
        format!("wills/{}", self.name)
    }

    /// The transport is gone.
    pub(crate) fn closed(&mut self) {
        self.conn = None;
        self.up = false;
    }

    /// DISCONNECT.
    pub(crate) fn farewell(&self) -> BytesMut {
        let session_expiry_interval = self.terms.quits.then_some(0);
        let farewell =
            Disconnect { session_expiry_interval, ..Disconnect::new(ReasonCode::Success) };
        self.encode(&Packet::Disconnect(farewell))
    }

    /// Whether everything it was given is acknowledged to the end.
    pub(crate) fn is_done(&self) -> bool {
        self.to_send.is_empty()
            && self.under_way.is_empty()
            && self.script.iter().all(|it| it.unacknowledged.is_empty())
            && self.station.iter().all(|it| it.unacknowledged.is_empty())
    }

    /// Packet ids of QoS 2 messages it has received and that are not released.
    pub(crate) fn unreleased(&self) -> Vec<u16> {
        self.received.iter().copied().collect()
    }

    /// Sends what it may of what it was given.
    pub(crate) fn publish(&mut self, now: u64, oracle: &mut Oracle, out: &mut BytesMut) {
        while self.up && self.subscribed && self.under_way.len() < UNDER_WAY_MAX {
            let Some(message) = self.to_send.pop_front() else { return };
            let id = self.free_id();
            let order = message.0 as u64;
            let under_way = UnderWay { message, released: false, order, node: self.node };
            self.under_way.insert(id, under_way);
            self.put_publish(id, message, false, now, oracle, out);
        }
    }

    /// Takes bytes; answers go to `out`.
    pub(crate) fn take(&mut self, bytes: &[u8], now: u64, oracle: &mut Oracle, out: &mut BytesMut) {
        self.unread.extend_from_slice(bytes);
        let unread = std::mem::take(&mut self.unread);
        let mut at = 0;
        let limits = DecodeLimits::default();
        while let Some((packet, size)) =
            decode(&unread[at..], self.version, &limits).expect("a server sends what it should")
        {
            at += size;
            self.packet(&packet, now, oracle, out);
        }
        self.unread = unread[at..].to_vec();
    }

    fn packet(&mut self, packet: &Packet<'_>, now: u64, oracle: &mut Oracle, out: &mut BytesMut) {
        if !self.up && !matches!(packet, Packet::Connack(_)) {
            oracle.fail("connack", format!("{} was told {packet:?} before CONNACK", self.name));
            return;
        }
        match packet {
            Packet::Connack(ack) if ack.reason == ReasonCode::Success => {
                self.up = true;
                self.last_served_by = self.served_by.replace(self.node);
                if now.is_multiple_of(self.keeps_token_of) {
                    self.token = ack.properties.user_properties.get(TOKEN).map(str::to_owned);
                }
                oracle.accepted(&self.name, self.node, now);
                let (name, present) = (&self.name, ack.session_present);
                oracle.note(
                    now,
                    format_args!("{name} is served at {}, present {present}", self.node),
                );
                let is_marked = ack.properties.user_properties.get("verge-handover").is_some();
                let had_one = self.last_served_by.is_some()
                    && !oracle.diaries.contains_key(name)
                    && self.terms == Terms::LASTING;
                if had_one && !present && !is_marked && self.version.is_v5() {
                    oracle.fail(
                        "session present",
                        format!("{name} lost its session without the mark"),
                    );
                }
                self.note_session(ack.session_present, now, oracle);
                self.accepted(ack.session_present, now, oracle, out);
                out.extend(self.broadcast());
                out.extend(self.recite());
            }
            Packet::Suback(ack) => {
                assert!(ack.reasons.iter().all(|reason| !reason.is_error()));
                self.subscribed = true;
                oracle.subscribed(&self.name, now);
            }
            Packet::Unsuback(_) => {
                (self.subscribed, self.unwanted) = (true, None);
                oracle.subscribed(&self.name, now);
            }
            Packet::Publish(publish) => self.deliver(publish, now, oracle, out),
            Packet::Ack(ack) => self.acknowledged(ack, now, oracle, out),
            Packet::Connack(ack) => {
                self.sent_on = Some(ack.properties.server_reference.unwrap_or_default().into());
            }
            Packet::Disconnect(farewell) => {
                oracle.in_diary(&self.name, Diary::sent_away);
                self.sent_on = farewell.server_reference.map(str::to_owned);
            }
            Packet::Pingresp => {}
            Packet::Connect(_)
            | Packet::Subscribe(_)
            | Packet::Unsubscribe(_)
            | Packet::Pingreq
            | Packet::Auth(_) => panic!("a server does not send {packet:?}"),
        }
        self.publish(now, oracle, out);
    }

    fn accepted(&mut self, present: bool, now: u64, oracle: &mut Oracle, out: &mut BytesMut) {
        if !present {
            if self.subscribed && !self.wants.is_empty() && !oracle.diaries.contains_key(&self.name)
            {
                oracle.session_lost(&self.name, now);
            }
            self.received.clear();
            self.subscribed = self.wants.is_empty();
        }
        let mut all: Vec<(u16, UnderWay)> =
            self.under_way.iter().map(|(id, under_way)| (*id, *under_way)).collect();
        all.sort_by_key(|(_, under_way)| under_way.order);
        for (id, under_way) in all {
            if under_way.node != self.node {
                oracle.resent_elsewhere(under_way.message, under_way.node);
            }
            if !present {
                // The server has forgotten what it received: a released one is over, and the
                // others begin again.
                if under_way.released {
                    self.under_way.remove(&id);
                    continue;
                }
                oracle.resent_to_new_session(under_way.message);
            }
            if under_way.released {
                self.put_ack(AckKind::Pubrel, id, out);
            } else {
                self.put_publish(id, under_way.message, true, now, oracle, out);
            }
        }
        if !self.subscribed {
            self.subscribe(out);
        }
    }

    fn subscribe(&self, out: &mut BytesMut) {
        if let Some(filter) = &self.unwanted {
            return self.unsubscribe(filter, out);
        }
        let request =
            |(filter, qos): &'_ (String, QoS)| (filter.clone(), SubscriptionOptions::at(*qos));
        let wants: Vec<_> = self.wants.iter().map(request).collect();
        let filters: Vec<SubscriptionRequest<'_>> = wants
            .iter()
            .map(|(filter, options)| SubscriptionRequest { filter, options: *options })
            .collect();
        let subscribe = Subscribe {
            packet_id: id_of(SUBSCRIBE_ID),
            subscription_id: None,
            user_properties: UserProperties::NONE,
            filters: SubscribeFilters::from_slice(&filters),
        };
        out.extend_from_slice(&self.encode(&Packet::Subscribe(subscribe)));
    }

    fn deliver(
        &mut self,
        publish: &Publish<'_>,
        now: u64,
        oracle: &mut Oracle,
        out: &mut BytesMut,
    ) {
        if let Some(station) = &mut self.station {
            let denm = crate::components::warnings::Denm::of(publish.payload);
            oracle.note(now, format_args!("{} hears {denm:?} at node {}", self.name, self.node));
            station.heard.take(denm);
        }
        if let Some(script) = &mut self.script {
            script.heard.push(script::Seen {
                topic: publish.topic.into(),
                payload: String::from_utf8_lossy(publish.payload).into(),
                node: self.node,
            });
        }
        if self.station.is_some() || self.script.is_some() {
            return publish
                .packet_id
                .into_iter()
                .for_each(|id| self.put_ack(AckKind::Puback, id.get(), out));
        }
        match publish.packet_id.map(PacketId::get) {
            None => oracle.delivered(&self.name, publish, now),
            Some(id) if publish.qos == QoS::AtLeastOnce => {
                oracle.delivered(&self.name, publish, now);
                self.put_ack(AckKind::Puback, id, out);
            }
            Some(id) => {
                if self.received.insert(id) {
                    oracle.delivered(&self.name, publish, now);
                }
                self.put_ack(AckKind::Pubrec, id, out);
            }
        }
    }

    fn acknowledged(&mut self, ack: &Ack<'_>, now: u64, oracle: &mut Oracle, out: &mut BytesMut) {
        let id = ack.packet_id.get();
        match ack.kind {
            AckKind::Puback => {
                if let Some(station) = self.station.as_mut().filter(|_| !ack.reason.is_error()) {
                    let denm = station.unacknowledged.remove(&id);
                    station.acknowledged.extend(denm.map(|denm| (denm, self.node)));
                }
                if let Some(script) = &mut self.script {
                    script.answered(id, ack.reason, self.node);
                    out.extend(self.recite());
                }
                if let Some(under_way) = self.under_way.remove(&id) {
                    let good = !ack.reason.is_error();
                    oracle.acknowledged(under_way.message, self.node, now, good);
                }
            }
            AckKind::Pubrec => {
                let Some(under_way) = self.under_way.get_mut(&id) else {
                    return self.put_ack(AckKind::Pubrel, id, out);
                };
                let good = !ack.reason.is_error();
                oracle.acknowledged(under_way.message, self.node, now, good);
                if good {
                    under_way.released = true;
                    self.put_ack(AckKind::Pubrel, id, out);
                } else {
                    self.under_way.remove(&id);
                }
            }
            AckKind::Pubcomp => {
                self.under_way.remove(&id);
            }
            AckKind::Pubrel => {
                self.received.remove(&id);
                self.put_ack(AckKind::Pubcomp, id, out);
            }
        }
    }

    fn put_publish(
        &self,
        id: u16,
        message: MessageNo,
        dup: bool,
        now: u64,
        oracle: &mut Oracle,
        out: &mut BytesMut,
    ) {
        oracle.sent(message, now);
        oracle.note(now, format_args!("{} sends {} id={id} dup={dup}", self.name, message.0));
        let (topic, qos) = oracle.what(message);
        let payload = oracle.value(message).map(MessageNo::payload).unwrap_or_default();
        let publish = Publish {
            dup,
            qos,
            retain: topic.starts_with(SIGN),
            topic: &topic,
            packet_id: Some(id_of(id)),
            properties: PublishProperties {
                message_expiry_interval: self.message_expiry_secs.filter(|_| self.version.is_v5()),
                ..PublishProperties::default()
            },
            payload: payload.as_bytes(),
        };
        out.extend_from_slice(&self.encode(&Packet::Publish(publish)));
    }

    fn put_ack(&self, kind: AckKind, id: u16, out: &mut BytesMut) {
        let ack = Ack::new(kind, id_of(id), ReasonCode::Success);
        out.extend_from_slice(&self.encode(&Packet::Ack(ack)));
    }

    fn free_id(&mut self) -> u16 {
        if self.reuses_ids {
            self.next_id = SUBSCRIBE_ID;
        }
        loop {
            // A small range, so that ids are used again soon: a stale one would show.
            self.next_id = if self.next_id >= 20 { 2 } else { self.next_id + 1 };
            if !self.under_way.contains_key(&self.next_id) {
                return self.next_id;
            }
        }
    }

    fn encode(&self, packet: &Packet<'_>) -> BytesMut {
        let mut out = BytesMut::new();
        packet.encode(self.version, &mut out).expect("clients send what they may");
        out
    }
}

fn id_of(id: u16) -> PacketId {
    PacketId::new(id).expect("ids are above zero")
}
