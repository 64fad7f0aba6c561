//! Data streams of a connection: MQTT over QUIC.
//!
//! Every connection has one control stream, the only stream of TCP, TLS and WebSocket. A QUIC
//! client may open more. The shard answers a packet on the stream it came on, and delivers a
//! subscription's messages on the stream where it was made, which the subscription records as a
//! *tag*. Each stream has its own inbound packet identifiers. All streams serve one session.
//!
//! ```text
//!  open ──▶ read (after CONNACK) ──▶ client's FIN: pending output is written ──▶ FIN
//!               │
//!               └── client's RESET or protocol error: closed at once
//! ```
//!
//! | what ends | its subscriptions | its pending deliveries | its received QoS 2 identifiers |
//! |---|---|---|---|
//! | the stream, normally | dropped | dropped | kept, for a repeated PUBLISH |
//! | the stream otherwise, or the connection | detached | sent on the control stream | kept |
//! | the session | dropped | dropped | dropped |
//!
//! A stream ends *normally* by FIN or code 0, or in any way if its session ends with the
//! connection. In the second row the session stays, and a *detached* subscription belongs to the
//! control stream until another stream takes it over.
//!
//! | file | responsibility |
//! |---|---|
//! | [`api`] | stream numbers, end states, error codes |
//! | [`framing`] | incomplete packets read from streams |
//! | `session` | a session's stream state |
//! | `subscribe` | SUBSCRIBE and UNSUBSCRIBE on streams, detached subscriptions |
//! | `lost` | what survives a failed stream |
//! | `deliver` | pending deliveries on several streams |
//! | `received` | inbound QoS 2 identifiers by stream |
//! | `shares` | each stream's share of the Receive Maximum |

pub mod api;
mod deliver;
pub mod framing;
mod lost;
pub(in crate::shard) mod received;
pub(in crate::shard) mod session;
mod shares;
mod subscribe;

use std::collections::BTreeMap;

use verge_model::{Class, Now};
use verge_mqtt_proto::session::StreamTag;
use verge_mqtt_proto::{
    Ack, AckKind, CloseCause, Encode, PacketId, ReasonCode, Stream as Machine, StreamKind,
};

use self::api::{StreamCode, StreamEnd, StreamNo, Via};
pub(in crate::shard) use self::deliver::acknowledges;
pub(in crate::shard) use self::subscribe::unsubscribed;
use crate::shard::Shard;
use crate::shard::access::metering;
use crate::shard::api::{ConnId, Output, Pieces};
use crate::shard::connection::{Conn, reason_strings};
use crate::shard::turn::Effect;
use crate::shard::turn::dirty_outputs::Grown;

/// Most streams of one connection at once, beside the control stream. A driver grants far fewer at
/// first, and more to clients that use a stream for each PUBLISH; beyond this bound a stream is
/// reset with "Quota exceeded" (0x97).
pub const STREAMS_MAX: usize = 256;

/// Most streams with subscriptions that one connection may lose, each remembered in some bytes. With the last the
/// connection ends with "Quota exceeded" (0x97), which costs its session nothing.
pub const LOST_STREAMS_MAX: usize = 1_024;

/// The send priority of the control stream: above that of any message.
const CONTROL_PRIORITY: i32 = Class::ALL.len() as i32;

/// The streams of a connection beside its control stream.
#[derive(Debug, Default)]
pub(in crate::shard) struct Streams {
    /// At most [`STREAMS_MAX`].
    table: BTreeMap<StreamNo, Stream>,
    /// Those on which the client has subscribed.
    tags: BTreeMap<StreamTag, StreamNo>,
}

/// A stream of a connection.
#[derive(Debug)]
pub(in crate::shard) struct Stream {
    kind: StreamKind,
    /// There from the first byte that is read.
    machine: Option<Machine>,
    out: Pieces,
    pub(in crate::shard) grown: Grown,
    /// Whether bytes were offered and left that are not a whole packet.
    partial: bool,
    /// Whether the client will send no more.
    finished: bool,
    /// Given with the first SUBSCRIBE.
    tag: StreamTag,
    /// The most urgent class in `out`.
    class: Option<Class>,
}

impl Shard {
    /// The client opened a stream beside the control stream. Before its CONNECT was accepted it is
    /// not read.
    pub fn handle_stream_open(
        &mut self,
        conn: ConnId,
        stream: StreamNo,
        kind: StreamKind,
        _now: Now,
    ) {
        let Some(state) = self.conns.get_mut(&conn).filter(|_| !stream.is_control()) else {
            return;
        };
        let streams = state.streams.get_or_insert_default();
        if streams.table.contains_key(&stream) {
            return;
        }
        if streams.table.len() >= STREAMS_MAX {
            self.shared.counters.stream_reset("streams_max");
            let code = Some(ReasonCode::QuotaExceeded.into());
            let last = Pieces::default();
            return self.turn.outputs.push_back(Output::CloseStream { conn, stream, last, code });
        }
        streams.table.insert(stream, Stream::new(kind));
    }

    /// Bytes of a stream arrived that were not consumed before. Returns how many are consumed now,
    /// as [`Shard::handle_bytes`] does.
    pub fn handle_stream_bytes(
        &mut self,
        conn: ConnId,
        stream: StreamNo,
        input: &[u8],
        now: Now,
    ) -> usize {
        let via = Via { conn, stream };
        let (mut used, searched) = (0, self.turn.searched);
        self.turn.intake.begin(via);
        let before = self.before_intake();
        while !self.turn.intake.is_spent_by(via)
            && let Some(step) = self.next_stream_event(via, &input[used..], now)
        {
            self.turn.intake.count_one(&input[used..]);
            used += step;
            self.rest_after(via, searched);
        }
        // Each has a piece of its own, so that a busy stream does not keep its client's others unread.
        if self.turn.intake.is_spent_by(via) {
            self.turn.feed_next(via);
        }
        self.turn.end_cause();
        self.note_storing(conn, before, &input[used..]);
        if let Some(state) = self.stream_mut(via) {
            state.partial = used < input.len();
        }
        used
    }

    /// Whether bytes of this stream would be consumed now. If not, leave them in the transport,
    /// whose flow control bounds them; [`Output::FeedStream`] says when.
    #[must_use]
    pub fn wants_stream_bytes(&self, conn: ConnId, stream: StreamNo) -> bool {
        let Some(state) = self.conns.get(&conn).filter(|state| state.wants_stream_bytes()) else {
            return false;
        };
        let has_room = !self.turn.is_full() && !self.turn.intake.is_spent_by(Via { conn, stream });
        has_room && state.stream(stream).is_some_and(|stream| !stream.finished)
    }

    /// The client ended a stream, and all its bytes were offered while they were
    /// [wanted](Self::wants_stream_bytes).
    pub fn handle_stream_end(&mut self, conn: ConnId, stream: StreamNo, end: StreamEnd, now: Now) {
        let via = Via { conn, stream };
        if end == StreamEnd::Finished && self.finishes_behind_trail(via) {
            return;
        }
        let Some(state) = self.stream_mut(via) else { return };
        match end {
            StreamEnd::Finished if state.partial => {
                self.reset_stream(via, StreamCode::INCOMPLETE_PACKET, "incomplete_packet", now);
            }
            StreamEnd::Finished => {
                if std::mem::replace(&mut state.finished, true) {
                    return;
                }
                self.end_stream_state(via, now);
                // Acknowledgements that wait for the disk come before the FIN.
                if self.turn.is_waiting() {
                    self.turn.when_durable(Effect::FinishStream(via));
                } else {
                    self.finish_stream(via);
                }
            }
            StreamEnd::Reset(0) => {
                self.end_stream_state(via, now);
                self.forget_stream(via);
            }
            StreamEnd::Reset(_) => self.lose_stream(via, now),
        }
    }

    /// A stream's output has fallen below half of the high mark.
    pub fn handle_stream_writable(&mut self, conn: ConnId, _stream: StreamNo, now: Now) {
        self.handle_writable(conn, now);
    }

    /// Resets a stream by the driver's own decision, as one that is not read while others are.
    /// `label` is why, for metrics.
    pub fn close_stream(
        &mut self,
        conn: ConnId,
        stream: StreamNo,
        code: StreamCode,
        label: &'static str,
        now: Now,
    ) {
        self.reset_stream(Via { conn, stream }, code, label, now);
    }

    /// Counts a stream that the driver resets after the shard has forgotten it.
    pub fn count_stream_reset(&self, label: &'static str) {
        self.shared.counters.stream_reset(label);
    }

    /// Bytes to write to a data stream; the driver removes what it wrote.
    pub fn stream_output(&mut self, conn: ConnId, stream: StreamNo) -> Option<&mut Pieces> {
        self.stream_mut(Via { conn, stream }).map(|state| &mut state.out)
    }

    /// The driver has written so much of such an output.
    pub fn count_stream_written(&mut self, conn: ConnId, bytes: usize) {
        if let Some(conn) = self.conns.get_mut(&conn) {
            conn.count(|traffic| traffic.bytes_out += bytes as u64);
        }
    }

    /// Bytes that wait to be written to the data streams of a connection.
    #[must_use]
    pub fn stream_output_bytes(&self, conn: ConnId) -> usize {
        self.conns.get(&conn).map_or(0, |conn| conn.stream_outputs().map(Pieces::len).sum())
    }

    /// How urgent a stream's output is, the greater the sooner: the control stream before all, then
    /// by the most urgent message in it. One with answers only goes with commands.
    #[must_use]
    pub fn stream_priority(&self, conn: ConnId, stream: StreamNo) -> i32 {
        if stream.is_control() {
            return CONTROL_PRIORITY;
        }
        let state = self.conns.get(&conn).and_then(|state| state.stream(stream));
        let class = state.and_then(|state| state.class).unwrap_or(Class::Control);
        CONTROL_PRIORITY - 1 - class as i32
    }

    /// Takes one packet off a stream's `input`, as `next_event` does for the control stream.
    fn next_stream_event(&mut self, via: Via, input: &[u8], now: Now) -> Option<usize> {
        let conn = self.conns.get_mut(&via.conn).filter(|conn| conn.wants_stream_bytes())?;
        let Conn { machine, streams, .. } = conn;
        let stream = streams.as_mut()?.table.get_mut(&via.stream)?;
        if stream.finished || input.is_empty() {
            return None;
        }
        if self.turn.is_full() {
            self.turn.feed_next(via);
            return None;
        }
        let kind = stream.kind;
        let reader = stream.machine.get_or_insert_with(|| machine.open_stream(kind));
        match machine.handle_stream_bytes(reader, input, now.mono) {
            Ok(None) => None,
            Ok(Some((event, used))) => {
                let scope = match kind {
                    StreamKind::Data => via,
                    StreamKind::Publish => Via::control(via.conn),
                };
                let read = conn.count_read(&event, used);
                if !self.handle_event(scope, event, now) {
                    metering::take_back(self, via.conn, read);
                    return None;
                }
                Some(used)
            }
            Err(cause) => {
                self.fail_stream(via, cause, now);
                None
            }
        }
    }

    /// Resets a stream for what its client did on it.
    fn fail_stream(&mut self, via: Via, cause: CloseCause, now: Now) {
        tracing::debug!(conn = via.conn.0, stream = via.stream.0, %cause, "stream reset");
        self.reset_stream(via, cause.reason_code().into(), cause.label(), now);
    }

    fn reset_stream(&mut self, via: Via, code: StreamCode, label: &'static str, now: Now) {
        if self.stream_mut(via).is_none() {
            return;
        }
        self.shared.counters.stream_reset(label);
        let Via { conn, stream } = via;
        let (last, code) = (Pieces::default(), Some(code));
        self.turn.outputs.push_back(Output::CloseStream { conn, stream, last, code });
        self.lose_stream(via, now);
    }

    /// Says FIN on a stream that the client has finished, after all that was owed on it.
    pub(in crate::shard) fn finish_stream(&mut self, via: Via) {
        let Some(Stream { out: last, .. }) = self.forget_stream(via) else { return };
        let Via { conn, stream } = via;
        self.count_stream_written(conn, last.len());
        self.turn.outputs.push_back(Output::CloseStream { conn, stream, last, code: None });
    }

    fn forget_stream(&mut self, via: Via) -> Option<Stream> {
        let conn = self.conns.get_mut(&via.conn)?;
        let state = conn.streams.as_mut()?.table.remove(&via.stream)?;
        if let Some(machine) = &state.machine {
            conn.machine.on_stream_closed(machine);
        }
        Some(state)
    }

    /// Whether a stream is there still, if its connection is.
    pub(in crate::shard) fn has_stream(&mut self, via: Via) -> bool {
        via.stream.is_control() || self.stream_mut(via).is_some()
    }

    pub(in crate::shard) fn stream_mut(&mut self, via: Via) -> Option<&mut Stream> {
        self.conns.get_mut(&via.conn)?.streams.as_mut()?.table.get_mut(&via.stream)
    }

    /// Writes an acknowledgement to a stream, unless the stream is over.
    pub(in crate::shard) fn acknowledge_on_stream(
        &mut self,
        via: Via,
        kind: AckKind,
        packet_id: PacketId,
        reason: ReasonCode,
    ) {
        let Some(conn) = self.conns.get_mut(&via.conn) else { return };
        let (version, limit) = (conn.version(), conn.machine.client_packet_bytes_max());
        let mut ack = Ack::new(kind, packet_id, reason);
        if reason.is_error() {
            ack.properties.reason_string = conn.words(reason_strings::of_publish(reason));
        }
        let Conn { machine, streams, .. } = conn;
        let streams = streams.as_mut();
        let Some(stream) = streams.and_then(|streams| streams.table.get_mut(&via.stream)) else {
            return;
        };
        if let Some(reader) = &mut stream.machine {
            machine.on_answer_sent(reader, kind, packet_id, reason);
        }
        // What is larger than the client takes is left out [MQTT-3.1.2-24].
        if ack.encode_within(version, limit, &mut stream.out.own).is_ok() {
            self.mark_stream_dirty(via);
        }
    }

    pub(in crate::shard) fn write_raw_on_stream(&mut self, via: Via, bytes: &[u8]) {
        if let Some(stream) = self.stream_mut(via) {
            stream.out.own.extend_from_slice(bytes);
            self.mark_stream_dirty(via);
        }
    }

    fn mark_stream_dirty(&mut self, via: Via) {
        let streams = self.conns.get_mut(&via.conn).and_then(|conn| conn.streams.as_mut());
        if let Some(stream) = streams.and_then(|streams| streams.table.get_mut(&via.stream)) {
            self.turn.dirty_streams.mark(via, &mut stream.grown, 1);
        }
    }

    /// Panics if a documented relation between a session, its connection and their streams does not
    /// hold.
    pub(in crate::shard) fn check_streams(&self, session: &crate::shard::Session) {
        let conn = session.conn.and_then(|id| self.conns.get(&id));
        let streams = conn.and_then(|conn| conn.streams.as_deref());
        if let Some(kept) = &session.streams {
            kept.check_invariants(session, streams);
        }
        let (Some(conn), Some(streams)) = (conn, streams) else { return };
        assert!(streams.table.len() <= STREAMS_MAX);
        for (tag, no) in &streams.tags {
            assert_eq!(streams.table[no].tag, *tag);
        }
        let machines = streams.table.values().filter_map(|stream| stream.machine.as_ref());
        let open: usize = machines.map(Machine::open_publishes).sum();
        assert_eq!(open, conn.machine.open_publishes_on_streams());
        conn.machine.check_invariants();
    }

    /// The connection is accepted: its streams may be read.
    pub(in crate::shard) fn feed_streams(&mut self, conn: ConnId) {
        let Some(streams) = self.conns.get(&conn).and_then(|conn| conn.streams.as_ref()) else {
            return;
        };
        for stream in streams.table.keys() {
            self.turn.outputs.push_back(Output::FeedStream { conn, stream: *stream });
        }
    }
}

impl Stream {
    fn new(kind: StreamKind) -> Self {
        Self {
            kind,
            machine: None,
            out: Pieces::default(),
            grown: Grown::default(),
            partial: false,
            finished: false,
            tag: StreamTag::CONTROL,
            class: None,
        }
    }
}

impl Conn {
    /// Bytes of the topics that have aliases, in both directions and on all streams.
    pub(in crate::shard) fn alias_bytes(&self) -> usize {
        let streams = self.streams.iter().flat_map(|streams| streams.table.values());
        let machines = streams.filter_map(|stream| stream.machine.as_ref());
        let ours = self.aliases.as_ref().map_or(0, |aliases| aliases.bytes());
        ours + self.machine.alias_bytes() + machines.map(Machine::alias_bytes).sum::<usize>()
    }

    fn stream(&self, no: StreamNo) -> Option<&Stream> {
        self.streams.as_ref()?.table.get(&no)
    }
}
