//! Queue overflow: first drops messages that have expired or waited too long, then either the
//! oldest message of the lowest priority or the new one.
//!
//! In-flight messages are never dropped, because the client has seen them.

use verge_model::Class;

use super::away::{Wanted, wanted};
use super::{Entry, Outbound, OutboundLimits};

/// Who makes room.
#[derive(Debug)]
pub enum Oldest {
    /// An entry, taken out of the queue.
    Entry(Entry),
    /// It must be read first.
    Away(Wanted),
    /// Nobody.
    None,
}

impl Outbound {
    /// Changes the limits. Entries beyond them stay.
    pub fn set_limits(&mut self, limits: super::OutboundLimits) {
        self.limits = limits;
    }

    /// Takes an entry beyond the bounds: it was accepted before they were reached.
    pub fn enqueue_beyond(&mut self, entry: Entry) {
        self.place(entry);
    }

    /// The same for an entry that has a row, keeping only its place in memory.
    pub fn enqueue_stored(&mut self, entry: &Entry) {
        debug_assert!(entry.stored.is_stored());
        self.away_tags.note(entry);
        let bytes = entry.message.queue_bytes();
        self.lane_of(entry).push_away(entry.order.seq, bytes, entry.share.is_some());
        (self.recalled, self.behind) = (false, true);
        self.queued += 1;
        self.bytes += bytes;
    }

    /// Whether a bound is reached.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let OutboundLimits { messages_max, bytes_max } = self.limits;
        self.len() >= messages_max || self.bytes >= bytes_max
    }

    /// Whether a message of this class and size has room once others no more important are gone.
    #[must_use]
    pub fn may_displace(&self, limits: OutboundLimits, class: Class, bytes: usize) -> bool {
        let OutboundLimits { messages_max, bytes_max } = limits;
        let less = self.lanes.iter().filter(|lane| lane.class >= class);
        let (count, size) =
            less.fold((0, 0), |(count, size), lane| (count + lane.len(), size + lane.bytes()));
        self.len() - count < messages_max && (self.bytes - size) + bytes <= bytes_max
    }

    /// Takes out the oldest of the least important that waits, no more important than `class`; if it
    /// must be read first, it and those after it, at most `max`, are named.
    pub fn take_oldest(&mut self, class: Class, max: usize) -> Oldest {
        let least = self.lanes.iter().filter(|lane| !lane.is_empty()).map(|lane| lane.class).max();
        let Some(least) = least.filter(|least| *least >= class) else { return Oldest::None };
        let found = self.lanes.iter_mut().find(|lane| lane.class == least && !lane.is_empty());
        let Some(lane) = found else { return Oldest::None };
        if lane.is_first_away() {
            return Oldest::Away(wanted(lane, max));
        }
        let Some(entry) = lane.pop_front() else { return Oldest::None };
        self.queued -= 1;
        self.bytes -= entry.message.queue_bytes();
        Oldest::Entry(entry)
    }

    /// The first entries of each lane whose first must be read, at most `max` of each.
    #[must_use]
    pub fn first_of_lanes(&self, max: usize) -> Vec<Wanted> {
        let lanes = self.lanes.iter().filter(|lane| lane.is_first_away());
        lanes.map(|lane| wanted(lane, max)).collect()
    }

    /// Takes out what waits in memory and is `dead`.
    pub fn take_dead(&mut self, dead: impl FnMut(&Entry) -> bool) -> Vec<Entry> {
        self.take_where(dead)
    }

    /// The first entry of each lane, as far as they are in memory.
    pub fn firsts(&self) -> impl Iterator<Item = &Entry> {
        let lanes = self.lanes.iter().filter(|lane| !lane.is_first_away());
        lanes.filter_map(|lane| lane.near.front())
    }
}

/// Whether a sixteenth of the bounds on messages and bytes is free.
#[must_use]
pub fn is_below(
    (messages, bytes): (usize, usize),
    (messages_max, bytes_max): (usize, usize),
) -> bool {
    let below = |is: usize, max: usize| is < max && is.saturating_mul(16) <= max.saturating_mul(15);
    let few = messages == 0 || below(messages, messages_max);
    few && (bytes == 0 || below(bytes, bytes_max))
}

#[cfg(test)]
#[path = "bounds_tests.rs"]
mod tests;
