//! Selects and writes a turn's outputs, and finishes closing connections.

use std::io;
use std::task::{Context, Poll};

use bytes::Buf as _;
use socket2::SockRef;
use tokio::io::ReadBuf;
use verge_broker_core::shard::api::{ConnId, Flow, Growth, Pieces, StreamNo};
use verge_model::Now;
use verge_mqtt_proto::codec::fixed_header::FixedHeader;

use super::large_writes::{LARGE_BYTES, Waits};
use super::read_priority;
use super::turn::{Driver, End, READ_BYTES};
use crate::listener;
use crate::listener::quic::runtime;
use crate::listener::quic::transport::Moved;
use crate::listener::terminal::Translator;
use crate::listener::transport::{Socket, Transport};

/// What an output may grow to while it waits, if memory is short: as much as a new buffer has room for.
const WAITING_BYTES_WHILE_SHORT: usize = 4 * 1024;

/// And at any time this part of the high mark, above which QoS 0 is dropped: it may yet grow by a piece.
const WAITING_PART: usize = 4;

impl Driver {
    /// Writes sparse outputs, and some of those that [wait](super::write_queues).
    pub(super) fn flush(&mut self, now: Now) {
        let mut has_written = false;
        while let Some((id, growth)) = self.core.poll_dirty() {
            has_written |= self.write_or_wait(id, growth, now);
        }
        while let Some((id, stream, growth)) = self.core.poll_dirty_stream() {
            self.write_stream_or_wait(id, stream, growth, now);
        }
        if has_written && self.has_unwritten() && self.lines.is_beside_sparse() {
            self.courtesy.offer();
        }
        self.write_lines(now);
        self.write_large(now);
        let high = self.connections.owed.high(self.outputs.one, self.outputs.total);
        self.core.set_output_bytes_high(high);
    }

    /// Whether outputs wait for a later turn.
    pub(super) fn has_unwritten(&self) -> bool {
        !self.lines.is_empty() || !self.large.is_empty()
    }

    /// An output of so many bytes does not stay in its line.
    fn waiting_bytes_max(&self) -> usize {
        let most =
            if self.core.memory().is_short() { WAITING_BYTES_WHILE_SHORT } else { LARGE_BYTES };
        most.min(self.core.output_bytes_high() / WAITING_PART)
    }

    /// A connection's output has grown; true if it is written at once.
    fn write_or_wait(&mut self, id: ConnId, mut growth: Growth, now: Now) -> bool {
        let (Some(connection), Some(out)) = (self.connections.get_mut(id), self.core.unwritten(id))
        else {
            return false;
        };
        if connection.is_large {
            self.large.note_grown();
        } else if out.remaining() >= LARGE_BYTES {
            connection.is_large = true;
            self.large.push(id);
        } else if connection.in_lines.stays(growth.has_warning) {
            self.lines.note_grown();
            if out.remaining() >= self.waiting_bytes_max() {
                self.write(id, now);
            }
        } else {
            self.large.note_small();
            if growth.flow == Flow::Sparse && read_priority::is_message(out.chunk()) {
                self.lines.note_sparse_message(&mut connection.credit, now.mono);
            }
            if growth.flow == Flow::Bulk && connection.credit.spend() {
                growth.flow = Flow::Sparse;
            }
            if self.lines.passes((id, StreamNo::CONTROL), growth) {
                self.write(id, now);
                return true;
            }
            connection.in_lines.join(growth.has_warning);
        }
        false
    }

    /// A stream's output has grown. A large one does not wait, since nothing would hold its publisher back.
    fn write_stream_or_wait(&mut self, id: ConnId, no: StreamNo, growth: Growth, now: Now) {
        let Some(out) = self.core.stream_output(id, no) else { return };
        let is_message = read_priority::is_message(out.unwritten().chunk());
        if out.len() >= self.waiting_bytes_max() {
            self.write_stream(id, no, now);
        } else if self.stream(id, no).is_none_or(|it| it.in_lines.stays(growth.has_warning)) {
            self.lines.note_grown();
        } else if self.lines.passes((id, no), growth) {
            if is_message && let Some(connection) = self.connections.get_mut(id) {
                self.lines.note_sparse_message(&mut connection.credit, now.mono);
            }
            self.write_stream(id, no, now);
        } else if let Some(stream) = self.stream(id, no) {
            stream.in_lines.join(growth.has_warning);
        }
    }

    /// Writes outputs that stand in the lines while the turn has room.
    fn write_lines(&mut self, now: Now) {
        let mut sparingly = false;
        while let Some((id, stream)) = self.lines.pop(sparingly, |(id, stream), of_warnings| {
            self.connections.get_mut(id).is_some_and(|it| it.leave_line(stream, of_warnings))
        }) {
            if stream.is_control() {
                self.write(id, now);
            } else {
                self.write_stream(id, stream, now);
            }
            // What quinn was given has yet to be sent, and nothing passes it there.
            sparingly = self.quic(id).is_some() && runtime::is_behind();
        }
    }

    /// Writes large outputs while the turn has room.
    fn write_large(&mut self, now: Now) {
        self.large.set_beside_sparse(self.lines.is_beside_sparse());
        while let Some(next @ (Waits::Write(id) | Waits::Read(id))) = self.large.pop() {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            match next {
                Waits::Write(_) => {
                    connection.is_large = false;
                    let bytes = self.write(id, now);
                    self.large.note_written(bytes);
                }
                Waits::Read(_) => {
                    connection.behind_large = false;
                    // A piece that it has missed, or what is no packet and must be answered.
                    let left = connection.partial();
                    if FixedHeader::is_whole(left) || FixedHeader::decode(left).is_err() {
                        self.put_among_floods(id);
                    } else {
                        self.wake_reader(id);
                    }
                }
            }
        }
    }

    /// Writes what the transport takes, and says how many bytes; the connection's task goes on when it takes
    /// more.
    pub(super) fn write(&mut self, id: ConnId, now: Now) -> usize {
        if self.taps.is_on() {
            let is_begun = self.connections.get_mut(id).is_some_and(|it| it.write_blocked);
            self.taps.before_write(&mut self.core, id, is_begun, now);
        }
        let (low, is_short) = (self.core.output_bytes_high() / 2, self.core.memory().is_short());
        let (Some(connection), Some(mut out)) =
            (self.connections.get_mut(id), self.core.unwritten(id))
        else {
            return 0;
        };
        let before = out.remaining();
        let is_quic = if let Transport::Quic(transport) = &mut connection.transport {
            transport.set_memory_short(is_short);
            self.has_written_quic = true;
            true
        } else {
            false
        };
        let waker = connection.transport.waker();
        let mut cx = Context::from_waker(&waker);
        let written = loop {
            if connection.is_broken {
                out.advance(before);
                break Poll::Ready(Ok(()));
            }
            if !out.has_remaining() {
                break connection.transport.poll_flush(&mut cx);
            }
            let room = self.large.bytes_a_turn().saturating_sub(before - out.remaining());
            if room == 0 {
                if !std::mem::replace(&mut connection.is_large, true) {
                    self.large.push_rest(id);
                }
                break connection.transport.poll_flush(&mut cx);
            }
            match connection.transport.poll_write(&mut cx, &mut out, room) {
                Poll::Ready(Ok(0)) => break Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(count)) => out.advance(count),
                Poll::Ready(Err(error)) => break Poll::Ready(Err(error)),
                Poll::Pending => break Poll::Pending,
            }
        };
        let after = out.remaining();
        if self.taps.is_on() {
            self.taps.after_write(id, after);
        }
        let (blocked, is_terminal) =
            (written.is_pending(), connection.transport.translator().is_some());
        let was_blocked = std::mem::replace(&mut connection.write_blocked, blocked);
        if blocked && !was_blocked {
            // Only now is it known that the transport keeps what it took earlier.
            let unsent = connection.transport.held().unsent;
            self.note_kept(unsent);
            self.wait_for_room(id);
        } else if is_quic {
            self.note_kept(before - after);
        }
        if blocked || was_blocked {
            let grown = self.connections.owed.set(id, if blocked { after } else { 0 });
            self.note_kept(grown);
        }
        if after == 0 {
            self.core.output_written(id);
        }
        if let Poll::Ready(Err(error)) = written {
            // Whoever closes a socket with bytes unread resets it, so that writing may fail first.
            self.hear_out(id, End::Broken(error), now);
            self.write(id, now);
        } else if (before >= low || was_blocked) && after < low {
            self.core.handle_writable(id, now);
            self.again = true;
            self.wake_reader(id);
        }
        if is_terminal && self.tend_terminal(id) {
            self.wake_reader(id);
        }
        before - after
    }

    /// A connection takes no more. Its socket is given more room if there is some to give, and tells when it has any.
    fn wait_for_room(&mut self, id: ConnId) {
        let has_socket =
            self.connections.get_mut(id).is_some_and(|it| it.transport.socket().is_some());
        let deepens = has_socket && self.connections.owed.deepens(id, self.outputs.total);
        let socket = self.connections.get_mut(id).and_then(|it| it.transport.socket());
        if deepens && let Some(stream) = socket.as_deref().and_then(Socket::of_shard) {
            // 0 is the system's own bound. If it fails, the socket stays as it is.
            let _ = SockRef::from(stream).set_tcp_notsent_lowat(0);
        }
        self.sockets.watch_writes(socket, id);
    }

    /// The end of a connection: its last bytes, the end of this side, and then whatever the peer
    /// still says, since a socket closed with unread bytes would take the last packet back.
    pub(super) fn poll_closing(&mut self, id: ConnId, cx: &mut Context<'_>) -> Poll<()> {
        let Some(connection) = self.connections.get_mut(id) else { return Poll::Ready(()) };
        let Some(closing) = &mut connection.closing else { return Poll::Pending };
        let transport = &mut connection.transport;
        let (scratch, sockets) = (&mut self.scratch[..READ_BYTES], &self.sockets);
        let ended = (|| -> Poll<io::Result<()>> {
            let mut last = closing.last.unwritten();
            while last.has_remaining() {
                let written = transport.poll_write(cx, &mut last, usize::MAX);
                if written.is_pending() {
                    sockets.watch_writes(transport.socket(), id);
                }
                match std::task::ready!(written)? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => last.advance(count),
                }
            }
            if !closing.shut_down {
                std::task::ready!(transport.poll_shutdown(cx))?;
                closing.shut_down = true;
            }
            loop {
                let mut unread = ReadBuf::new(scratch);
                std::task::ready!(transport.poll_read(cx, &mut unread))?;
                if unread.filled().is_empty() {
                    return Poll::Ready(Ok(()));
                }
            }
        })();
        if ended.is_ready() {
            self.connections.remove(id);
            self.wake_turn();
        }
        ended.map(drop)
    }

    /// The client is reached at another address. What it was allowed by its old one it keeps.
    pub(super) fn moved(&mut self, id: ConnId, moved: Moved, now: Now) {
        match moved {
            Moved::To(peer) => {
                tracing::debug!(conn = id.0, %peer, "client moved");
                self.core.handle_moved(id, peer);
            }
            Moved::TooOften => {
                self.core.count_closed("quic_migrations");
                self.broken(id, &io::Error::other("it moved too often"), now);
            }
        }
    }

    /// The transport broke or ended.
    pub(super) fn broken(&mut self, id: ConnId, error: &io::Error, now: Now) {
        tracing::debug!(conn = id.0, %error, "transport ended");
        if self.taps.is_on() {
            self.taps.close(id, &mut Pieces::default(), now);
        }
        if self.connections.get_mut(id).is_some_and(|connection| connection.is_silent()) {
            self.core.count_closed("connect_ended");
        }
        Translator::label_of(error).into_iter().for_each(|label| self.core.count_closed(label));
        match listener::violation(error) {
            None => self.connections.remove(id),
            // The client is told why; WebSocket has it in place.
            Some(violation) => {
                self.core.count_closed(violation.label());
                self.close(id, Pieces::default(), now);
            }
        }
        self.core.handle_closed(id, now);
        self.again = true;
    }
}
