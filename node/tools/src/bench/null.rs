//! The null broker: the baseline for the overhead of the others. It only reads, acknowledges and
//! forwards, on one thread, with the load generator's I/O. It forwards a PUBLISH unvalidated, byte
//! for byte.
//!
//! Topics match exactly or by `+` or `#` in a filter's last level; `$share` is round-robin. It
//! keeps no sessions, retained messages or QoS 2 state.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write as _;
use std::net::TcpListener;

use verge_mqtt_proto::codec::fixed_header::FixedHeader;
use verge_mqtt_proto::packet::suback::ReasonCodes;
use verge_mqtt_proto::{
    Ack, AckKind, BareAck, Connack, ConnackProperties, DecodeLimits, Packet, PacketId, Publish,
    QoS, ReasonCode, Suback, Unsuback, decode,
};

use super::net::poll::{SEC, now};
use super::net::{App, Net};

/// Those who want one filter.
#[derive(Default)]
struct Route {
    members: Vec<(usize, QoS)>,
    shared: bool,
    next: usize,
}

/// What is kept of a connection.
#[derive(Default)]
struct Peer {
    next_id: u16,
    /// The last topic, and its routes in this generation.
    topic: String,
    routes: Vec<usize>,
    generation: u64,
}

/// A PUBLISH as it came.
struct Came<'a> {
    bytes: &'a [u8],
    qos: QoS,
    topic: &'a [u8],
    /// Where its packet id stands, above QoS 0.
    packet_id_at: usize,
}

/// First bytes of the acknowledgements that it sends (2.1.2).
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;

/// The null broker.
#[derive(Default)]
struct Null {
    /// This turn's messages, if there is a journal.
    unwritten: Option<Vec<u8>>,
    /// By filter, a last wildcard level cut off.
    index: HashMap<(String, bool), usize>,
    routes: Vec<Route>,
    peers: Vec<Peer>,
    generation: u64,
}

/// Serves until the process ends.
pub(super) fn serve(
    listener: TcpListener,
    mut journal: Option<File>,
    sync: bool,
) -> std::io::Result<()> {
    let mut net = Net::listening(listener)?;
    let mut null =
        Null { generation: 1, unwritten: journal.is_some().then(Vec::new), ..Null::default() };
    loop {
        net.turn(&mut null, now() + SEC);
        // The next turn sends the acknowledgements.
        if let Some((file, bytes)) = journal.as_mut().zip(null.unwritten.as_mut())
            && !bytes.is_empty()
        {
            file.write_all(bytes)?;
            bytes.clear();
            if sync {
                file.sync_data()?;
            }
        }
    }
}

impl Null {
    fn peer(&mut self, id: usize) -> &mut Peer {
        if self.peers.len() <= id {
            self.peers.resize_with(id + 1, Peer::default);
        }
        &mut self.peers[id]
    }

    fn route(&mut self, filter: &str) -> usize {
        let group = filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
        let (filter, shared) = group.map_or((filter, false), |(_, filter)| (filter, true));
        let key = filter.strip_suffix(['+', '#']).unwrap_or(filter);
        let new = self.routes.len();
        let route = *self.index.entry((key.to_owned(), shared)).or_insert(new);
        if route == new {
            self.routes.push(Route { shared, ..Route::default() });
        }
        route
    }

    fn subscribe(&mut self, id: usize, filter: &str, qos: QoS) {
        self.peer(id);
        let route = self.route(filter);
        self.routes[route].members.push((id, qos));
        self.generation += 1;
    }

    fn unsubscribe(&mut self, id: usize, filter: &str) {
        let route = self.route(filter);
        self.routes[route].members.retain(|member| member.0 != id);
        self.generation += 1;
    }

    /// The routes of a topic, as its publisher's last.
    fn resolve(&mut self, id: usize, topic: &[u8]) {
        let generation = self.generation;
        let peer = self.peer(id);
        if peer.generation == generation && peer.topic.as_bytes() == topic {
            return;
        }
        let topic = &*String::from_utf8_lossy(topic);
        let above = topic.rfind('/').map_or("", |at| &topic[..=at]);
        let keys = [(topic, false), (topic, true), (above, false), (above, true)];
        let found =
            |(key, shared): (&str, bool)| self.index.get(&(key.to_owned(), shared)).copied();
        let routes = keys.into_iter().filter_map(found).collect();
        let peer = &mut self.peers[id];
        *peer = Peer { next_id: peer.next_id, topic: topic.to_owned(), routes, generation };
    }

    fn forward(&mut self, net: &mut Net, id: usize, came: &Came<'_>) {
        self.resolve(id, came.topic);
        let version = net.conns[id].version;
        for place in 0..self.peers[id].routes.len() {
            let route = &mut self.routes[self.peers[id].routes[place]];
            let members = if route.shared && !route.members.is_empty() {
                route.next = if route.next + 1 < route.members.len() { route.next + 1 } else { 0 };
                &route.members[route.next..=route.next]
            } else {
                &route.members[..]
            };
            for &(member, granted) in members {
                let qos = granted.min(came.qos);
                let next_id = &mut self.peers[member].next_id;
                *next_id = next_id.checked_add(1).unwrap_or(1);
                let packet_id = PacketId::new(*next_id).filter(|_| qos != QoS::AtMostOnce);
                if (qos, net.conns[member].version) == (came.qos, version) {
                    let out = net.out(member);
                    let at = out.len() + came.packet_id_at;
                    out.extend_from_slice(came.bytes);
                    if let Some(packet_id) = packet_id {
                        out[at..at + 2].copy_from_slice(&packet_id.get().to_be_bytes());
                    }
                } else if let Ok(Some((Packet::Publish(publish), _))) =
                    decode(came.bytes, version, &DecodeLimits::default())
                {
                    net.send(member, &Packet::Publish(Publish { qos, packet_id, ..publish }));
                }
            }
        }
    }
}

impl<'a> Came<'a> {
    /// The whole PUBLISH at the front of `input`, if it has its fields.
    fn at_front(input: &'a [u8]) -> Option<Self> {
        let first = input.first().filter(|first| *first >> 4 == 3)?;
        let qos = QoS::from_bits(first >> 1 & 0b11)?;
        let size = match *input {
            [_, short @ ..=0x7f, ..] => 2 + usize::from(short),
            _ => FixedHeader::decode(input).ok()??.packet_size(),
        };
        let bytes = input.get(..size)?;
        let head = 2 + bytes[1..].iter().take_while(|byte| **byte > 0x7f).count();
        let length = usize::from(u16::from_be_bytes(*bytes[head..].first_chunk()?));
        let packet_id_at = head + 2 + length;
        let topic = bytes.get(head + 2..packet_id_at)?;
        let has_id = qos == QoS::AtMostOnce || packet_id_at + 2 <= size;
        has_id.then_some(Self { bytes, qos, topic, packet_id_at })
    }
}

impl App for Null {
    fn bytes(&mut self, net: &mut Net, id: usize, bytes: &[u8]) -> usize {
        let answer = |net: &mut Net, kind, packet_id: &[u8]| {
            net.out(id).extend_from_slice(&[kind, 2, packet_id[0], packet_id[1]]);
        };
        let mut rest = bytes;
        loop {
            if let Some(ack) = BareAck::at_front(rest) {
                match ack.kind {
                    AckKind::Pubrec => answer(net, PUBREL, &rest[2..]),
                    AckKind::Pubrel => answer(net, PUBCOMP, &rest[2..]),
                    AckKind::Puback | AckKind::Pubcomp => {}
                }
                rest = &rest[BareAck::BYTES..];
            } else if let Some(came) = Came::at_front(rest) {
                match came.qos {
                    QoS::AtMostOnce => {}
                    QoS::AtLeastOnce => answer(net, PUBACK, &rest[came.packet_id_at..]),
                    QoS::ExactlyOnce => answer(net, PUBREC, &rest[came.packet_id_at..]),
                }
                if let Some(unwritten) =
                    self.unwritten.as_mut().filter(|_| came.qos != QoS::AtMostOnce)
                {
                    unwritten.extend_from_slice(came.bytes);
                }
                self.forward(net, id, &came);
                rest = &rest[came.bytes.len()..];
            } else {
                return bytes.len() - rest.len();
            }
        }
    }

    fn packet(&mut self, net: &mut Net, id: usize, packet: &Packet<'_>, _: u64) {
        let mut answer = |kind, packet_id| {
            net.send(id, &Packet::Ack(Ack::new(kind, packet_id, ReasonCode::Success)));
        };
        match packet {
            Packet::Connect(connect) => {
                net.conns[id].version = connect.version;
                let connack = Connack::accepted(false, ConnackProperties::default());
                net.send(id, &Packet::Connack(connack));
            }
            Packet::Ack(ack) => match ack.kind {
                AckKind::Pubrec => answer(AckKind::Pubrel, ack.packet_id),
                AckKind::Pubrel => answer(AckKind::Pubcomp, ack.packet_id),
                AckKind::Puback | AckKind::Pubcomp => {}
            },
            Packet::Subscribe(subscribe) => {
                let mut reasons = Vec::new();
                for request in subscribe.filters.iter() {
                    self.subscribe(id, request.filter, request.options.qos);
                    reasons.push(ReasonCode::granted(request.options.qos));
                }
                let suback = Suback {
                    packet_id: subscribe.packet_id,
                    reasons: ReasonCodes::from_slice(&reasons),
                    properties: Default::default(),
                };
                net.send(id, &Packet::Suback(suback));
            }
            Packet::Unsubscribe(unsubscribe) => {
                let mut reasons = Vec::new();
                for filter in unsubscribe.filters.iter() {
                    self.unsubscribe(id, filter);
                    reasons.push(ReasonCode::Success);
                }
                let unsuback = Unsuback {
                    packet_id: unsubscribe.packet_id,
                    reasons: ReasonCodes::from_slice(&reasons),
                    properties: Default::default(),
                };
                net.send(id, &Packet::Unsuback(unsuback));
            }
            Packet::Pingreq => net.send(id, &Packet::Pingresp),
            Packet::Disconnect(_) => {
                self.closed(net, id);
                net.close(id);
            }
            // A whole one has been read as bytes.
            Packet::Publish(_)
            | Packet::Connack(_)
            | Packet::Suback(_)
            | Packet::Unsuback(_)
            | Packet::Pingresp
            | Packet::Auth(_) => {}
        }
    }

    fn closed(&mut self, _: &mut Net, id: usize) {
        for route in &mut self.routes {
            route.members.retain(|member| member.0 != id);
        }
        self.generation += 1;
        *self.peer(id) = Peer::default();
    }
}
