//! What is due when.

use verge_model::{Millis, Now};

use crate::shard::Shard;
use crate::shard::api::{ConnId, SessionNo};

/// Timers that run at once. The sessions of a node that died have theirs in the same moment, by the ten thousand:
/// other clients are served in between.
const AT_ONCE_MAX: usize = 256;

/// While messages go through the node: timers that only look, of a microsecond each.
const BESIDE_OTHERS_MAX: usize = 32;

/// And connections that they end, which with a Will and the socket's end take some twenty.
const ENDED_BESIDE_OTHERS_MAX: usize = 2;

/// What a timer stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard) enum Timer {
    Connection(ConnId),
    Session(SessionNo),
    Lookup(u64),
    Delayed,
    /// Retained messages were sent, and the client is read from again.
    Replay(ConnId),
    /// A client that came back should have sent again what it has in flight.
    Repeated(SessionNo),
    /// A session may have room for more retained messages.
    Retained(SessionNo),
    /// A session does not keep up.
    Slow(SessionNo),
    /// A client is owed more than there is memory for.
    Hoard(SessionNo),
    /// Sessions may leave memory.
    Leave,
    /// Something may be due for sessions that are not in memory.
    Attend,
    /// A row was not there, and is looked for again.
    Late(SessionNo),
    /// A full queue is looked at again.
    Full(SessionNo),
    /// The oldest message of a session may be too old.
    Aged(SessionNo),
    /// A node that was asked to claim a session has had its time.
    Offer(SessionNo),
    /// A CONNECT has waited for a client that has its session elsewhere.
    Rival(ConnId),
    /// What a client published elsewhere has had its time.
    Trail(SessionNo),
    /// The next ones are told to go.
    Drain,
    /// The new buddy is told more.
    Fill,
    /// Sessions are written again.
    Restate,
    /// Nobody may ask any more what waits for a silent node.
    Waiting,
}

impl Shard {
    /// Does what is due, or the oldest of it: then [`Shard::poll_timeout`] stays in the past.
    pub fn handle_timeout(&mut self, now: Now) {
        let (is_live, conns) = (self.turn.is_live, self.conns.len());
        for _ in 0..if is_live { BESIDE_OTHERS_MAX } else { AT_ONCE_MAX } {
            if is_live && self.conns.len() + ENDED_BESIDE_OTHERS_MAX <= conns {
                break;
            }
            let first = self.timers.first().filter(|(due, _)| *due <= now.mono);
            let Some(&(_, timer)) = first else { break };
            self.timers.pop_first();
            match timer {
                Timer::Connection(conn) => self.connection_timeout(conn, now),
                Timer::Session(no) => self.session_timeout(no, now),
                Timer::Lookup(ticket) => self.lookup_timeout(ticket, now),
                Timer::Delayed => self.delayed_timeout(now),
                Timer::Replay(conn) => self.replay_timeout(conn),
                Timer::Repeated(no) => self.repeated_timeout(no, now),
                Timer::Retained(no) => self.replay_ready(no),
                Timer::Slow(no) => self.slow_timeout(no, now),
                Timer::Hoard(no) => self.hoard_timeout(no, now),
                Timer::Leave => self.leave_timeout(now),
                Timer::Attend => self.attend_timeout(now),
                Timer::Late(no) => self.late_timeout(no, now),
                Timer::Full(no) => self.full_timeout(no, now),
                Timer::Aged(no) => self.aged_timeout(no, now),
                Timer::Offer(no) => self.offer_timeout(no, now),
                Timer::Rival(conn) => self.rival_timeout(conn, now),
                Timer::Trail(no) => self.give_up_trail(no, now),
                Timer::Drain => self.drain_timeout(now),
                Timer::Fill => self.fill_timeout(now),
                Timer::Restate => self.restate_timeout(now),
                Timer::Waiting => self.waiting_timeout(now),
            }
        }
        self.mark_late(now);
        if let Some(recent) = &mut self.planner.recent {
            recent.handle_timeout(now.mono);
        }
    }

    /// When [`Shard::handle_timeout`] wants to be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let timer = self.timers.first().map(|(due, _)| *due);
        let recent = self.planner.recent.as_ref().and_then(|recent| recent.poll_timeout());
        timer.into_iter().chain(self.turn.marks.poll_timeout()).chain(recent).min()
    }
}
