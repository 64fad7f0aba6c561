//! How much of a stored queue is in memory.
//!
//! What is in flight is kept until it is acknowledged, and what is next is read ahead. Counted in messages, both may
//! be megabytes, for each of the thousands that come back together. So what is read ahead is bounded in bytes too,
//! and a *thrifty* queue has little of either. It loses nothing by that but time.

use super::lane::Lane;
use super::{Entry, Outbound, Stored};

/// Bytes of a lane in memory beyond which no more is read, and about the most that are asked for at once.
const AHEAD_BYTES: usize = 384 * 1024;

/// The same of a thrifty queue, and what it has in flight: 300 KB a second where a round trip takes 50 ms.
const THRIFTY_BYTES: usize = 16 * 1024;

impl Outbound {
    /// Says whether memory is to be spared from now on. What is in memory already stays.
    #[inline]
    pub fn set_thrifty(&mut self, is_thrifty: bool) {
        self.is_thrifty = is_thrifty;
    }

    /// Whether another entry may be given a packet id. One always may be in flight, however large.
    #[inline]
    pub(super) fn takes_more(&self) -> bool {
        self.outstanding < self.window.limit() && !(self.is_thrifty && self.has_much_in_flight())
    }

    fn has_much_in_flight(&self) -> bool {
        let queued: usize = self.lanes.iter().map(Lane::bytes).sum();
        self.outstanding > 0 && self.bytes >= queued + THRIFTY_BYTES
    }

    /// How many entries of a lane there is memory to read now.
    pub(super) fn room_to_read(&self, lane: &Lane) -> usize {
        let (is_due, bytes) = if self.is_thrifty {
            (lane.is_first_away() && self.takes_more(), THRIFTY_BYTES)
        } else {
            (lane.is_first_away() || lane.near_bytes() < AHEAD_BYTES, AHEAD_BYTES)
        };
        if is_due { bytes.div_ceil(lane.away_bytes_each().max(1)) } else { 0 }
    }
}

/// Whether a thrifty queue leaves an entry to the store. A message that others are owed too is one copy for all, and
/// would be one for each when it is read back.
pub(super) fn is_too_much(lane: &Lane, entry: &Entry) -> bool {
    let bytes = if entry.stored == Stored::Whole { entry.message.queue_bytes() } else { 0 };
    lane.near_bytes() + bytes > THRIFTY_BYTES
}
