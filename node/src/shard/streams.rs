//! The streams of QUIC connections, polled by their connection's task.
//!
//! The control stream is read last. A client that publishes on another stream and then sends
//! DISCONNECT intends that order, although QUIC does not guarantee it.

use std::collections::VecDeque;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Buf as _;
use verge_broker_core::shard::api::{ConnId, Pieces, Unwritten};
use verge_broker_core::shard::streams::api::{StreamCode, StreamEnd, StreamNo};
use verge_model::{Millis, Now};

use super::turn::{Driver, READ_BYTES};
use crate::listener::quic::QuicTransport;
use crate::listener::quic::streams::{Read, Stream, Streams, Written};
use crate::listener::transport::Transport;

/// Streams taken from one client at once. One that opens and ends them as fast as it can must let
/// others have their turn.
const ACCEPTS_MAX: usize = 32;

/// How often one stream may be read before the others have their turn.
const READS_MAX: usize = 2;

/// How long a client that is heard of may take nothing of a stream while its control stream is
/// written: the rest of the connection shares the window that the stream holds.
const STALL: Duration = Duration::from_secs(10);

/// How long a client is listened for before its stream is given up. One that is out of reach says
/// nothing, and keeps its streams.
const LISTEN: Duration = Duration::from_secs(1);

/// Streams that are not read, oldest first, and when each is given up.
#[derive(Debug, Default)]
pub(super) struct Stalls(VecDeque<(Millis, ConnId, StreamNo)>);

impl Stalls {
    /// When [`Driver::end_stalls`] has something to do.
    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.0.front().map(|(due, ..)| *due)
    }
}

impl Driver {
    pub(super) fn quic(&mut self, id: ConnId) -> Option<&mut QuicTransport> {
        let Transport::Quic(transport) = &mut self.connections.get_mut(id)?.transport else {
            return None;
        };
        Some(transport)
    }

    fn streams(&mut self, id: ConnId) -> Option<&mut Streams> {
        self.quic(id).map(QuicTransport::streams)
    }

    pub(super) fn stream(&mut self, id: ConnId, no: StreamNo) -> Option<&mut Stream> {
        self.streams(id)?.get_mut(no)
    }

    /// Takes new streams, and reads and writes all there are.
    pub(super) fn poll_streams(&mut self, id: ConnId, cx: &mut Context<'_>) {
        if self.quic(id).is_none() {
            return;
        }
        let now = self.clock.now();
        let mut busy = true;
        for _ in 0..ACCEPTS_MAX {
            let Some(transport) = self.quic(id) else { return };
            let Poll::Ready(Ok((no, kind))) = transport.poll_accept(cx) else {
                busy = false;
                break;
            };
            self.core.handle_stream_open(id, no, kind, now);
            self.wake_turn();
        }
        let mut from = StreamNo::CONTROL;
        while let Some(no) = self.streams(id).and_then(|streams| streams.next(from)) {
            from = StreamNo(no.0 + 1);
            if self.stream(id, no).is_some_and(|stream| stream.blocked_since.is_some()) {
                self.write_stream(id, no, now);
                self.wake_turn();
            }
            if self.read_stream(id, no, cx, now) {
                busy = true;
            } else if let Some(Poll::Ready(code)) =
                self.streams(id).map(|it| it.poll_stopped(no, cx))
            {
                self.end_stream(id, no, code, now);
                self.wake_turn();
            }
        }
        if busy {
            cx.waker().wake_by_ref();
        }
    }

    /// Reads a stream while there is something and it is wanted. True if there may be more.
    fn read_stream(&mut self, id: ConnId, no: StreamNo, cx: &mut Context<'_>, now: Now) -> bool {
        for _ in 0..READS_MAX {
            let owed = self.core.stream_output(id, no).map_or(0, |out| out.len());
            if owed >= self.core.output_bytes_high() || !self.core.wants_stream_bytes(id, no) {
                return false;
            }
            if self.streams(id).is_some_and(|streams| streams.framing.has_unseen(no)) {
                self.feed_stream(id, no, &[], now);
                self.wake_turn();
                continue;
            }
            let mut scratch = std::mem::take(&mut self.scratch);
            let read = match self.streams(id) {
                Some(streams) => streams.poll_read(no, cx, &mut scratch[..READ_BYTES]),
                None => Poll::Pending,
            };
            if let Poll::Ready(read) = &read {
                self.lines.note_read();
                self.wake_turn();
                self.take_stream(id, no, read, &scratch, now);
            }
            self.scratch = scratch;
            match read {
                Poll::Ready(Read::Bytes(_)) => {}
                Poll::Ready(Read::End | Read::Reset(_) | Read::Lost) | Poll::Pending => {
                    return false;
                }
            }
        }
        true
    }

    /// Gives the core what was read of a stream, and keeps what it leaves.
    fn take_stream(&mut self, id: ConnId, no: StreamNo, read: &Read, scratch: &[u8], now: Now) {
        match read {
            Read::Bytes(count) => self.feed_stream(id, no, &scratch[..*count], now),
            Read::End => self.core.handle_stream_end(id, no, StreamEnd::Finished, now),
            Read::Reset(code) => self.end_stream(id, no, *code, now),
            Read::Lost => {}
        }
    }

    fn feed_stream(&mut self, id: ConnId, no: StreamNo, read: &[u8], now: Now) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let Transport::Quic(transport) = &mut connection.transport else { return };
        transport.raise_limits(no);
        transport.streams().framing.feed(&mut self.core, id, no, read, now);
        self.note_kept(read.len());
    }

    /// The client reset a stream.
    fn end_stream(&mut self, id: ConnId, no: StreamNo, code: u64, now: Now) {
        self.core.handle_stream_end(id, no, StreamEnd::Reset(code), now);
        self.again = true;
        if let Some(streams) = self.streams(id) {
            streams.remove(no);
        }
        self.note_owed(id, false);
    }

    /// Counts what the streams of a connection are owed, if one `is_slow` or was.
    fn note_owed(&mut self, id: ConnId, is_slow: bool) {
        if is_slow || self.connections.owed.has_slow_streams(id) {
            let Some(last) = self.streams(id).map(|streams| streams.last_bytes()) else { return };
            let owed = self.core.stream_output_bytes(id) + last;
            let grown = self.connections.owed.set_streams(id, owed);
            self.note_kept(grown);
        }
    }

    /// Writes what a stream is owed, and its end.
    pub(super) fn write_stream(&mut self, id: ConnId, no: StreamNo, now: Now) {
        let low = self.core.output_bytes_high() / 2;
        let priority = self.core.stream_priority(id, no);
        let Some(connection) = self.connections.get_mut(id) else { return };
        let Transport::Quic(transport) = &mut connection.transport else { return };
        transport.set_memory_short(self.core.memory().is_short());
        self.has_written_quic = true;
        let waker = transport.waker();
        let streams = transport.streams();
        let Some(stream) = streams.get_mut(no) else { return };
        let mut last = stream.last.take();
        let was_blocked = stream.blocked_since.is_some();
        let out = match &mut last {
            Some(last) => last,
            None => {
                let Some(out) = self.core.stream_output(id, no) else { return };
                stream.set_priority(priority);
                out
            }
        };
        let before = out.len();
        let outcome = write_all(streams, no, &mut Context::from_waker(&waker), out.unwritten());
        let left = out.len();
        if left == 0 {
            *out = Pieces::default();
        }
        if last.is_none() {
            self.core.count_stream_written(id, before - left);
        }
        // The mark may have been lower when it was found full.
        let crossed = last.is_none() && (before >= low || was_blocked) && left < low.min(before);
        let Some(stream) = streams.get_mut(no) else { return };
        match outcome {
            Outcome::Stopped(code) => return self.end_stream(id, no, code, now),
            Outcome::Lost => return,
            Outcome::Taken { any } => {
                stream.blocked_since = match (left > 0, any, stream.blocked_since) {
                    (false, ..) => None,
                    (true, false, Some(since)) => Some(since),
                    (true, ..) => Some(now.mono),
                };
            }
        }
        if left > 0 && !std::mem::replace(&mut stream.watched, true) {
            self.stalls.0.push_back((now.mono + STALL, id, no));
        }
        match last {
            Some(_) if left == 0 => streams.finish(no),
            Some(rest) => stream.last = Some(rest),
            None => {}
        }
        self.note_kept(before - left);
        self.note_owed(id, left > 0);
        if crossed {
            self.core.handle_stream_writable(id, no, now);
            self.again = true;
            self.wake_reader(id);
        }
    }

    /// The core ends a stream: in order after these bytes, or with a code.
    pub(super) fn close_stream(
        &mut self,
        id: ConnId,
        no: StreamNo,
        last: Pieces,
        code: Option<StreamCode>,
        now: Now,
    ) {
        let Some(streams) = self.streams(id) else { return };
        match code {
            Some(code) => {
                streams.reset(no, code.0);
                self.note_owed(id, false);
            }
            None => {
                if let Some(stream) = streams.get_mut(no) {
                    stream.last = Some(last);
                    self.write_stream(id, no, now);
                }
            }
        }
    }

    /// Resets streams whose client took nothing for [`STALL`] while its control stream went on, and
    /// was heard within [`LISTEN`] after that.
    pub(super) fn end_stalls(&mut self, now: Now) {
        while let Some((due, id, no)) = self.stalls.0.front().copied() {
            if due > now.mono {
                return;
            }
            self.stalls.0.pop_front();
            let control_works = self.connections.get_mut(id).is_some_and(|c| !c.write_blocked);
            let Some(transport) = self.quic(id) else { continue };
            let heard = transport.heard();
            let Some(stream) = transport.streams().get_mut(no) else { continue };
            let Some(since) = stream.blocked_since else {
                (stream.watched, stream.heard) = (false, None);
                continue;
            };
            if since + STALL > now.mono || !control_works {
                stream.heard = None;
                self.stalls.0.push_back(((since + STALL).max(now.mono + LISTEN), id, no));
            } else if stream.heard.is_none_or(|before| before == heard) {
                stream.heard = Some(heard);
                self.stalls.0.push_back((now.mono + LISTEN, id, no));
            } else if stream.last.is_some() {
                // The core has forgotten it.
                if let Some(streams) = self.streams(id) {
                    streams.reset(no, StreamCode::STALLED.0);
                }
                self.note_owed(id, false);
                self.core.count_stream_reset("stalled");
            } else {
                self.core.close_stream(id, no, StreamCode::STALLED, "stalled", now);
                self.again = true;
            }
        }
    }
}

/// What came of writing all there is.
enum Outcome {
    Taken { any: bool },
    Stopped(u64),
    Lost,
}

fn write_all(
    streams: &mut Streams,
    no: StreamNo,
    cx: &mut Context<'_>,
    mut out: Unwritten<'_>,
) -> Outcome {
    let mut any = false;
    while out.has_remaining() {
        match streams.poll_write(no, cx, &out) {
            Poll::Ready(Written::Bytes(count)) => {
                out.advance(count);
                any = true;
            }
            Poll::Ready(Written::Stopped(code)) => return Outcome::Stopped(code),
            Poll::Ready(Written::Lost) => return Outcome::Lost,
            Poll::Pending => break,
        }
    }
    Outcome::Taken { any }
}
