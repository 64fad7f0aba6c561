//! Pending deliveries on several streams of one connection.
//!
//! Order is kept within each stream. A blocked stream does not delay the others.

use std::collections::BTreeMap;

use crate::PacketId;

use super::{Entry, Inflight, InflightState, OrderKey, Outbound, StreamTag};

/// Most entries looked at behind those that wait for their stream. Beyond it even the other streams
/// wait: a stream so far behind is about to be reset.
const LOOK_AHEAD_MAX: usize = 1_024;

/// Where an entry waits, until the queue changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    lane: usize,
    at: usize,
}

/// The data streams of entries that only the store has. Rows do not name streams, which end with their connection.
#[derive(Debug)]
#[expect(clippy::box_collection, reason = "every session has the field, and few need the map")]
pub(super) struct AwayTags(Option<Box<BTreeMap<OrderKey, StreamTag>>>);

impl AwayTags {
    pub(super) const NONE: Self = Self(None);

    pub(super) fn note(&mut self, entry: &Entry) {
        if !entry.tag.is_control() {
            self.0.get_or_insert_default().insert(entry.order, entry.tag);
        }
    }

    pub(super) fn take(&mut self, order: OrderKey) -> Option<StreamTag> {
        self.0.as_mut()?.remove(&order)
    }

    /// The entries of a stream that has ended go to the control stream.
    fn end(&mut self, ended: StreamTag) {
        if let Some(tags) = &mut self.0 {
            tags.retain(|_, tag| *tag != ended);
        }
    }

    fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|tags| tags.is_empty())
    }
}

impl Outbound {
    /// Whether something in flight was not sent on the present connection, and may be; it goes first.
    #[must_use]
    #[inline]
    pub fn owes_again(&self) -> bool {
        self.inflight.first_unsent().is_some_and(|first| !self.held.holds_again(first))
    }

    /// The first message in flight that has not been resent on this connection.
    #[must_use]
    pub fn next_again(&self) -> Option<&Inflight> {
        self.inflight.first_unsent()
    }

    /// The place of the first entry in memory that waits to be sent, and for which `ready` holds.
    pub fn find_ready(&self, mut ready: impl FnMut(&Entry) -> bool) -> Option<Place> {
        let mut left = LOOK_AHEAD_MAX;
        for (lane, of) in self.lanes.iter().enumerate() {
            if of.is_empty() || self.is_held(of) {
                continue;
            }
            if of.is_first_away() {
                return None;
            }
            let free = of.near.iter().take_while(|entry| !self.is_held_at(of, entry.order.seq));
            let in_order =
                if self.away_tags.is_empty() { left } else { left.min(of.near_before_away()) };
            if let Some(at) = free.take(in_order).position(&mut ready) {
                return Some(Place { lane, at });
            }
            left = left.saturating_sub(of.near.len());
            // What only the store has of this lane comes before what others have of its topics.
            if of.away_len() > 0 || left == 0 {
                return None;
            }
        }
        None
    }

    /// The entry at a place that was just found.
    #[must_use]
    pub fn at(&self, place: Place) -> Option<&Entry> {
        self.lanes.get(place.lane)?.near.get(place.at)
    }

    /// Gives the entry at a place that was just found a packet id; `None` if the client's Receive
    /// Maximum does not allow it now.
    pub fn assign_at(&mut self, place: Place) -> Option<PacketId> {
        if !self.takes_more() {
            return None;
        }
        self.at(place)?;
        let id = self.allocate()?;
        let entry = self.lanes[place.lane].remove(place.at)?;
        self.queued -= 1;
        let state = InflightState::Published;
        self.inflight.insert(id, Inflight { entry, state, sent: true, dup: false, aside: false });
        self.note_sent(id);
        Some(id)
    }

    /// Removes the entry at a place that was just found without sending it.
    pub fn drop_at(&mut self, place: Place) -> Option<Entry> {
        let entry = self.lanes.get_mut(place.lane)?.remove(place.at)?;
        self.queued -= 1;
        self.bytes -= entry.message.queue_bytes();
        Some(entry)
    }

    /// Removes everything owed on a stream that is over: in flight with packet id and state, then
    /// queued.
    pub fn remove_of(&mut self, tag: StreamTag) -> Vec<(Entry, Option<(PacketId, InflightState)>)> {
        self.away_tags.end(tag);
        let mut removed = Vec::new();
        let on_it = self.inflight.iter().filter(|(_, inflight)| inflight.entry.tag == tag);
        let ids: Vec<_> = on_it.map(|(id, inflight)| (id, inflight.state)).collect();
        for (id, state) in ids {
            removed.extend(self.settle(id).map(|entry| (entry, Some((id, state)))));
        }
        let queued = self.take_where(|entry| entry.tag == tag);
        removed.extend(queued.into_iter().map(|entry| (entry, None)));
        removed
    }

    /// A stream is lost: what is in flight on it is [to be sent again](Self::owes_again), as on a new connection.
    pub fn stream_lost(&mut self, tag: StreamTag) {
        self.outstanding = self.outstanding.saturating_sub(self.inflight.forget_sent_of(tag));
    }

    /// The tags of what is in flight, one for each message.
    pub fn tags_in_flight(&self) -> impl Iterator<Item = StreamTag> {
        let passing = self.passing.classes().map(|_| StreamTag::CONTROL);
        self.inflight.iter().map(|(_, inflight)| inflight.entry.tag).chain(passing)
    }

    /// Most messages in flight on the present connection now.
    #[must_use]
    pub fn window(&self) -> u16 {
        self.window.limit()
    }

    /// The tags of everything owed that is in memory; what is not is the control stream's.
    pub fn tags(&self) -> impl Iterator<Item = StreamTag> {
        self.near().map(|entry| entry.tag).chain(self.tags_in_flight())
    }
}

#[cfg(test)]
#[path = "streams_tests.rs"]
mod tests;
