//! Fast path for a [`Burst`] of transient messages, handled as one.
//!
//! Whether a message qualifies for the [fast path](crate::shard::publish::fast_acked) depends on
//! its connection, topic and subscribers. These are the same throughout a burst, so the shard
//! checks once. It takes only as much of the burst as every subscriber can receive now, so nothing
//! is queued, dropped or refused. The rest goes to [`handle_publish`](Shard::handle_publish).
//! Clients cannot tell which path a message took.

use verge_access::{Action, Request};
use verge_broker_types::events::EventKind;
use verge_broker_types::ids::SessionNo;
use verge_model::{Class, Now};
use verge_mqtt_proto::session::{Lent, Loan, OrderKey, Receipt};
use verge_mqtt_proto::{
    AckKind, BURST_PACKETS_MAX, BareAck, Burst, BurstPacket, KeptProperties, QoS,
};
use verge_storage::key::LANE_OWN;

use crate::admission::Policy;
use crate::router::Match;
use crate::shard::Shard;
use crate::shard::access::authorize::Check;
use crate::shard::api::{ConnId, StreamNo};
use crate::shard::connection::Conn;
use crate::shard::publish::fast_acked::may_lend;
use crate::topics::{TOPIC_BYTES_MAX, Topic};

/// By how many bytes a packet may grow for a subscriber of MQTT 5.0: the Property Length, and one of its own length.
const GROWTH_BYTES: usize = 2;

impl Shard {
    /// Takes the burst at the front of `input`, and says how many bytes it is; 0 if there is none. `None` if it is
    /// not worth asking again for what follows.
    pub(in crate::shard) fn take_burst(
        &mut self,
        id: ConnId,
        input: &[u8],
        now: Now,
    ) -> Option<usize> {
        let conn = self.conns.get(&id).filter(|conn| conn.wants_bytes())?;
        let publisher =
            conn.session().filter(|_| conn.streams.is_none() && conn.meter.is_none())?;
        let burst = conn.machine.peek_burst(input).filter(|burst| self.is_plain(id, burst))?;
        if !self.may_burst(id, &burst) {
            return None;
        }
        // The first message to a topic finds out who gets it.
        let Some(topic) = self.planner.known_topic(burst.topic) else { return Some(0) };
        let room = self.room_of_all(publisher, &topic, &burst, now);
        let taken =
            burst.first(room).and_then(|burst| self.accept_burst(id, publisher, burst, now));
        if let Some(burst) = &taken {
            self.pass_burst(publisher, &topic, burst);
        }
        self.planner.keep(topic);
        taken.map(|burst| burst.bytes().len())
    }

    /// Whether nothing in the node has a say in such messages just now.
    fn is_plain(&self, id: ConnId, burst: &Burst<'_>) -> bool {
        let extensions = &self.shared.extensions;
        let may_wait =
            || self.turn.is_order_held(id) || extensions.events.is_on(EventKind::Dropped);
        !self.turn.is_full()
            && !self.barriers.is_any()
            && !self.shared.router.pressure().is_any()
            && burst.qos <= self.config.qos_max
            && burst.topic.len() <= TOPIC_BYTES_MAX
            && !extensions.rewrites.of_publish()
            && !extensions.topic_metrics.is_active()
            && (burst.qos == QoS::AtMostOnce || !may_wait())
    }

    /// Whether [admission](crate::admission) would pass every message of the burst unchanged.
    fn may_burst(&mut self, id: ConnId, burst: &Burst<'_>) -> bool {
        let (topic, qos) = (burst.topic, burst.qos.bits());
        let request = Request { action: Action::Publish, topic, qos, retain: false };
        let passed = Policy::try_each(
            #[inline(always)]
            |policy| {
                let passes = match policy {
                    // A connection with such a limit has a meter, and so no bursts.
                    Policy::Size | Policy::Quota | Policy::Rate => true,
                    // Such a topic is not `Topic::is_local_only`, and so has no bursts.
                    Policy::Signature | Policy::Schema => true,
                    // These do not apply to `Origin::Client`.
                    Policy::Ban | Policy::ThingTopic | Policy::Grant => true,
                    Policy::ReservedTopic => !topic.starts_with('$'),
                    Policy::Mountpoint => self.mountpoint(id).is_none(),
                    Policy::Permission if !self.authz.is_active() => true,
                    Policy::Permission => {
                        let conn = self.conns.get_mut(&id).filter(|_| !self.authz.has_remote());
                        conn.is_some_and(|conn| self.authz.check(conn, &request) == Check::Allow)
                    }
                };
                if passes { Ok(()) } else { Err(policy) }
            },
        );
        passed.is_ok()
    }

    /// How many messages of it all who may get one can be sent now.
    fn room_of_all(
        &mut self,
        publisher: SessionNo,
        topic: &Topic,
        burst: &Burst<'_>,
        now: Now,
    ) -> usize {
        let matches = &topic.matches;
        let goes_further = !topic.is_local_only()
            || self.planner.keeps(topic, burst.qos)
            || self.planner.defers(topic, burst.qos);
        let all = match (matches.sole_group(), matches.plain()) {
            (Some(group), _) if group.members().len() <= BURST_PACKETS_MAX => group.members(),
            (None, Some(all)) if !all.is_empty() => all,
            (_, _) => return 0,
        };
        let group = all.first().and_then(|found| found.share.as_deref());
        let Some(author) = self.sessions.get(&publisher).map(|it| self.authors.of(it)) else {
            return 0;
        };
        if goes_further || matches.varies || group.is_some_and(|group| !may_lend(group, author)) {
            return 0;
        }
        let most = self.turn.messages_before_rest(matches.locals.len());
        let room = all.iter().try_fold(most, |room, found| {
            Some(room.min(self.room_of(found, burst, now)?)).filter(|room| *room > 0)
        });
        room.unwrap_or(0)
    }

    fn room_of(&mut self, found: &Match, burst: &Burst<'_>, now: Now) -> Option<usize> {
        let session = self.sessions.get_mut(&found.session)?;
        let conn = self.conns.get_mut(&session.conn?)?;
        let size = burst.packet_bytes_max + GROWTH_BYTES;
        let is_plain = found.tag.is_control()
            && found.subscription_ids.is_empty()
            && conn.session().is_some()
            && conn.streams.is_none()
            && !conn.is_paced()
            && conn.takes_topics_as_they_are()
            && size <= conn.machine.client_packet_bytes_max()
            && self.authz.may_receive(conn, burst.topic, burst.qos.min(found.qos)) == Check::Allow;
        let room = self.config.output_bytes_high.checked_sub(conn.out_len())? / size;
        if !is_plain || burst.qos.min(found.qos) == QoS::AtMostOnce {
            return is_plain.then_some(room);
        }
        if session.is_durable() || self.fanout.has(session.no) || !session.moving.is_at_rest() {
            return None;
        }
        session.outbound.tell_time(now.mono);
        Some(room.min(session.outbound.room_to_pass(size)))
    }

    /// Acknowledges its messages, up to one that is no new one or one too many.
    fn accept_burst<'a>(
        &mut self,
        id: ConnId,
        publisher: SessionNo,
        burst: Burst<'a>,
        now: Now,
    ) -> Option<Burst<'a>> {
        let (conn, session) = (self.conns.get_mut(&id)?, self.sessions.get_mut(&publisher)?);
        let kind = match burst.qos {
            QoS::AtMostOnce => None,
            QoS::AtLeastOnce if conn.machine.open_publishes() == 0 => Some(AckKind::Puback),
            QoS::ExactlyOnce if !session.is_durable() => Some(AckKind::Pubrec),
            QoS::AtLeastOnce | QoS::ExactlyOnce => return None,
        };
        conn.machine.on_packet(now.mono);
        let counted = |conn: &mut Conn, taken: Burst<'a>| {
            conn.count(|traffic| {
                traffic.bytes_in += taken.bytes().len() as u64;
                traffic.messages_in += taken.count as u64;
            });
            taken
        };
        let Some(kind) = kind else { return Some(counted(conn, burst)) };
        let mut count = 0;
        for packet_id in burst.packets().filter_map(|packet| burst.packet_id(packet)) {
            // Either may be asked again about the one at which this ends.
            let is_new = kind == AckKind::Puback
                || conn.machine.on_publish_read(packet_id)
                    && session.received(StreamNo::CONTROL, packet_id, false) == Receipt::Fresh;
            if !is_new {
                break;
            }
            self.spare.lend(&mut conn.out);
            conn.write_bare(BareAck { kind, packet_id });
            count += 1;
        }
        if count > 0 {
            self.turn.dirty.mark(conn.id, &mut conn.grown, count);
        }
        burst.first(count).map(|taken| counted(conn, taken))
    }

    fn pass_burst(&mut self, publisher: SessionNo, topic: &Topic, burst: &Burst<'_>) {
        self.tally.received_many(burst.qos, burst.count);
        self.turn.intake.count_burst(burst);
        self.turn.found_again(burst.count, topic.matches.locals.len());
        let Some(group) = topic.matches.sole_group() else {
            for found in &topic.matches.locals {
                let packets = burst.packets().map(|packet| (packet, None));
                self.send_packets(found, topic.rules.class, burst, packets);
            }
            return;
        };
        let author = self.authors.of(&self.sessions[&publisher]).clone();
        let after = OrderKey { lane: LANE_OWN, seq: self.shared.last_queue_seq() };
        for (packet, member) in burst.packets().zip(group.take(burst.count)) {
            let group = member.share.as_deref();
            let group = group.filter(|_| burst.qos.min(member.qos) == QoS::AtLeastOnce);
            let loan = group.map(|group| {
                Loan::from(Lent {
                    group,
                    publisher: &author,
                    topic: &topic.name,
                    payload: burst.payload(packet),
                    properties: KeptProperties::default(),
                    qos: burst.qos,
                    class: topic.rules.class,
                    expires_at: None,
                    after,
                })
            });
            self.send_packets(member, topic.rules.class, burst, [(packet, loan)].into_iter());
        }
    }

    /// Sends packets to a session that has [room](Self::room_of) for them.
    #[inline]
    fn send_packets<'a>(
        &mut self,
        found: &Match,
        class: Class,
        burst: &Burst<'a>,
        packets: impl Iterator<Item = (BurstPacket<'a>, Option<Loan>)>,
    ) {
        const HAS_ROOM: &str = "it was seen to have room";
        let session = self.sessions.get_mut(&found.session).expect(HAS_ROOM);
        let conn = session.conn.and_then(|id| self.conns.get_mut(&id)).expect(HAS_ROOM);
        let (version, qos) = (conn.version(), burst.qos.min(found.qos));
        self.spare.lend(&mut conn.out);
        let mut count = 0;
        for (packet, loan) in packets {
            let packet_id = match loan {
                None if qos == QoS::AtMostOnce => None,
                None => Some(session.outbound.pass(qos, class).expect(HAS_ROOM)),
                Some(loan) => Some(session.outbound.lend(loan).expect(HAS_ROOM)),
            };
            burst.write(packet, (version, qos, packet_id), &mut conn.out);
            count += 1;
        }
        self.tally.passed(qos, class, count);
        conn.count(|traffic| traffic.messages_out += count as u64);
        conn.grown.note_class(class);
        self.turn.dirty.mark(conn.id, &mut conn.grown, count);
    }
}
