//! Limits how many packets of one client the shard handles in a turn.
//!
//! One socket read may bring thirty thousand packets, which is milliseconds of work whatever they
//! are. A client therefore gets a chunk (*piece* in the code) of some tens of microseconds, and
//! then backs off (*rests*) until the next turn. The driver keeps the remaining bytes and offers
//! them again after the other clients. If the chunk waits for the store, which may be slower than
//! the shard, the shard [tells the driver](crate::shard::api::Output::Storing).

use verge_model::Now;
use verge_mqtt_proto::codec::fixed_header::FixedHeader;
use verge_mqtt_proto::{BareAck, Burst};

use crate::shard::Shard;
use crate::shard::api::ConnId;
use crate::shard::connection::streams::api::Via;

/// A piece, in messages of a [`Burst`].
pub(in crate::shard) const PIECE: usize = 1_024;

/// A packet that is read by itself counts as so many: a window of 256 publications is less than a piece.
pub(in crate::shard) const PACKET: usize = 3;

/// An acknowledgement as fewer. One that [was due](Intake::was_due) does not count, nor does a [run](crate::shard::delivery::ack_batch) of such.
pub(in crate::shard) const ACK: usize = 2;

/// So many rows of a publication count as one more message: one for a thousand parked sessions is a millisecond's work.
pub(in crate::shard) const ROWS: usize = 4;

/// A client says little while it has had fewer packets than so many in a turn.
pub(super) const SPARSE_PACKETS: usize = 4;

/// So many bytes of rows in a turn are much for one client: more than a window of 256 small publications makes.
const STORED_BYTES_MUCH: usize = 128 * 1024;

/// Whether a client rests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum Rest {
    None,
    /// Until this turn ends.
    Now,
    /// It has, and the driver has not [asked](Shard::take_has_rested) since.
    Over,
}

/// Whose packets were taken last in this turn, and how much of a piece they are.
#[derive(Debug, Default)]
pub(in crate::shard) struct Intake {
    via: Option<Via>,
    taken: usize,
    stored_bytes: usize,
    was_due: bool,
}

/// What a turn had before some packets were taken.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Before {
    /// Of their client's piece.
    taken: usize,
    /// Rows, and effects that wait for them.
    waiting: usize,
    /// Bytes of those rows.
    bytes: usize,
}

impl Intake {
    /// Packets of this stream follow.
    #[inline]
    pub(in crate::shard) fn begin(&mut self, via: Via) {
        if self.via.replace(via) != Some(via) {
            (self.taken, self.stored_bytes) = (0, 0);
        }
    }

    /// Whether this stream has just had its piece.
    pub(in crate::shard) fn is_spent_by(&self, via: Via) -> bool {
        self.taken >= PIECE && self.via == Some(via)
    }

    /// Whether the client whose packet is being handled says little.
    pub(in crate::shard) fn is_sparse(&self) -> bool {
        self.taken < SPARSE_PACKETS * PACKET
    }

    /// Counts the rows of a publication.
    #[inline]
    pub(in crate::shard) fn count_rows(&mut self, rows: usize) {
        self.taken += rows / ROWS;
    }

    /// The packet that is being handled ends a debt. A client has only as many of these as it was sent messages, and if
    /// they waited, so would all who publish to it.
    #[inline]
    pub(in crate::shard) fn was_due(&mut self) {
        self.was_due = true;
    }

    /// Counts the packet at the front of `input`, which has been handled.
    #[inline]
    pub(in crate::shard) fn count_one(&mut self, input: &[u8]) {
        if !std::mem::take(&mut self.was_due) {
            self.taken += if BareAck::at_front(input).is_some() { ACK } else { PACKET };
        }
    }

    /// Counts the messages of a burst.
    #[inline]
    pub(in crate::shard) fn count_burst(&mut self, burst: &Burst<'_>) {
        self.taken += burst.count;
    }
}

impl Shard {
    /// Bytes arrived that were not consumed before. Returns how many are consumed now; the driver
    /// offers the rest again with what follows them, or after [`Output::Feed`](crate::shard::api::Output::Feed).
    pub fn handle_bytes(&mut self, conn: ConnId, input: &[u8], now: Now) -> usize {
        let (mut used, searched) = (0, self.turn.searched);
        self.turn.intake.begin(Via::control(conn));
        let before = self.before_intake();
        // Until it is seen that this client's packets are to be read one by one.
        let (mut has_acks, mut has_bursts) = (true, true);
        loop {
            let (rest, mut step) = (&input[used..], Some(0));
            if has_acks && BareAck::at_front(rest).is_some() {
                step = self.take_acks(conn, rest, now);
                has_acks = step.is_some();
            } else if has_bursts && Burst::is_likely(rest) {
                step = self.take_burst(conn, rest, now);
                has_bursts = step.is_some();
            }
            let step = step.filter(|step| *step > 0).or_else(|| {
                let step = self.next_event(conn, rest, now)?;
                self.turn.intake.count_one(rest);
                Some(step)
            });
            let Some(step) = step else { break };
            used += step;
            if self.turn.intake.taken >= PIECE {
                self.rest(Via::control(conn));
            }
            self.rest_after(Via::control(conn), searched);
        }
        self.arm_connection(conn, now);
        self.turn.end_cause();
        self.note_storing(conn, before, &input[used..]);
        used
    }

    /// How things stand before a client's packets are taken.
    #[inline]
    pub(in crate::shard) fn before_intake(&self) -> Before {
        let turn = &self.turn;
        Before {
            taken: turn.intake.taken,
            waiting: turn.waiting_count(),
            bytes: turn.batch.bytes(),
        }
    }

    /// Notes a client that gives the store much to do: it has more than was taken, or its rows are large.
    #[inline]
    pub(in crate::shard) fn note_storing(&mut self, conn: ConnId, before: Before, left: &[u8]) {
        let turn = &mut self.turn;
        if turn.waiting_count() <= before.waiting || turn.intake.taken <= before.taken {
            return;
        }
        turn.intake.stored_bytes += turn.batch.bytes().saturating_sub(before.bytes);
        let is_much = FixedHeader::is_whole(left) || turn.intake.stored_bytes >= STORED_BYTES_MUCH;
        if is_much && turn.storing.last() != Some(&conn) {
            turn.storing.push(conn);
        }
    }

    /// Lets others have their turn before a client goes on whose publications took long since `before`.
    #[inline]
    pub(in crate::shard) fn rest_after(&mut self, via: Via, before: usize) {
        if self.turn.searched - before >= self.turn.searched_max {
            self.rest(via);
        }
    }

    #[cold]
    fn rest(&mut self, via: Via) {
        if let Some(conn) = self.conns.get_mut(&via.conn)
            && std::mem::replace(&mut conn.rest, Rest::Now) != Rest::Now
        {
            self.turn.feed_next(via);
        }
    }

    /// A turn ends: those who rested go on in the next.
    pub(in crate::shard) fn end_rests(&mut self) {
        self.turn.intake = Intake::default();
        for via in &self.turn.next {
            if let Some(conn) = self.conns.get_mut(&via.conn).filter(|it| it.rest == Rest::Now) {
                conn.rest = Rest::Over;
            }
        }
    }

    /// Whether a client has rested since this was asked last: then it is one that sends more than others, and they
    /// should go first.
    pub fn take_has_rested(&mut self, id: ConnId) -> bool {
        let conn = self.conns.get_mut(&id).filter(|conn| conn.rest == Rest::Over);
        conn.map(|conn| conn.rest = Rest::None).is_some()
    }
}
