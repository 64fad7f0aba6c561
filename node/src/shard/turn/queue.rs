//! Selects the connections that a turn serves: first the ready ones, then a small share for clients
//! that are catching up on a backlog.

use std::task::Context;
use std::time::Duration;

use verge_broker_core::shard::api::ConnId;
use verge_runtime::clock::instant;

use super::Driver;
use super::backoff::Rests;
use super::early_flush::Apart;
use crate::listener::steps;
use crate::listener::transport::Transport;
use crate::shard::once_more::OnceMore;
use crate::shard::ready::Purpose;

/// After so many connections or rows, some milliseconds of work, the sockets are polled for urgent ones.
const SERVED_MAX: usize = 256;
pub(super) const ROWS_MAX: usize = 1_024;

/// Newcomers that are greeted in a turn while messages go through the node, some twenty microseconds each.
const NEWCOMERS_BESIDE_OTHERS: usize = 2;

/// And one more for so many other connections that the turn serves, so that they get their share of a busy
/// node. Not one for each: who was just greeted is served several times, and turns would grow without end.
const SERVED_FOR_A_NEWCOMER: usize = 8;

/// As many otherwise.
const NEWCOMERS_ALONE: usize = 128;

/// Connections that end in one piece beside others, unless those took long: to close a socket takes ten to twenty
/// microseconds.
const ENDED_BESIDE_OTHERS_MAX: usize = 4;

/// Where the others took this long in a turn they gain little by small pieces and rests, and those who are
/// behind would never catch up with them.
pub(super) const LONG_TURN: Duration = Duration::from_micros(250);

impl Driver {
    /// Looks after the connections in the queue, once each. While somebody is behind, or there is more
    /// than fits into a turn, those whose clients are behind are left for [`Self::catch_up`]: what they
    /// acknowledge fills turns, and what is live would wait for all of it.
    ///
    /// True if the turn ends early, with some left for the next whom nobody may pass.
    pub(super) fn run_queue(&mut self, once_more: &OnceMore) -> bool {
        self.turn_is_next = true;
        self.is_live = self.core.look_for_others(self.clock.now().mono);
        let crowded = self.crowded || self.is_behind();
        self.turn_began = (crowded || self.has_floods()).then(instant);
        let (mut served, mut ends_early) = (0, false);
        let mut apart = Apart::from(self.core.turn_so_far().filter(|_| !crowded));
        for _ in 0..self.connections.queued().min(SERVED_MAX) {
            // What does not fit has another turn at once.
            if ends_early || self.core.is_turn_full() || self.core.turn_rows() >= ROWS_MAX {
                break;
            }
            let Some(id) = self.connections.next_queued() else { break };
            if self.is_live && self.connections.waits_as_newcomer(id) {
                continue;
            }
            if crowded && self.core.is_behind(id) {
                self.connections.put_last(id);
            } else {
                served += 1;
                self.look_after(id, once_more);
                ends_early = apart.is_enough(self.core.turn_so_far())
                    || self.has_read_enough()
                    || self.has_kept_much();
            }
        }
        self.served_others = served > 0;
        self.is_busy |= self.lines.has_read_enough();
        self.newcomers_left = if self.is_live {
            NEWCOMERS_BESIDE_OTHERS + served / SERVED_FOR_A_NEWCOMER
        } else {
            NEWCOMERS_ALONE
        };
        self.arrivals_left = self.newcomers_left;
        self.crowded = self.core.is_turn_full();
        self.turn_is_next = false;
        ends_early && self.connections.queued() > 0 && !self.lines.is_beside_sparse()
    }

    /// Reads those whose queues fill turns, out of their order; true if there are any, and a turn is due.
    pub(super) fn hear_backlogged(&mut self, once_more: &OnceMore) -> bool {
        let mut backlogged = self.core.take_backlogged();
        // A connection of QUIC is read by its own task.
        backlogged.retain(|id| {
            let connection = self.connections.get_mut(*id);
            connection.is_some_and(|it| !matches!(it.transport, Transport::Quic(_)))
        });
        self.turn_is_next = true;
        for &id in &backlogged {
            self.feed(id, self.clock.now());
            self.look_after(id, once_more);
        }
        self.turn_is_next = false;
        !backlogged.is_empty()
    }

    /// Whether something may be done for those who are behind.
    fn is_behind(&self) -> bool {
        self.connections.last_queued() > 0 || self.core.has_more()
    }

    /// Whether others were served while somebody is behind: what they caused is written first.
    pub(super) fn serves_both(&self) -> bool {
        let is_waiting = || self.is_behind() || self.connections.has_newcomers();
        self.served_others && (is_waiting() || self.has_floods())
    }

    /// Reads the CONNECTs of some newcomers. There is no rest after that: vehicles that come back by the
    /// thousand have only so long to connect.
    pub(super) fn greet(&mut self, once_more: &OnceMore) {
        self.turn_is_next = true;
        while self.connections.has_newcomers()
            && self.newcomers_left > 0
            && !self.is_congested()
            && let Some(id) = self.connections.next_newcomer()
        {
            self.newcomers_left -= 1;
            self.is_busy = true;
            self.look_after(id, once_more);
        }
        self.turn_is_next = false;
    }

    /// Does a little for those who are behind, for another turn to send: what is live has been written.
    pub(super) fn catch_up(&mut self, once_more: &OnceMore) {
        if self.rests.is_resting() {
            self.rests.end_by(instant());
        }
        if self.rests.is_resting() {
            return;
        }
        if !self.is_behind() {
            return self.core.set_beside_others(false);
        }
        let now = self.clock.now();
        let began = instant();
        self.turn_is_next = true;
        let was_long = self.turn_began.is_some_and(|turn| began - turn >= LONG_TURN);
        // One may be long by chance.
        let are_long = std::mem::replace(&mut self.was_long, was_long) && was_long;
        let beside_others = self.is_live && !are_long && !self.core.must_keep_up();
        self.core.set_beside_others(beside_others);
        // Beside others a piece either reads what they acknowledged or sends them more.
        let takes_turns =
            beside_others && self.connections.last_queued() > 0 && self.core.has_more();
        self.sends_now = !self.sends_now;
        let (reads, sends) = (!takes_turns || !self.sends_now, !takes_turns || self.sends_now);
        let open = self.connections.len();
        let until = self.floods_until().filter(|_| are_long);
        for _ in 0..self.connections.last_queued() {
            let has_ended_enough = self.is_live
                && open - self.connections.len() >= ENDED_BESIDE_OTHERS_MAX
                && until.is_none_or(|until| until <= instant());
            if !reads || has_ended_enough || self.is_congested() {
                break;
            }
            let Some(id) = self.connections.next_last() else { break };
            if self.connections.get_mut(id).is_some_and(|it| it.has_partial()) {
                self.feed(id, now);
            }
            self.look_after(id, once_more);
        }
        if sends && self.core.has_more() {
            self.core.handle_more(now);
        }
        self.piece_began = beside_others.then_some(began);
        self.crowded = self.core.is_turn_full();
        self.turn_is_next = false;
    }

    /// After a piece of long work beside others: leaves the processor to them.
    pub(super) fn let_others_go(&mut self) {
        if let Some(began) = self.piece_began.take() {
            // The writer, too, gets its work in small pieces.
            self.writer.release_all();
            let rest = self.rests.begin(began, instant());
            if let Err(error) = self.sockets.wake_after(Purpose::Backoff, rest) {
                tracing::error!(%error, "a timer cannot be set");
                self.rests = Rests::default();
            }
        }
        let is_busy = std::mem::take(&mut self.is_busy) | steps::are_waiting();
        let writes = self.lines.is_beside_sparse() && self.has_unwritten();
        if (is_busy && self.is_live) || writes || self.large.is_beside_others() {
            self.courtesy.offer();
        }
    }

    /// Offers what the core left of a connection, and reads it, out of its order.
    pub(super) fn go_on_with(&mut self, id: ConnId, once_more: &OnceMore) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let has_task = matches!(connection.transport, Transport::Quic(_));
        self.turn_is_next = true;
        if connection.has_partial() {
            self.feed(id, self.clock.now());
        }
        if has_task {
            self.wake_reader(id);
        } else {
            self.look_after(id, once_more);
        }
        self.turn_is_next = false;
    }

    fn look_after(&mut self, id: ConnId, once_more: &OnceMore) {
        let _span = self.connections.span(id).entered();
        // It is over when the connection is.
        let _ = self.poll_connection(id, &mut Context::from_waker(&once_more.waker));
        if once_more.take() {
            self.connections.wake_as(id, || self.core.is_urgent(id));
        }
    }

    /// Whether the core has more to send, and may.
    pub(super) fn has_more(&self) -> bool {
        !self.rests.is_resting() && self.core.has_more()
    }

    /// Whether connections are to be looked after, and may be.
    pub(super) fn has_queued(&self) -> bool {
        let behind = !self.rests.is_resting() && self.connections.last_queued() > 0;
        let waits = behind || self.connections.has_newcomers() || !self.unfed.is_empty();
        self.connections.queued() > 0 || (waits && !self.is_congested()) || self.has_floods()
    }
}
