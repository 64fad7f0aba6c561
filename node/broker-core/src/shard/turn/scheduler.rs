//! Limits how much backlog the shard sends in one turn.
//!
//! A session whose client is slow or has reconnected has messages in the store. Sending as many as
//! the client accepts takes a few hundred microseconds, and with thousands of such sessions live
//! messages would wait for all of them. The shard therefore serves lagging sessions
//! ([`Outbound::is_behind`](verge_mqtt_proto::session::Outbound::is_behind)) round-robin, longest
//! waiting first, a bounded amount each turn, and reads sockets in between. A session that keeps up
//! is served immediately and never waits here. Lagging clients' acknowledgements are bounded in the
//! same way ([`SETTLED_MAX`](crate::shard::turn::SETTLED_MAX)).
//!
//! ```text
//!   CONNECT, PUBACK,
//!   a page was read ──▶ ready: no 7, no 3, no 12 … ──▶ send, ask for a page ──▶ has more ─┐
//!                              ▲                                                          │
//!                              └──────────────────────────────────────────────────────────┘
//! ```

use std::collections::VecDeque;

use verge_broker_types::ids::SessionNo;
use verge_model::{Millis, Now};

use crate::shard::Shard;
use crate::shard::api::ConnId;
use crate::shard::turn::{SEARCHED_BESIDE_SPARSE_MAX, SEARCHED_MAX, SETTLED_MAX};

/// Messages that are sent in one turn for those that are behind; each is about a
/// microsecond's work, so that a turn is a quarter of a millisecond longer.
pub(in crate::shard) const MESSAGES_A_TURN: usize = 256;

/// Bytes of messages that are sent in one turn to those that are behind: as long as the messages
/// take, at the speed at which memory is copied several times.
pub(super) const BYTES_A_TURN: usize = 256 * 1024;

/// What part of a turn those who are behind have while others are served: a message that comes meanwhile
/// waits for some tens of microseconds. To send to them so few at a time costs a quarter more.
pub(in crate::shard) const PART_BESIDE_OTHERS: usize = 4;

/// Most that is remembered of how the queues of those who are behind have grown.
const GROWN_MAX: usize = 8 * MESSAGES_A_TURN;

/// With so many pending deliveries a client is a consumer, and no vehicle with a command or two.
const URGENT_BACKLOG: usize = 8;

/// What may be done still.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Allowance {
    messages: usize,
    bytes: usize,
}

impl Allowance {
    /// For a turn.
    const TURN: Self = Self { messages: MESSAGES_A_TURN, bytes: BYTES_A_TURN };

    /// For who keeps up: the client's Receive Maximum bounds it.
    pub(super) const ANY: Self = Self { messages: usize::MAX, bytes: usize::MAX };

    /// Whether there is none left.
    #[inline]
    pub(in crate::shard) fn is_spent(self) -> bool {
        self.messages == 0 || self.bytes == 0
    }

    /// How many messages may be read at a time, of so many.
    pub(super) fn page(self, messages_max: usize) -> usize {
        self.messages.clamp(1, messages_max)
    }

    /// A message was read or sent; or several were, of so many bytes.
    #[inline]
    pub(in crate::shard) fn take(&mut self, messages: usize, bytes: usize) {
        self.messages = self.messages.saturating_sub(messages);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// Who is behind, and what may be done for them in this turn.
#[derive(Debug)]
pub(in crate::shard) struct Pace {
    /// Sessions that something may be sent to, the longest waiting first. A session says itself whether
    /// it is here; one that left memory may be.
    ready: VecDeque<SessionNo>,
    left: Allowance,
    /// What may be done in a turn.
    turn: Allowance,
    /// Messages that came for them, less half of those that they could be sent since.
    grown: usize,
}

impl Default for Pace {
    fn default() -> Self {
        let turn = Allowance::TURN;
        Self { ready: VecDeque::new(), left: turn, grown: 0, turn }
    }
}

impl Pace {
    /// Whether a session with a backlog can be sent to.
    pub(in crate::shard) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// A message came for a client that is there, and behind.
    pub(in crate::shard) fn grows(&mut self) {
        self.grown = GROWN_MAX.min(self.grown + 1);
        // However much a turn brings them, it may send them more.
        self.left.messages = GROWN_MAX.min(self.left.messages + 1);
    }
}

impl Shard {
    /// Whether so much comes for those who are behind that they would not catch up in small pieces, or
    /// publishers wait for them.
    #[must_use]
    pub fn must_keep_up(&self) -> bool {
        self.pace.grown > MESSAGES_A_TURN || self.holds.is_anyone_held()
    }

    /// Looks whether messages go through the node just now, and says so. Until it looks again, the shard then
    /// takes long work in small pieces.
    #[inline]
    pub fn look_for_others(&mut self, now: Millis) -> bool {
        self.turn.is_live = self.shared.liveness.is_live(now);
        self.turn.is_live
    }

    /// Says whether others are served too while some are behind: then these have smaller parts of a turn.
    #[inline]
    pub fn set_beside_others(&mut self, beside_others: bool) {
        let part = if beside_others { PART_BESIDE_OTHERS } else { 1 };
        self.reads.beside_others = beside_others;
        self.turn.settled_max = SETTLED_MAX / part;
        self.pace.turn = Allowance { messages: MESSAGES_A_TURN / part, bytes: BYTES_A_TURN / part };
    }

    /// Says whether [sparse](crate::shard::api::Flow::Sparse) messages go through the shard: then who publishes to many has
    /// shorter pieces.
    #[inline]
    pub fn set_beside_sparse(&mut self, beside_sparse: bool) {
        self.turn.searched_max =
            if beside_sparse { SEARCHED_BESIDE_SPARSE_MAX } else { SEARCHED_MAX };
    }

    /// Whether a connection's client has yet to catch up with what waited for it; or to say who it is,
    /// for which its session may have to be read.
    #[must_use]
    pub fn is_behind(&self, conn: ConnId) -> bool {
        let session = self.session_of(conn).and_then(|no| self.sessions.get(&no));
        session.is_none_or(|session| {
            session.outbound.has_to_catch_up() || self.replays.is_for(session.no)
        })
    }

    /// Whether a busy driver should read a client before others: it publishes warnings, or messages
    /// wait for its acknowledgements.
    #[must_use]
    pub fn is_urgent(&self, id: ConnId) -> bool {
        let Some(conn) = self.conns.get(&id) else { return false };
        let session = conn.session().and_then(|no| self.sessions.get(&no));
        self.publishers.warners.contains(&id)
            || session.is_some_and(|it| {
                it.outbound.len() >= URGENT_BACKLOG
                    && (it.is_durable() || !it.outbound.would_send())
            })
    }

    /// The driver has bytes of a client that it cannot read yet, so the client does not time out before `until`.
    pub fn note_unread(&mut self, id: ConnId, until: Millis) {
        if let Some(conn) = self.conns.get_mut(&id).filter(|it| it.session().is_some())
            && conn.machine.poll_timeout().is_some_and(|due| due < until)
        {
            conn.machine.on_packet(until);
        }
    }

    /// How many rows this turn has so far.
    #[must_use]
    #[inline]
    pub fn turn_rows(&self) -> usize {
        self.turn.batch.len()
    }

    /// Whether the packets that were left of a client are likely to be long work that nobody else waits for: since this
    /// was asked last it has changed its subscriptions, or set a retained message that nobody was sent.
    pub fn take_is_long(&mut self, id: ConnId) -> bool {
        self.conns.get_mut(&id).is_some_and(|conn| std::mem::take(&mut conn.replay.is_long))
    }

    /// Clients for whom turns have become full with queued messages since this was asked last. The driver reads what
    /// they have acknowledged before more publications: else a hundred publishers have a hundred turns for each of
    /// theirs, and who fell behind once stays there.
    #[inline]
    pub fn take_backlogged(&mut self) -> Vec<ConnId> {
        std::mem::take(&mut self.turn.backlogged)
    }

    /// Sends backlogs round-robin, once a turn. Returns how many rows each long job may take.
    pub(in crate::shard) fn send_backlogs(&mut self, now: Now) -> usize {
        // Each once; who has more is last then.
        for _ in 0..self.pace.ready.len() {
            if self.pace.left.is_spent() {
                break;
            }
            let Some(no) = self.pace.ready.pop_front() else { break };
            let Some(session) = self.sessions.get_mut(&no) else { continue };
            session.ready = false;
            let mut left = self.pace.left;
            self.pump_behind(no, &mut left, now);
            self.note_dropped(no, now);
            let spent = left.is_spent();
            self.pace.left = left;
            if spent && self.may_be_sent(no) {
                self.get_ready(no);
            }
        }
        self.pace.left = self.pace.turn;
        self.pace.grown = self.pace.grown.saturating_sub(self.pace.turn.messages / 2);
        self.pace.turn.page(MESSAGES_A_TURN)
    }

    /// Sends what is due and allowed to a session's client: at once, or in its turn.
    pub(in crate::shard) fn pump(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        if !session.outbound.is_behind() {
            self.pump_near(no, &mut Allowance::ANY.clone(), now);
            self.note_dropped(no, now);
        } else if session.conn.is_some() {
            self.get_ready(no);
        }
    }

    /// What was dropped makes room without an acknowledgement.
    fn note_dropped(&mut self, no: SessionNo, now: Now) {
        if !self.holds.is_clear() {
            self.note_drained(no, now);
        }
    }

    /// Sends what is in memory, within what is allowed, and has more of it read.
    fn pump_behind(&mut self, no: SessionNo, left: &mut Allowance, now: Now) {
        self.pump_near(no, left, now);
        self.refill(no, now);
    }

    fn get_ready(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if !std::mem::replace(&mut session.ready, true) {
            self.pace.ready.push_back(no);
        }
    }

    /// Whether something would be sent, if it were allowed.
    fn may_be_sent(&self, no: SessionNo) -> bool {
        let Some(session) = self.sessions.get(&no) else { return false };
        let conn = session.conn.and_then(|id| self.conns.get(&id));
        conn.is_some_and(|conn| {
            let room = conn.streams.is_some() || conn.out_len() < self.config.output_bytes_high;
            room && session.outbound.may_send_now()
        })
    }
}
