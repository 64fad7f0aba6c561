//! Reads sockets and decodes packets in place.
//!
//! While a packet is incomplete, a connection's reads append to the shard's scratch buffer. Only
//! the bytes left after the last read are copied. A socket is not read faster than its packets are
//! processed.

use std::io;
use std::ops::Range;
use std::task::{Context, Poll};

use bytes::Buf as _;
use tokio::io::ReadBuf;
use verge_broker_core::shard::Shard;
use verge_broker_core::shard::api::ConnId;
use verge_model::Now;
use verge_mqtt_proto::codec::fixed_header::FixedHeader;

use super::{Driver, End};
use crate::shard::large_writes::LARGE_BYTES;
use crate::shard::tap::Taps;

/// What is read from one socket at once.
pub(in crate::shard) const READ_BYTES: usize = 64 * 1024;

/// How often one connection may read before the others have their turn.
const READS_MAX: usize = 4;

/// Room for all of these reads.
pub(super) const SCRATCH_BYTES: usize = READS_MAX * READ_BYTES;

/// A large packet is given room for so many times what has come of it, so that it is seldom moved. Pages that were
/// not written to take no memory.
const ROOM_TIMES: usize = 16;

impl Driver {
    /// Reads while there is something and it is wanted; ready when the connection is gone.
    pub(super) fn poll_read(&mut self, id: ConnId, cx: &mut Context<'_>) -> Poll<()> {
        let mut left = 0..0;
        let gone = self.read_some(id, &mut left, cx);
        self.keep(id, left);
        gone
    }

    fn read_some(&mut self, id: ConnId, left: &mut Range<usize>, cx: &mut Context<'_>) -> Poll<()> {
        for reads in 0..READS_MAX {
            // The rest of a large packet is worth reading while its beginning lies here.
            let is_enough = reads > 0 && (*left).len() < LARGE_BYTES && self.has_read_enough();
            let congested = self.is_congested();
            let (high, most) = (self.core.output_bytes_high(), self.read_bytes());
            let Some(connection) = self.connections.get_mut(id) else { return Poll::Ready(()) };
            if congested {
                self.paused.push(id);
                return Poll::Pending;
            }
            // A peer that does not read its answers is not read from either.
            let owed = self.core.unwritten(id).map_or(0, |out| out.remaining());
            connection.is_heard |= owed >= high && connection.write_blocked;
            let waits = connection.behind_large || connection.waits_as_flood();
            if connection.floods && self.floods.is_long() && self.core.is_urgent(id) {
                self.floods.promote(id);
            }
            let is_wanted = self.core.wants_bytes(id);
            // A client that waits for CONNACK is read on, up to a backlog, to see whether it gives up.
            let peeks = !is_wanted
                && connection.transport.closes_in_band()
                && self.core.may_be_abandoned(id)
                && connection.partial().len() + (*left).len() < READ_BYTES
                && !connection.transport.has_ended(false);
            if owed >= high || waits || !(is_wanted || peeks) {
                self.look_for_end(id, false);
                return Poll::Pending;
            }
            // Nor one whose packets take longer than to read them; the core asks for those that wait.
            if is_backlog(connection.partial()) {
                return Poll::Pending;
            }
            if is_enough {
                break;
            }
            let mut buf = ReadBuf::new(&mut self.scratch[left.end..][..most]);
            let read = connection.transport.poll_read(cx, &mut buf);
            let count = buf.filled().len();
            let is_busy = connection.transport.translator().is_some_and(|it| it.is_busy());
            let is_all_taken = || {
                !FixedHeader::is_whole(connection.partial())
                    && !FixedHeader::is_whole(&self.scratch[left.clone()])
            };
            let is_heard = count == 0 && !is_busy && is_all_taken();
            connection.is_heard |= is_heard;
            let begins = !connection.has_partial() && (*left).is_empty();
            let Poll::Ready(read) = read else {
                let begun = connection.transport.begun_record_bytes();
                self.note_kept(begun);
                if !self.hearings.is_empty() {
                    self.wake_turn();
                }
                return Poll::Pending;
            };
            self.large.note_read(id, count);
            connection.credit.note_read(&self.scratch[left.end..][..count]);
            let is_bulk = !connection.credit.is_any();
            let now = self.clock.now();
            let moved = connection.transport.moved(now.mono);
            self.lines.note_read();
            if is_bulk {
                self.lines.note_bulk(count);
                self.connections.queue.note_bulk(count);
            }
            self.wake_turn();
            // Whole packets may leave something too: the topics of aliases.
            self.note_kept(count);
            if let Some(moved) = moved {
                self.moved(id, moved, now);
            }
            let ended =
                read.err().or_else(|| (count == 0).then(|| io::ErrorKind::UnexpectedEof.into()));
            match ended {
                // The next read finds the end again.
                Some(error) if peeks && error.kind() == io::ErrorKind::UnexpectedEof => {
                    self.look_for_end(id, true);
                    return Poll::Pending;
                }
                None if begins && self.is_of_a_crowd(self.scratch[left.end]) => {
                    left.end += count;
                    self.put_among_floods(id);
                    return Poll::Pending;
                }
                None => *left = self.take(id, left.start..left.end + count, now),
                Some(error) if is_heard => self.broken(id, &error, now),
                Some(error) => {
                    self.hear_out(id, End::Broken(error), now);
                    return Poll::Pending;
                }
            }
            // A packet that is larger than the scratch buffer gains nothing by reads that follow each other.
            if self.is_live
                && count == READ_BYTES
                && self.connections.is_amid_more_than(id, READ_BYTES)
            {
                self.put_among_floods(id);
                return Poll::Pending;
            }
        }
        self.is_busy = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Tells the core if a client has closed its side behind bytes that are still unread, such as its CONNECT.
    pub(super) fn look_for_end(&mut self, id: ConnId, ask: bool) {
        let connection = self.connections.get_mut(id);
        if connection.is_some_and(|it| it.transport.has_ended(ask)) {
            self.core.handle_input_ended(id, self.clock.now());
            self.wake_turn();
        }
    }

    /// Whether more reads in this turn would keep sparse flows waiting, or only make outputs longer than it writes. Against
    /// the latter, what is stored or mailed has its own bounds.
    pub(super) fn has_read_enough(&self) -> bool {
        self.lines.has_read_enough()
            || (self.large.has_read_enough() && self.core.turn_so_far().is_some())
    }

    /// Gives the core what was read to this part of the scratch buffer; returns the part that is left.
    pub(in crate::shard) fn take(
        &mut self,
        id: ConnId,
        mut read: Range<usize>,
        now: Now,
    ) -> Range<usize> {
        // Twice at most: with the rest of the packet that was begun, and with all if the core waits.
        while let Some(connection) = self.connections.get_mut(id)
            && connection.has_partial()
            && !read.is_empty()
        {
            let mut partial = connection.take_partial();
            let count = lacking(&partial).map_or(read.len(), |lacking| lacking.min(read.len()));
            if partial.capacity() - partial.len() < count {
                partial.reserve(count.max(room_after(&partial)));
            }
            partial.extend_from_slice(&self.scratch[read.start..][..count]);
            read.start += count;
            connection.keep_partial(partial);
            self.feed(id, now);
        }
        let Some(connection) = self.connections.get_mut(id).filter(|_| !read.is_empty()) else {
            return 0..0;
        };
        if connection.is_silent() {
            self.connections.name(id, &self.scratch[read.clone()]);
            self.look_for_end(id, true);
        }
        let bytes = &self.scratch[read.clone()];
        let used = offer((&mut self.core, &mut self.taps), id, bytes, now);
        if let Some(connection) = self.connections.get_mut(id).filter(|_| used > 0) {
            connection.note_spoken();
        }
        if used == read.len() { 0..0 } else { read.start + used..read.end }
    }

    /// Keeps what is left in the scratch buffer, which the next connection reads to.
    pub(in crate::shard) fn keep(&mut self, id: ConnId, left: Range<usize>) {
        if !left.is_empty()
            && let Some(connection) = self.connections.get_mut(id)
            && connection.closing.is_none()
        {
            let left = &self.scratch[left];
            let mut partial = Vec::with_capacity(left.len() + room_after(left));
            partial.extend_from_slice(left);
            connection.keep_partial(partial);
        }
    }

    /// Gives the core what it left.
    pub(super) fn feed(&mut self, id: ConnId, now: Now) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let mut partial = connection.take_partial();
        if connection.is_silent() {
            self.connections.name(id, &partial);
            self.look_for_end(id, true);
        }
        let used = offer((&mut self.core, &mut self.taps), id, &partial, now);
        partial.drain(..used);
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.keep_partial(partial);
        if used > 0 {
            connection.note_spoken();
        }
    }
}

/// Gives bytes to the core, and those that it consumes to the taps.
#[inline]
fn offer((core, taps): (&mut Shard, &mut Taps), id: ConnId, bytes: &[u8], now: Now) -> usize {
    if !taps.is_on() {
        return core.handle_bytes(id, bytes, now);
    }
    taps.before_input(core, id);
    let used = core.handle_bytes(id, bytes, now);
    taps.input(core, id, &bytes[..used], now);
    used
}

/// Whether bytes that the core left are as many as a read, and not for want of more.
fn is_backlog(left: &[u8]) -> bool {
    left.len() >= READ_BYTES && lacking(left).is_none()
}

/// Room for the rest of the packet that these bytes begin, as far as they warrant it: a length is only a client's
/// word.
fn room_after(begun: &[u8]) -> usize {
    let times = if begun.len() < READ_BYTES / 2 { 1 } else { ROOM_TIMES };
    lacking(begun).map_or(0, |lacking| lacking.min(begun.len().saturating_mul(times)))
}

/// How many bytes the packet lacks that these begin, if it is known to lack some.
fn lacking(begun: &[u8]) -> Option<usize> {
    let header = FixedHeader::decode(begun).ok()??;
    header.packet_size().checked_sub(begun.len()).filter(|lacking| *lacking > 0)
}
