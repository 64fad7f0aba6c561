//! Delays a moved client's publications until its previous nodes have forwarded its earlier ones
//! (its *trail*, see `hub/trail.rs`). This keeps the publisher's order [MQTT-4.6.0-6].
//!
//! | while the barrier is up | result |
//! |---|---|
//! | PUBLISH above QoS 0 | set aside, neither accepted nor acknowledged |
//! | PUBLISH at QoS 0, of class `safety` or for this node only; other packets | handled as usual |
//! | DISCONNECT, or more than can be set aside | the shard stops reading the client |
//! | the connection is lost | what was set aside is discarded; the client resends it |
//! | `handover.hold` has passed | everything proceeds, and the timeout is counted |
//!
//! With `handover.will = "publish"` the barrier also waits for the Will of the client's last
//! connection, every new session opens one, and QoS 0 publications wait too.

use std::collections::BTreeMap;

use bytes::BytesMut;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::scope::Scope;
use verge_mesh_proto::{TrailFrame, TrailWord};
use verge_model::{Class, ClientKey, Millis, Mutation, NodeKey, Now};
use verge_mqtt_proto::{
    DecodeLimits, InboundPublish, Packet, PacketType, ProtocolVersion, Publish, QoS, ResolvedTopic,
    decode,
};

use crate::hub::WILL_HOPS;
use crate::mail::HubMail;
use crate::shard::api::{ConnId, Output};
use crate::shard::connection::streams::api::{StreamEnd, Via};
use crate::shard::publish::Intake;
use crate::shard::turn::Effect;
use crate::shard::{Shard, Timer};

/// A message passes two carriers at most: one out of its region, one into another.
const HOPS_MAX: u8 = 2;

/// Most bytes of a client that are set aside, each packet counted with its place in the list.
const ASIDE_BYTES_MAX: usize = 64 * 1024;

/// Trails that are open, each for `handover.hold` at most.
#[derive(Debug, Default)]
pub(in crate::shard) struct PublishBarriers(BTreeMap<SessionNo, Trail>);

#[derive(Debug, Default)]
struct Trail {
    /// Nodes that are to say that it has passed them, and how far along the way they are.
    awaited: Vec<(NodeKey, u8)>,
    /// Whether the owners of all older logs are to be heard first.
    earlier: bool,
    until: Millis,
    aside: Vec<(Via, Aside)>,
    aside_bytes: usize,
}

#[derive(Debug)]
enum Aside {
    /// Encoded as in MQTT 5.0, without an alias.
    Publish(BytesMut),
    /// The end of a stream.
    Finished,
}

impl PublishBarriers {
    #[inline]
    pub(in crate::shard) fn is_any(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn is_open(&self, no: SessionNo) -> bool {
        self.0.contains_key(&no)
    }

    /// The sessions that wait for a node, and the hop that each has asked it about.
    pub(super) fn waiting_for(&self, node: NodeKey) -> Vec<(SessionNo, u8)> {
        let all =
            self.0.iter().flat_map(|(no, trail)| trail.awaited.iter().map(move |it| (no, it)));
        all.filter(|(_, (asked, _))| *asked == node).map(|(no, (_, hops))| (*no, *hops)).collect()
    }

    /// A session has lost its connection.
    pub(in crate::shard) fn disconnected(&mut self, no: SessionNo) {
        if let Some(trail) = self.0.get_mut(&no) {
            (trail.aside, trail.aside_bytes) = (Vec::new(), 0);
        }
    }
}

/// The old owner.
impl Shard {
    /// A session is sealed before it was known what it had been.
    pub(super) fn trail_unknown(&mut self, no: SessionNo, now: Now) {
        self.open_trail(no, now).earlier = true;
    }

    /// Tells the next owner of a session of its trail, when all that its client published is in the logs.
    pub(super) fn tell_trail(&mut self, no: SessionNo, client: &ClientKey, to: NodeKey) {
        // The logs of one node keep their order.
        if to == self.config.node {
            return;
        }
        let earlier = self.barriers.0.contains_key(&no) && !Mutation::EarlierTrailsUntold.is_on();
        for word in earlier.then_some(TrailWord::Earlier).into_iter().chain([TrailWord::Open]) {
            let frame = Box::new(TrailFrame { client: client.clone(), hops: 0, word });
            self.turn.when_durable(Effect::Trail { to, frame });
        }
    }
}

/// The new owner.
impl Shard {
    /// Lets the publications of a new session wait for the Will of its client's last connection, if
    /// that is still open at another node. This node's hub names the nodes to ask.
    pub(in crate::shard) fn await_will(&mut self, no: SessionNo, client: ClientKey, now: Now) {
        let to = self.config.node;
        self.open_trail(no, now).wait_for(to, WILL_HOPS.start);
        self.turn.outputs.push_back(ask(to, client, WILL_HOPS.start));
    }

    pub(in crate::shard) fn handle_trail(&mut self, from: NodeKey, frame: TrailFrame, now: Now) {
        let TrailFrame { client, hops, word } = frame;
        let Some(no) = self.open_of(&client) else { return };
        let Some(session) = self.sessions.get(&no) else { return };
        // For an owner that is heard when the client has long been served it is too late.
        let in_time = session.moving.claiming().is_some() || self.barriers.0.contains_key(&no);
        match word {
            TrailWord::Open if in_time => {
                self.open_trail(no, now).wait_for(from, 0);
            }
            TrailWord::Earlier if in_time => self.trail_unknown(no, now),
            TrailWord::Passed { carriers } => {
                let Some(trail) = self.barriers.0.get_mut(&no) else { return };
                trail.awaited.retain(|awaited| *awaited != (from, hops));
                let goes_on = (hops < HOPS_MAX || WILL_HOPS.contains(&hops))
                    && !Mutation::CarriersNotAsked.is_on();
                let in_reach =
                    |node: &NodeKey| *node == self.config.node || self.peers.contains(node);
                for to in carriers.into_iter().filter(|node| goes_on && in_reach(node)) {
                    if trail.wait_for(to, hops + 1) {
                        self.turn.outputs.push_back(ask(to, client.clone(), hops + 1));
                    }
                }
                self.watch_trail(no, now);
            }
            TrailWord::Open | TrailWord::Earlier | TrailWord::Ask => {}
        }
    }

    /// Ends the trail of a session, if nobody is left to be heard.
    pub(super) fn watch_trail(&mut self, no: SessionNo, now: Now) {
        let (Some(trail), Some(session)) = (self.barriers.0.get(&no), self.sessions.get(&no))
        else {
            return;
        };
        let mut logs =
            session.moving.segments.iter().filter(|(log, _)| self.peers.contains(&log.node));
        let unheard =
            trail.earlier && logs.any(|(_, log)| log.import.is_asking() && !log.is_silent());
        if trail.awaited.is_empty() && !unheard {
            self.end_trail(no, now);
        }
    }

    /// Who is out of reach is not waited for.
    pub(super) fn trails_lose(&mut self, peer: NodeKey, now: Now) {
        for trail in self.barriers.0.values_mut() {
            trail.awaited.retain(|(node, _)| *node != peer);
        }
        for no in self.barriers.0.keys().copied().collect::<Vec<_>>() {
            self.watch_trail(no, now);
        }
    }

    /// A trail is waited for no longer.
    pub(in crate::shard) fn give_up_trail(&mut self, no: SessionNo, now: Now) {
        if self.sessions.get(&no).is_some_and(|session| !session.is_sealed()) {
            self.shared.counters.order_given_up(1);
        }
        self.end_trail(no, now);
    }

    /// Lets a PUBLISH wait for its client's trail: `None` if it need not, else whether it was read.
    #[cold]
    pub(in crate::shard) fn wait_for_trail(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> Option<bool> {
        let waits =
            publish.qos != QoS::AtMostOnce || self.config.terms.publishes_will_on_takeover();
        let trail = self.barriers.0.get(&no).filter(|_| waits)?;
        let rules = self.shared.rules.for_topic(publish.topic.as_str());
        if rules.class == Class::Safety
            || rules.scope == Scope::Node
            || Mutation::TrailNotAwaited.is_on()
        {
            return None;
        }
        let room = ASIDE_BYTES_MAX.saturating_sub(trail.aside_bytes + size_of::<(Via, Aside)>());
        let Some(packet) = encode_within(publish, room) else {
            return self.hold_for_trail(via.conn, no, now).then_some(false);
        };
        if self.is_within_capabilities(via, publish, now)
            && let Some(trail) = self.barriers.0.get_mut(&no)
        {
            trail.aside_bytes += packet.len() + size_of::<(Via, Aside)>();
            trail.aside.push((via, Aside::Publish(packet)));
        }
        Some(true)
    }

    /// Whether the next packet is a DISCONNECT that waits behind what is set aside.
    #[cold]
    pub(in crate::shard) fn leaves_behind_trail(
        &mut self,
        id: ConnId,
        input: &[u8],
        now: Now,
    ) -> bool {
        let leaves = input.first().is_some_and(|first| first >> 4 == PacketType::Disconnect as u8);
        let Some(no) = self.session_of(id).filter(|_| leaves) else { return false };
        self.barriers.0.get(&no).is_some_and(|trail| !trail.aside.is_empty())
            && self.hold_for_trail(id, no, now)
    }

    /// Whether the end of a stream waits behind what is set aside of it.
    pub(in crate::shard) fn finishes_behind_trail(&mut self, via: Via) -> bool {
        let trail = self.session_of(via.conn).and_then(|no| self.barriers.0.get_mut(&no));
        let trail = trail.filter(|trail| trail.aside.iter().any(|(of, _)| *of == via));
        trail.map(|trail| trail.aside.push((via, Aside::Finished))).is_some()
    }

    /// Reads no more of a client, unless others wait for its acknowledgements: then its trail is given up.
    fn hold_for_trail(&mut self, id: ConnId, no: SessionNo, now: Now) -> bool {
        if self.is_slow(no) {
            self.give_up_trail(no, now);
            return false;
        }
        self.hold(id, no);
        true
    }

    fn open_trail(&mut self, no: SessionNo, now: Now) -> &mut Trail {
        self.barriers.0.entry(no).or_insert_with(|| {
            let until = now.mono + self.config.handover_hold;
            self.timers.set(until, Timer::Trail(no));
            Trail { until, ..Trail::default() }
        })
    }

    fn end_trail(&mut self, no: SessionNo, now: Now) {
        let Some(trail) = self.barriers.0.remove(&no) else { return };
        self.timers.cancel(trail.until, Timer::Trail(no));
        self.shared.counters.publish_waited(
            trail.aside.iter().filter(|(_, it)| matches!(it, Aside::Publish(_))).count(),
        );
        self.say_routed(no, now);
        for (via, aside) in trail.aside {
            // One of them may have ended the connection, and a stream may have been reset.
            if self.session_of(via.conn) != Some(no) || !self.has_stream(via) {
                continue;
            }
            match aside {
                Aside::Publish(packet) => {
                    let pressed = self.shared.router.pressure().is_any();
                    if let Some(publish) = decode_aside(&packet) {
                        self.take_publish(
                            via,
                            no,
                            &publish,
                            Intake { pressed, known: None, has_limits: true },
                            now,
                        );
                    }
                }
                Aside::Finished => {
                    self.handle_stream_end(via.conn, via.stream, StreamEnd::Finished, now)
                }
            }
        }
        if let Some(id) = self.sessions.get(&no).and_then(|session| session.conn) {
            self.free(id);
        }
    }
}

impl Trail {
    /// False if it does already.
    fn wait_for(&mut self, node: NodeKey, hops: u8) -> bool {
        let is_new = !self.awaited.contains(&(node, hops));
        if is_new {
            self.awaited.push((node, hops));
        }
        is_new
    }
}

/// Asks a node to say when the client's trail has passed it.
pub(super) fn ask(to: NodeKey, client: ClientKey, hops: u8) -> Output {
    let frame = Box::new(TrailFrame { client, hops, word: TrailWord::Ask });
    Output::Hub(HubMail::Trail { to, frame })
}

/// A PUBLISH as it is set aside, unless that takes more than `room` bytes.
pub(super) fn encode_within(publish: &InboundPublish<'_>, room: usize) -> Option<BytesMut> {
    let InboundPublish { dup, qos, retain, packet_id, payload, .. } = *publish;
    if payload.len() > room {
        return None;
    }
    let (topic, properties) =
        (publish.topic.as_str(), publish.properties.as_deref().cloned().unwrap_or_default());
    let publish = Publish { dup, qos, retain, topic, packet_id, properties, payload };
    let mut packet = BytesMut::new();
    Packet::Publish(publish).encode(ProtocolVersion::V5, &mut packet).ok()?;
    (packet.len() <= room && decode_aside(&packet).is_some()).then_some(packet)
}

pub(super) fn decode_aside(packet: &[u8]) -> Option<InboundPublish<'_>> {
    let decoded = decode(packet, ProtocolVersion::V5, &DecodeLimits::default());
    let Ok(Some((Packet::Publish(publish), _))) = decoded else { return None };
    let Publish { dup, qos, retain, topic, packet_id, properties, payload } = publish;
    let (topic, properties) = (ResolvedTopic::Given(topic), Some(Box::new(properties)));
    Some(InboundPublish { dup, qos, retain, topic, packet_id, properties, payload })
}
