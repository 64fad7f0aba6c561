//! Who is looked after in a turn: those that are ready, and then, a little, those whose clients have yet to
//! catch up with what waited for them.

use std::task::Context;
use std::time::Duration;

use verge_broker_core::shard::api::ConnId;

use super::Driver;
use crate::clock::instant;
use crate::shard::once_more::OnceMore;

/// For how long after somebody was served who is not behind it is likely that more will come soon.
const LIVE_FOR: Duration = Duration::from_millis(20);

impl Driver {
    /// Looks after the connections in the queue, once each. While somebody is behind, or there is more
    /// than fits into a turn, those whose clients are behind are left for [`Self::catch_up`]: what they
    /// acknowledge fills turns, and what is live would wait for all of it.
    pub(super) fn run_queue(&mut self, once_more: &OnceMore) {
        self.turn_is_next = true;
        let crowded = self.crowded || self.is_behind();
        for _ in 0..self.connections.queued() {
            // What does not fit has another turn at once.
            if self.core.is_turn_full() {
                break;
            }
            let Some(id) = self.connections.next_queued() else { break };
            if crowded && self.core.is_behind(id) {
                self.connections.put_last(id);
            } else {
                self.served_others |= crowded;
                self.look_after(id, once_more);
            }
        }
        self.crowded = self.core.is_turn_full();
        self.turn_is_next = false;
    }

    /// Whether something may be done for those who are behind.
    fn is_behind(&self) -> bool {
        self.connections.last_queued() > 0 || self.core.has_more()
    }

    /// Whether others were served while somebody is behind: what they caused is written first.
    pub(super) fn serves_both(&self) -> bool {
        self.served_others && self.is_behind()
    }

    /// Does a little for those who are behind, for another turn to send: what is live has been written.
    pub(super) fn catch_up(&mut self, once_more: &OnceMore) {
        let rests = self.rests.lasts();
        if rests || !self.is_behind() {
            return;
        }
        let now = self.clock.now();
        if std::mem::take(&mut self.served_others) {
            self.live_until = now.mono + LIVE_FOR;
        }
        let began = instant();
        self.turn_is_next = true;
        let beside_others = now.mono < self.live_until;
        self.core.set_beside_others(beside_others);
        for _ in 0..self.connections.last_queued() {
            if self.is_congested() {
                break;
            }
            let Some(id) = self.connections.next_last() else { break };
            self.look_after(id, once_more);
        }
        if self.core.has_more() {
            self.core.handle_more(now);
        }
        if beside_others {
            self.rests.worked(began, instant());
        }
        self.crowded = self.core.is_turn_full();
        self.turn_is_next = false;
    }

    /// Offers the processor, if long work goes on at once that others would wait for.
    pub(super) fn let_others_go(&mut self) {
        let goes_on = self.has_more() || self.has_queued();
        let beside_others =
            goes_on && (self.served_others || self.clock.now().mono < self.live_until);
        if beside_others {
            // The writer, too, gets its work in small pieces.
            self.settle();
        }
        if beside_others || self.large.is_beside_others() {
            self.courtesy.offer();
        }
    }

    fn look_after(&mut self, id: ConnId, once_more: &OnceMore) {
        let _span = self.connections.span(id).entered();
        // It is over when the connection is.
        let _ = self.poll_connection(id, &mut Context::from_waker(&once_more.waker));
        if once_more.take() {
            self.connections.wake(id);
        }
    }

    /// Whether the core has more to send, and may.
    pub(super) fn has_more(&self) -> bool {
        self.rests.until().is_none() && self.core.has_more()
    }

    /// Whether connections are to be looked after, and may be.
    pub(super) fn has_queued(&self) -> bool {
        let behind = self.rests.until().is_none() && self.connections.last_queued() > 0;
        let waits = behind || !self.unfed.is_empty();
        self.connections.queued() > 0 || (waits && !self.is_congested())
    }
}
