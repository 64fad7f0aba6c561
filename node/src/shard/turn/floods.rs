//! Splits unbounded work into chunks: clients that send more than their share of a turn, and storms
//! of clients that subscribe, ping, disconnect or time out together.
//!
//! The shard polls its sockets between chunks, as FQ-CoDel serves sparse flows before backlogged
//! ones (RFC 8290, 1.3). There is no backoff, because a gateway may legitimately send that much.
//! When other clients keep the shard busy, this work gets as much time as they used.

use std::time::{Duration, Instant};

use verge_broker_core::shard::api::{ConnId, Pieces};
use verge_model::Now;
use verge_mqtt_proto::PacketType;
use verge_runtime::clock::instant;

use super::Driver;
use super::queue::{LONG_TURN, ROWS_MAX};
use crate::shard::connection::CLOSE_LINGER;
use crate::shard::once_more::OnceMore;
use crate::shard::read_priority::Credit;

/// While so many connections wait with what was read of them, reads are [short](SHORT_READ_BYTES).
const FLOODS_READ_WHOLE: usize = 64;

/// What each of them then keeps at most, beside a packet that is not whole, in bytes.
const SHORT_READ_BYTES: usize = 4 * 1024;

/// What thousands say at once when they have come back together, or go.
const OF_NO_MESSAGE: [PacketType; 4] =
    [PacketType::Subscribe, PacketType::Unsubscribe, PacketType::Pingreq, PacketType::Disconnect];

/// So many connections that wait are a crowd.
const CROWD_MIN: usize = 256;

/// And so many while messages go through the node.
const CROWD_BESIDE_OTHERS_MIN: usize = 4;

/// How late a timer may be since a crowd that times out waits for the writer.
const TIMERS_LATE_MAX: Duration = Duration::from_secs(1);

/// For how long a client that waits to be read does not time out.
const EXCUSED: Duration = Duration::from_millis(200);

impl Driver {
    /// Does what is due, or a piece of it. To delete a session's rows takes longer than to end it, and stored messages
    /// would wait behind those of a whole crowd: beside others it goes on when the writer has caught up.
    pub(super) fn take_timeouts(&mut self, now: Now) {
        let due = self.core.poll_timeout().filter(|due| *due <= now.mono);
        let may_wait = due.is_some_and(|due| now.mono < due + TIMERS_LATE_MAX);
        self.timers_behind.take_if(|it| !may_wait || self.writer.has_caught_up(*it));
        self.is_overdue = false;
        if due.is_some() && self.timers_behind.is_none() {
            self.excuse_unread(now);
            let connections = self.core.connection_count();
            self.core.handle_timeout(now);
            self.is_overdue = self.core.poll_timeout().is_some_and(|due| due <= now.mono);
            if self.is_overdue && self.is_live && self.core.connection_count() < connections {
                self.timers_behind = self.writer.backlog();
            }
        }
        self.is_overdue |= self.connections.end_lingering(now.mono);
        self.is_busy |= self.is_overdue;
    }

    /// A client whose bytes this shard has not come to is not silent.
    fn excuse_unread(&mut self, now: Now) {
        if self.excuse_due <= now.mono {
            let unread =
                self.connections.queue.iter().chain(self.floods.iter()).chain(&self.paused);
            for id in unread.chain(self.storing.iter().map(|(_, id)| id)).chain(&self.unfed) {
                self.core.note_unread(*id, now.mono + EXCUSED);
                self.excuse_due = now.mono + EXCUSED / 2;
            }
        }
    }

    /// Lets a connection wait, unread, until the others who flood have had a piece.
    pub(in crate::shard) fn put_among_floods(&mut self, id: ConnId) {
        let connection = self.connections.get_mut(id);
        if connection.is_some_and(|it| !std::mem::replace(&mut it.floods, true)) {
            match self.floods.is_long() && self.core.is_urgent(id) {
                true => self.floods.push_urgent(id),
                false => self.floods.push(id, Credit::default()),
            }
        }
    }

    /// Gives the core what it would not take before, while others can take what comes of it. What is long work
    /// is left for [`Self::catch_up`], and floods for [`Self::take_flood`].
    pub(super) fn feed_waiting(&mut self, now: Now) {
        while !self.is_congested()
            && let Some(conn) = self.unfed.pop_front()
        {
            let has_rested = self.core.take_has_rested(conn);
            let is_long = self.core.take_is_long(conn);
            if self.connections.get_mut(conn).is_some_and(|it| it.behind_writer) {
                continue;
            }
            if is_long && self.is_live && self.connections.try_put_last(conn) {
                continue;
            }
            // Backpressure releases thousands at once, and their subscriber gets one page a turn.
            if has_rested || (self.core.turn_rows() >= ROWS_MAX && !self.core.is_urgent(conn)) {
                self.put_among_floods(conn);
                continue;
            }
            self.is_busy |= self.core.is_behind(conn);
            self.feed(conn, now);
            self.wake_reader(conn);
            self.again = true;
        }
    }

    /// Lets a connection that makes rows wait, unread, if the writer is behind. It makes them faster than they are
    /// written, and all others' acknowledgements would wait for as many as the writer's queue holds.
    pub(super) fn put_behind_writer(&mut self, id: ConnId) {
        if let Some(backlog) = self.writer.backlog()
            && let Some(connection) = self.connections.get_mut(id)
            && !std::mem::replace(&mut connection.behind_writer, true)
        {
            self.storing.push_back((backlog, id));
        }
    }

    /// Lets those go on for whom the writer has caught up.
    pub(super) fn follow_writer(&mut self) {
        while let Some((_, id)) = self.storing.pop_front_if(|it| self.writer.has_caught_up(it.0)) {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.behind_writer = false;
                self.put_among_floods(id);
            }
        }
    }

    /// Whether a packet with this first byte is about no message, and many others wait behind it. To read one takes a
    /// tenth of what to answer it takes, so that a crowd is read as fast as it comes, and messages pass it.
    pub(super) fn is_of_a_crowd(&self, first: u8) -> bool {
        let least = if self.is_live { CROWD_BESIDE_OTHERS_MIN } else { CROWD_MIN };
        OF_NO_MESSAGE.iter().any(|kind| first >> 4 == *kind as u8)
            && self.connections.queued() + self.floods.len() >= least
    }

    /// Lets a connection say its last and end. Those of a crowd that times out wait among the floods: as others
    /// they would make turns long, which gives the timers more time, which end more.
    pub(in crate::shard) fn close(&mut self, id: ConnId, last: Pieces, now: Now) {
        self.connections.begin_close(id, last, now.mono + CLOSE_LINGER);
        if (self.is_overdue || self.shortage.is_some()) && self.is_live {
            self.put_among_floods(id);
        } else {
            self.connections.wake(id);
        }
    }

    /// Until when pieces follow each other, now that the others were served; `None` for one piece.
    pub(super) fn floods_until(&self) -> Option<Instant> {
        let (began, now) = (self.turn_began?, instant());
        (now - began >= LONG_TURN).then(|| now + (now - began))
    }

    /// How much one read may bring.
    pub(super) fn read_bytes(&self) -> usize {
        if self.floods.len() + self.storing.len() < FLOODS_READ_WHOLE {
            super::READ_BYTES
        } else {
            SHORT_READ_BYTES
        }
    }

    /// Whether there is such work, and it may be done.
    pub(super) fn has_floods(&self) -> bool {
        self.is_overdue || (self.floods.len() > 0 && !self.is_congested())
    }

    /// Gives the next connection its piece, for a turn to send. Timers have theirs in each turn.
    pub(super) fn take_flood(&mut self, once_more: &OnceMore) {
        if !self.is_congested()
            && let Some(id) = self.floods.pop()
            && let Some(connection) = self.connections.get_mut(id)
        {
            connection.floods = false;
            // It comes back when what it caused is written.
            if connection.behind_large {
                return;
            }
            self.large.note_sender(id, connection.partial().len());
            self.is_busy = true;
            self.go_on_with(id, once_more);
        }
    }
}
