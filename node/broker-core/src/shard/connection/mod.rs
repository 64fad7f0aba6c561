//! Per-connection state: the protocol machine, the output buffer and the client's identity.
//!
//! Owns the `Shard` fields `conns`, `listeners`, `spare`, `positions` and `repeats`. The driver
//! calls it for output and stream I/O. `dispatch` and every other subsystem except `replication`
//! call it, mostly to acknowledge a packet, mark output or disconnect a client.
//!
//! | file | responsibility |
//! |---|---|
//! | `buffer_pool` | output buffers, lent to connections while they write |
//! | `connack` | fits CONNACK into a small Maximum Packet Size |
//! | `listener` | settings shared by the connections of a listener |
//! | `positions` | the last position that each client reported |
//! | `reason_strings` | human-readable texts for reason codes |
//! | `streams/` | data streams of MQTT over QUIC |
//! | `vectored_output` | large payloads shared between outputs |

pub(super) mod buffer_pool;
mod connack;
pub(super) mod listener;
pub(super) mod positions;
pub(super) mod reason_strings;
pub mod streams;
pub(super) mod vectored_output;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::memory::Memory;
use verge_model::wire::API_LISTENER;
use verge_model::{ClientKey, Now, UnixMillis};
use verge_mqtt_proto::topic::alias::OutboundAliases;
use verge_mqtt_proto::{
    Ack, AckKind, BareAck, CloseCause, CloseReason, Connection, Encode, FarewellWords, PacketId,
    ProtocolVersion, ReasonCode,
};

use crate::keep_alive::KeepAliveMail;
use crate::shard::access::authenticate::Authentication;
use crate::shard::access::guard::Guard;
use crate::shard::access::metering;
use crate::shard::access::publish_limits::Meter;
use crate::shard::api::{ConnId, ConnectionInfo, Output, PIECES_BYTES};
use crate::shard::connection::streams::Streams;
use crate::shard::connection::streams::api::Via;
use crate::shard::connection::vectored_output::Payloads;
use crate::shard::publish::set_options;
use crate::shard::subscribe::replay_pace::Replay;
use crate::shard::turn::deadline::Due;
use crate::shard::turn::dirty_outputs::Grown;
use crate::shard::turn::read_budget::Rest;
use crate::shard::{Listener, Shard, Timer};
use crate::spread::Numbered;

/// Who speaks through a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum Phase {
    /// Nobody said CONNECT yet.
    Fresh,
    /// CONNECT came, and its client was challenged to prove who it is.
    Authenticating,
    /// CONNECT came; an earlier owner of the session, or the disk, is awaited.
    Waiting,
    /// A session is served.
    Serving(SessionNo),
}

/// A connection.
#[derive(Debug)]
pub(in crate::shard) struct Conn {
    pub(in crate::shard) id: ConnId,
    pub(in crate::shard) machine: Connection,
    pub(in crate::shard) listener: Arc<Listener>,
    pub(in crate::shard) peer: SocketAddr,
    /// Boxed, so that a client without access state pays one word.
    pub(in crate::shard) guard: Option<Box<Guard>>,
    pub(in crate::shard) out: BytesMut,
    /// What is written between these bytes, if its transport writes several pieces at once.
    payloads: Option<Box<Payloads>>,
    /// There once the client is accepted, if it takes topic aliases.
    pub(in crate::shard) aliases: Option<Box<OutboundAliases>>,
    pub(in crate::shard) grown: Grown,
    /// Streams beside the control stream; most transports have none.
    pub(in crate::shard) streams: Option<Box<Streams>>,
    pub(in crate::shard) phase: Phase,
    pub(in crate::shard) client: Option<ClientKey>,
    /// There while the client has something to prove, and for one that may do so again.
    pub(in crate::shard) auth: Option<Box<Authentication>>,
    /// There once the client is accepted, if what it publishes is metered.
    pub(in crate::shard) meter: Option<Box<Meter>>,
    pub(in crate::shard) replay: Replay,
    /// Whether its client is not read from, since a subscriber's queue has little room.
    pub(in crate::shard) held: bool,
    pub(in crate::shard) rest: Rest,
    /// Whether its session had no room for one more long filter, and may still have none.
    pub(in crate::shard) has_long_filters: bool,
    pub(in crate::shard) clean_start: bool,
    /// Whether the client brought no ClientId and was given one.
    pub(in crate::shard) client_id_assigned: bool,
    pub(in crate::shard) keep_alive_secs: u16,
    pub(in crate::shard) connected_at: UnixMillis,
    armed: Due,
}

impl Conn {
    pub(in crate::shard) fn new(
        id: ConnId,
        info: ConnectionInfo,
        listener: Arc<Listener>,
        now: Now,
    ) -> Self {
        Self {
            id,
            machine: Connection::new(Arc::clone(&listener.machine), now.mono),
            listener,
            peer: info.peer,
            guard: info.certificate_subject.map(Guard::with_certificate),
            out: BytesMut::new(),
            payloads: None,
            aliases: None,
            grown: Grown::default(),
            streams: None,
            phase: Phase::Fresh,
            client: None,
            auth: None,
            meter: None,
            replay: Replay::default(),
            held: false,
            rest: Rest::None,
            has_long_filters: false,
            clean_start: false,
            client_id_assigned: false,
            keep_alive_secs: 0,
            connected_at: now.wall,
            armed: Due::NEVER,
        }
    }

    /// The session this connection serves.
    pub(in crate::shard) fn session(&self) -> Option<SessionNo> {
        match self.phase {
            Phase::Serving(no) => Some(no),
            Phase::Fresh | Phase::Authenticating | Phase::Waiting => None,
        }
    }

    /// Whether the admin API made it for one call.
    pub(in crate::shard) fn is_of_api(&self) -> bool {
        &*self.listener.name == API_LISTENER
    }

    /// Whether it is one of the node's `[[radios]]`.
    pub(in crate::shard) fn is_radio(&self) -> bool {
        &*self.listener.name == verge_model::wire::RADIO_LISTENER
    }

    pub(in crate::shard) fn wants_bytes(&self) -> bool {
        self.phase != Phase::Waiting && !self.is_paused()
    }

    /// Whether bytes of its further streams would be consumed now.
    fn wants_stream_bytes(&self) -> bool {
        self.session().is_some() && !self.is_paused()
    }

    #[inline]
    fn is_paused(&self) -> bool {
        let awaits_answer =
            || self.guard.as_ref().is_some_and(|guard| guard.is_paused || guard.is_throttled);
        self.replay.paused || self.held || self.rest == Rest::Now || awaits_answer()
    }

    /// Whether topics are written without an alias, and without removing a mountpoint.
    #[inline]
    pub(in crate::shard) fn takes_topics_as_they_are(&self) -> bool {
        self.aliases.is_none() && self.mountpoint().is_none()
    }

    /// The version the client speaks; before CONNECT, any.
    pub(in crate::shard) fn version(&self) -> ProtocolVersion {
        self.machine.version().unwrap_or(ProtocolVersion::V4)
    }

    /// The words, if the client wants to read any beside CONNACK and DISCONNECT [MQTT-3.1.2-29].
    pub(in crate::shard) fn words<'a>(&self, words: Option<&'a str>) -> Option<&'a str> {
        words.filter(|_| self.machine.client_wants_problem_information())
    }

    /// Writes a packet, if the client takes packets of its size; else the packet is left out, as
    /// the standard asks [MQTT-3.1.2-24]. Returns whether it was written.
    pub(in crate::shard) fn write<P: Encode>(&mut self, packet: &P) -> bool {
        let limit = self.machine.client_packet_bytes_max();
        packet.encode_within(self.version(), limit, &mut self.out).is_ok()
    }

    /// As [`write`](Self::write), for an acknowledgement that is a success.
    #[inline]
    pub(in crate::shard) fn write_bare(&mut self, ack: BareAck) {
        if self.machine.client_packet_bytes_max() >= BareAck::BYTES {
            self.out.extend_from_slice(&ack.to_bytes());
        }
    }
}

impl Numbered for Conn {
    type Number = ConnId;

    fn number(&self) -> ConnId {
        self.id
    }
}

impl Shard {
    /// Takes one packet off `input`; `None` if there is no whole one, or the connection cannot go
    /// on now, or ended.
    pub(in crate::shard) fn next_event(
        &mut self,
        id: ConnId,
        input: &[u8],
        now: Now,
    ) -> Option<usize> {
        if self.barriers.is_any() && self.leaves_behind_trail(id, input, now) {
            return None;
        }
        let conn = self.conns.get_mut(&id)?;
        if !conn.wants_bytes() || input.is_empty() {
            return None;
        }
        if self.turn.is_full() {
            self.turn.feed_next(Via::control(id));
            return None;
        }
        match conn.machine.handle_bytes(input, now.mono) {
            Ok(None) => {
                if input.len() > PIECES_BYTES && self.shared.memory.is_full() {
                    self.end_for_memory(id, now);
                }
                None
            }
            Ok(Some((event, used))) => {
                let read = conn.count_read(&event, used);
                if !self.handle_event(Via::control(id), event, now) {
                    metering::take_back(self, id, read);
                    return None;
                }
                Some(used)
            }
            Err(reason) => {
                self.close_for(id, &reason, now);
                None
            }
        }
    }

    /// The node's memory. While it is full the driver [ends](Self::end_for_memory) those who have sent
    /// more than [`PIECES_BYTES`] of a packet and not its end, and those who hold most otherwise.
    #[must_use]
    pub fn memory(&self) -> &Memory {
        &self.shared.memory
    }

    /// How many connections there are.
    #[must_use]
    pub fn connection_count(&self) -> usize {
        self.conns.len()
    }

    /// Bytes of the topics that have aliases on a connection.
    #[must_use]
    pub fn alias_bytes(&self, id: ConnId) -> usize {
        self.conns.get(&id).map_or(0, Conn::alias_bytes)
    }

    /// Ends a connection for the memory it takes.
    pub fn end_for_memory(&mut self, id: ConnId, now: Now) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let cause = CloseCause::MemoryFull;
        let reason = CloseReason { cause, ..conn.machine.close(cause.reason_code()) };
        self.close_for(id, &reason, now);
    }

    /// The session a connection serves.
    pub(in crate::shard) fn session_of(&self, id: ConnId) -> Option<SessionNo> {
        self.conns.get(&id).and_then(|conn| conn.session())
    }

    /// Ends a connection for a reason of its machine: says the farewell, then closes.
    fn close_for(&mut self, id: ConnId, reason: &CloseReason, now: Now) {
        let words = if let CloseCause::Server(code) = reason.cause {
            reason_strings::of_close(code).map(Cow::Borrowed)
        } else {
            Some(Cow::Owned(reason.cause.to_string()))
        };
        let words = FarewellWords { reason_string: words.as_deref(), server_reference: None };
        self.close_saying(id, reason, words, now);
    }

    pub(in crate::shard) fn close_saying(
        &mut self,
        id: ConnId,
        reason: &CloseReason,
        words: FarewellWords<'_>,
        now: Now,
    ) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        self.shared.counters.connection_closed(reason.cause.label());
        reason.encode_farewell(words, conn.machine.client_packet_bytes_max(), &mut conn.out);
        tracing::debug!(
            peer = %conn.peer,
            client_id = conn.client.as_ref().map(|client| client.client_id.as_ref()),
            %reason,
            "connection closed"
        );
        self.raise_closed(id, &reason.cause, now);
        self.event_disconnected(id, reason.cause.label(), now);
        self.connection_lost(id, now);
    }

    /// Ends a connection from our side: the farewell its client understands, then the transport.
    pub(in crate::shard) fn disconnect(&mut self, id: ConnId, reason: ReasonCode, now: Now) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let reason = conn.machine.close(reason);
        self.close_for(id, &reason, now);
    }

    /// As [`Shard::disconnect`], with words of one's own.
    pub(in crate::shard) fn disconnect_saying(
        &mut self,
        id: ConnId,
        reason: ReasonCode,
        words: &str,
        now: Now,
    ) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let reason = conn.machine.close(reason);
        let words = FarewellWords { reason_string: Some(words), server_reference: None };
        self.close_saying(id, &reason, words, now);
    }

    /// Writes the last of a connection and forgets it.
    pub(in crate::shard) fn drop_connection(&mut self, id: ConnId, is_over: bool, now: Now) {
        self.free(id);
        set_options::note_client(self, id, KeepAliveMail::Closed);
        let Some(mut conn) = self.conns.remove(&id) else { return };
        if let Some(no) = conn.session() {
            self.barriers.disconnected(no);
            self.drop_held(no);
        }
        if !self.workers.is_empty() {
            use crate::shard::workers::{End, connection_ended};
            connection_ended(self, id, if is_over { End::Left } else { End::Lost });
        }
        if self.shared.things.is_on() {
            crate::shard::things::review(self, id);
        }
        self.turn.order.ended(id);
        self.publishers.ended(id);
        if !self.abandoned.is_empty() {
            self.abandoned.remove(&id);
        }
        self.positions.forget(id, &self.shared.places);
        self.verifications.iter_mut().for_each(|it| it.forget(id));
        self.steering.forget(id);
        self.needs.forget(id, &self.shared.places);
        self.timers.cancel(conn.armed, Timer::Connection(id));
        if conn.traffic().is_some() {
            conn.add_last_traffic(now);
        }
        let last = conn.take_output();
        self.turn.outputs.push_back(Output::Close { conn: id, last, is_over });
    }

    /// Makes sure that the connection's timer fires no later than its next deadline.
    pub(in crate::shard) fn arm_connection(&mut self, id: ConnId, now: Now) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let due = match conn.phase {
            Phase::Waiting => None,
            Phase::Serving(_) if conn.auth.is_some() || conn.may_expire() => {
                conn.next_deadline(now)
            }
            Phase::Fresh | Phase::Authenticating | Phase::Serving(_) => conn.machine.poll_timeout(),
        };
        let Some(due) = due else { return };
        let due = due.max(now.mono);
        self.timers.rearm(&mut conn.armed, due, Timer::Connection(id));
    }

    pub(in crate::shard) fn connection_timeout(&mut self, id: ConnId, now: Now) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.armed = Due::NEVER;
        let waiting = conn.phase == Phase::Waiting;
        if self.authentication_timeout(id, now) || self.access_timeout(id, now) {
            return;
        }
        let Some(conn) = self.conns.get_mut(&id) else { return };
        // The pings of a paused publisher are not read.
        if conn.held || conn.guard.as_ref().is_some_and(|guard| guard.is_throttled) {
            conn.machine.on_packet(now.mono);
        }
        match conn.machine.handle_timeout(now.mono).filter(|_| !waiting) {
            Some(reason) => self.close_for(id, &reason, now),
            None => self.arm_connection(id, now),
        }
    }

    /// This node's own pause is not its client's silence: what the client sent meanwhile is read first.
    pub(in crate::shard) fn postpone_timeout(&mut self, id: ConnId, until: verge_model::Millis) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.armed = Due::NEVER;
            self.timers.rearm(&mut conn.armed, until, Timer::Connection(id));
        }
    }

    /// Writes an acknowledgement.
    pub(in crate::shard) fn acknowledge(
        &mut self,
        via: Via,
        kind: AckKind,
        packet_id: PacketId,
        reason: ReasonCode,
    ) {
        if !via.stream.is_control() {
            return self.acknowledge_on_stream(via, kind, packet_id, reason);
        }
        let Some(conn) = self.conns.get_mut(&via.conn) else { return };
        self.spare.lend(&mut conn.out);
        let mut ack = Ack::new(kind, packet_id, reason);
        if reason.is_error() {
            ack.properties.reason_string = conn.words(reason_strings::of_publish(reason));
        }
        conn.write(&ack);
        match kind {
            AckKind::Puback => conn.machine.on_puback_sent(packet_id),
            AckKind::Pubrec => conn.machine.on_pubrec_sent(packet_id, reason),
            AckKind::Pubcomp => conn.machine.on_pubcomp_sent(packet_id),
            AckKind::Pubrel => {}
        }
        self.turn.mark_dirty(conn);
    }

    pub(in crate::shard) fn write_raw(&mut self, via: Via, bytes: &[u8]) {
        if !via.stream.is_control() {
            return self.write_raw_on_stream(via, bytes);
        }
        if let Some(conn) = self.conns.get_mut(&via.conn) {
            self.spare.lend(&mut conn.out);
            conn.out.extend_from_slice(bytes);
            self.mark_dirty(via.conn);
        }
    }

    pub(in crate::shard) fn mark_dirty(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id) {
            self.turn.mark_dirty(conn);
        }
    }
}
