//! Limits how many bytes of a stored queue are in memory.
//!
//! A queue keeps in-flight messages until they are acknowledged, and prefetches the next ones. With
//! limits on message counts alone, both could take megabytes for each of thousands of clients that
//! reconnect together. Prefetch is therefore also limited in bytes, and while memory is short a
//! *thrifty* queue has low limits for both. This slows delivery but loses no message.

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
