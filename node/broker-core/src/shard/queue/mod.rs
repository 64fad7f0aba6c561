pub(super) mod backpressure;
pub(super) mod cleanup;
pub(super) mod expiry;
mod overflow;
pub(super) mod paging;
pub(super) mod prefetch;
pub(super) mod slow_consumer;

use verge_model::Now;

use crate::shard::Shard;
use crate::shard::api::SessionNo;

/// Pages of expired messages that one check drops; a page is a few dozen of each class.
const EXPIRED_PAGES: usize = 16;

/// Messages of each lane that a deep search reads, in a millisecond or two.
const DEEP: usize = 1_024;

impl Shard {
    /// Starts to watch the queue of an offline session for expired messages.
    pub(in crate::shard) fn watch_expiry(&mut self, no: SessionNo, now: Now) {
        let queue = self.sessions.get(&no).map(|session| &*session.outbound);
        self.expiry.watch_queue(no, queue, now, &mut self.timers);
    }

    /// Drops the expired messages of an offline session.
    pub(in crate::shard) fn aged_timeout(&mut self, no: SessionNo, now: Now) {
        if !self.expiry.begin_check(no, now.mono, &mut self.timers) {
            return;
        }
        if !self.wakes_for(no, now) {
            return self.expiry.retry(no, now.mono, &mut self.timers);
        }
        let pages = (0..EXPIRED_PAGES).map(|_| self.drop_dead(no, now));
        let mut dropped = pages.take_while(|count| *count > 0).sum();
        if dropped == 0 && self.expiry.is_unordered() {
            if !self.expiry.begin_deep_search(no, now.mono, &mut self.timers) {
                return;
            }
            dropped = self.drop_dead_of(no, DEEP, now);
        }
        self.note_drained(no, now);
        let Some(session) = self.sessions.get(&no) else { return };
        if session.conn.is_none() && !session.is_sealed() && !session.outbound.is_empty() {
            self.expiry.end_check(no, &session.outbound, dropped, now, &mut self.timers);
            self.put_away(no);
        }
    }
}
