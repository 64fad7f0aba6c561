//! Keeps sessions' queues within their limits, and pages them in from the store.
//!
//! Owns the `Shard` fields `holds`, `expiry`, `late`, `reads` and `cleanup`. Called by `delivery`
//! and `turn` as queues fill and empty, by `publish` and `connection` for backpressure, by
//! `session`, `offline`, `registry` and `handover` to page a queue in or out, and by `dispatch`
//! with timers and pages. The driver calls it when memory is full.
//!
//! | file | responsibility |
//! |---|---|
//! | `overflow` | the policies for a full queue |
//! | `reject` | refuses publishers while a queue is full |
//! | `give_way` | shortens the largest backlogs while the disk is scarce |
//! | `losses` | tells a client how many messages its session has lost |
//! | `size` | a queue's bound, and its share of memory |
//! | `expiry` | schedules the removal of expired messages |
//! | `backpressure` | pauses publishers while a subscriber's queue fills |
//! | `slow_consumer` | disconnects slow consumers when memory is full |
//! | `paging` | keeps only the head of a queue in memory |
//! | `prefetch` | reads the next page on another thread |
//! | `cleanup` | deletes the queue rows of ended sessions |

pub(super) mod backpressure;
pub(super) mod cleanup;
pub(super) mod expiry;
pub(super) mod give_way;
pub(super) mod losses;
pub(super) mod overflow;
pub(super) mod paging;
pub(super) mod prefetch;
mod reject;
pub(super) mod size;
pub(super) mod slow_consumer;

use verge_broker_types::ids::SessionNo;
use verge_model::Now;

use crate::shard::Shard;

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
        if self.shared.own_clock.is_doubted(now) {
            return self.expiry.check_soon(no, now.mono, &mut self.timers);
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
