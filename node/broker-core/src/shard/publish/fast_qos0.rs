//! Fast path for QoS 0 between clients of one shard: writes from the publisher's packet directly to
//! the subscribers' output. The message is transient, so it gets no id, timestamp or copy.

use bytes::{Bytes, BytesMut};
use verge_access::Action;
use verge_model::{Class, Now};
use verge_mqtt_proto::{Encode, InboundPublish, PacketId, Publish, QoS};

use crate::drops::Dropped;
use crate::ledger::Qos0Drop;
use crate::meter::property_bytes;
use crate::router::Match;
use crate::shard::Shard;
use crate::shard::access::authorize::Check;
use crate::shard::connection::Conn;
use crate::shard::connection::streams::api::Via;
use crate::shard::connection::vectored_output::is_shared;
use crate::shard::delivery::encode::write_publish;
use crate::shard::delivery::pacing::Load;
use crate::shard::session::Session;
use crate::shard::turn::counters::Tally;
use crate::shared::NodeShared;
use crate::subscribers::Withheld;
use crate::topics::Topic;

/// A PUBLISH as subscribers without identifiers and aliases get it, encoded once for each level those
/// of 5.0 get it at, and those of before. The memory is used again.
#[derive(Debug, Default)]
pub(in crate::shard) struct Frames {
    encoded: [[BytesMut; QoS::ALL.len()]; 2],
    /// Its payload, once it is shared with somebody.
    payload: Option<Bytes>,
}

impl Frames {
    #[inline(always)]
    pub(super) fn clear(&mut self) {
        for frame in self.encoded.as_flattened_mut() {
            frame.clear();
        }
        self.payload = None;
    }

    /// The one copy of the payload, if it is shared.
    #[inline]
    pub(super) fn shared(&mut self, payload: &[u8]) -> Option<&Bytes> {
        let copy = || Bytes::copy_from_slice(payload);
        is_shared(payload).then(|| &*self.payload.get_or_insert_with(copy))
    }

    /// Writes the packet, if the client takes packets of its size.
    pub(super) fn write(&mut self, conn: &mut Conn, class: Class, publish: &Publish<'_>) -> bool {
        conn.grown.note_class(class);
        if let Some(payload) = self.shared(publish.payload) {
            return conn.write_shared(publish, payload);
        }
        let version = conn.version();
        let frame = &mut self.encoded[usize::from(version.is_v5())][publish.qos as usize];
        if frame.is_empty() {
            if publish.encode(version, frame).is_err() {
                return false;
            }
        } else if let Some(packet_id) = publish.packet_id {
            let at = packet_id_at(frame, publish.topic);
            frame[at..at + 2].copy_from_slice(&packet_id.get().to_be_bytes());
        }
        let fits = frame.len() <= conn.machine.client_packet_bytes_max();
        if fits {
            conn.out.extend_from_slice(frame);
            conn.count(|traffic| traffic.messages_out += 1);
        }
        fits
    }
}

impl Shard {
    /// Sends a QoS 0 message to the sessions of this shard that want it; true if nobody else does.
    #[inline(always)]
    pub(super) fn pass_on(
        &mut self,
        topic: &Topic,
        inbound: &InboundPublish<'_>,
        now: Now,
    ) -> bool {
        if self.authz.is_active() || self.shared.subscribers.has_rates() {
            return self.pass_on_checked(topic, inbound, now);
        }
        if topic.matches.locals.len() > 1 {
            return self.pass_on_to_many(topic, inbound, now);
        }
        self.pass_to_each::<false>(topic, inbound, now)
    }

    /// Not inlined: inside the large caller, the loop spills registers for each subscriber.
    #[inline(never)]
    fn pass_on_to_many(&mut self, topic: &Topic, inbound: &InboundPublish<'_>, now: Now) -> bool {
        self.pass_to_each::<false>(topic, inbound, now)
    }

    #[inline(never)]
    fn pass_on_checked(&mut self, topic: &Topic, inbound: &InboundPublish<'_>, now: Now) -> bool {
        self.pass_to_each::<true>(topic, inbound, now)
    }

    /// Without `CHECKS`, no client has permissions, a mountpoint or a rate, and the loop has no code for them.
    #[inline(always)]
    fn pass_to_each<const CHECKS: bool>(
        &mut self,
        topic: &Topic,
        inbound: &InboundPublish<'_>,
        now: Now,
    ) -> bool {
        let publish = || publish_of(topic, inbound, QoS::AtMostOnce, None);
        let locals = &topic.matches.locals;
        let alike = (locals.len() > 1).then(publish);
        let index = self.config.index;
        let mut here = 0;
        self.frames.clear();
        for found in locals.iter().filter(|found| found.shard == index) {
            here += 1;
            // A client that is away, has no CONNACK yet, or ended the stream it asked on, is not
            // there.
            let Some(session) = self.sessions.get(&found.session) else { continue };
            let conn = session.conn.and_then(|id| Some((id, self.conns.get_mut(&id)?)));
            let Some((id, conn)) = conn.filter(|(_, conn)| conn.session().is_some()) else {
                drop_one(&mut self.tally, &self.shared, Qos0Drop::Away, session, topic);
                continue;
            };
            let Some(stream) = conn.stream_of(session, found.tag) else { continue };
            if CHECKS
                && self.authz.may_receive(conn, topic.name.as_str(), QoS::AtMostOnce)
                    != Check::Allow
            {
                self.authz.count_denial(Action::Receive);
                continue;
            }
            let load = || Load {
                class: topic.rules.class,
                bytes: topic.name.as_str().len()
                    + inbound.payload.len()
                    + inbound.properties.as_deref().map_or(0, property_bytes),
            };
            if CHECKS && conn.is_paced() && !conn.takes(load(), None, now) {
                self.shared.subscribers.count(Withheld::Rate);
                continue;
            }
            if stream.is_control() {
                self.spare.lend(&mut conn.out);
            }
            let full = conn.output_len(stream) >= self.config.output_bytes_high;
            let written = if full {
                false
            } else if let Some(publish) = &alike
                && found.subscription_ids.is_empty()
                && conn.aliases.is_none()
                && (!CHECKS || conn.mountpoint().is_none())
                && stream.is_control()
            {
                self.frames.write(conn, topic.rules.class, publish)
            } else {
                let mut own = publish();
                identify(&mut own, found);
                let shared = self.frames.shared(inbound.payload);
                write_publish(conn, stream, topic.rules.class, &mut own, shared)
            };
            if written {
                self.tally.sent(QoS::AtMostOnce);
                match stream.is_control() {
                    true => self.turn.mark_dirty(conn),
                    false => self.mark_grown(Via { conn: id, stream }),
                }
            } else {
                self.spare.take_back(&mut conn.out);
                let reason = if full { Qos0Drop::OutputFull } else { Qos0Drop::TooLarge };
                drop_one(&mut self.tally, &self.shared, reason, session, topic);
            }
        }
        here == locals.len() && topic.is_local_only()
    }
}

/// A client's PUBLISH as a subscriber gets it.
#[inline(always)]
pub(super) fn publish_of<'a>(
    topic: &'a Topic,
    inbound: &InboundPublish<'a>,
    qos: QoS,
    packet_id: Option<PacketId>,
) -> Publish<'a> {
    let properties = inbound.properties.as_deref().cloned().unwrap_or_default();
    let (topic, payload) = (topic.name.as_str(), inbound.payload);
    Publish { dup: false, qos, retain: false, topic, packet_id, properties, payload }
}

/// Adds the identifiers of the subscriptions that matched; most have none.
#[inline(always)]
pub(super) fn identify(publish: &mut Publish<'_>, found: &Match) {
    if !found.subscription_ids.is_empty() {
        publish.properties.subscription_ids.extend_from_slice(&found.subscription_ids);
    }
}

/// Where the packet id of a PUBLISH stands: behind type, Remaining Length and topic (3.3.2).
fn packet_id_at(frame: &[u8], topic: &str) -> usize {
    let more = frame[1..].iter().take_while(|byte| **byte & 0x80 != 0).count();
    2 + more + 2 + topic.len()
}

fn drop_one(
    tally: &mut Tally,
    shared: &NodeShared,
    reason: Qos0Drop,
    session: &Session,
    topic: &Topic,
) {
    let (class, name) = (topic.rules.class, topic.name.as_str());
    tally.dropped_qos0(reason, class);
    let client = &session.client;
    shared.note_example(Dropped::Qos0(reason), class, client, name, QoS::AtMostOnce);
}
