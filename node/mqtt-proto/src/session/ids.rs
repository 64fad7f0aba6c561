//! Packet ids of the in-flight messages, indexed by position.
//!
//! Clients acknowledge messages in the order they received them [MQTT-4.6.0-2], so a lookup nearly
//! always finds the id at the front or, if it was just added, at the back. Other lookups use binary
//! search while the ids ascend as assigned, and linear search after an import.

use std::collections::VecDeque;

use crate::PacketId;

/// Packet ids, each once. No more than a Receive Maximum, and what an earlier owner of the session
/// had in flight.
#[derive(Debug, Default)]
pub(super) struct IdList {
    ids: VecDeque<u16>,
    /// Whether some id does not follow those before it, counted around from the first.
    pub(super) mixed: bool,
}

impl IdList {
    /// None.
    pub(super) const fn new() -> Self {
        Self { ids: VecDeque::new(), mixed: false }
    }

    /// Puts an id behind all others.
    #[inline]
    pub(super) fn push(&mut self, id: PacketId) {
        let id = id.get();
        self.mixed |= self.ids.back().is_some_and(|last| self.offset(id) <= self.offset(*last));
        self.ids.push_back(id);
    }

    /// Puts an id at a place among the others.
    pub(super) fn insert(&mut self, place: usize, id: PacketId) {
        self.mixed = true;
        self.ids.insert(place, id.get());
    }

    /// Takes out the id at a place.
    #[inline]
    pub(super) fn remove(&mut self, place: usize) {
        if place == 0 {
            self.ids.pop_front();
            self.mixed &= !self.ids.is_empty();
        } else {
            self.ids.remove(place);
        }
    }

    /// Where an id stands.
    #[inline]
    pub(super) fn place(&self, id: PacketId) -> Option<usize> {
        let id = id.get();
        if *self.ids.front()? == id {
            return Some(0);
        }
        // Ids are given one after the other, and seldom one in between is gone.
        let offset = self.offset(id);
        if self.ids.get(usize::from(offset)) == Some(&id) {
            return Some(usize::from(offset));
        }
        let last = *self.ids.back()?;
        if !self.mixed && offset > self.offset(last) {
            // An id about to be given.
            return None;
        }
        self.search(id, last)
    }

    fn search(&self, id: u16, last: u16) -> Option<usize> {
        if last == id {
            return Some(self.ids.len() - 1);
        }
        if self.mixed {
            let (front, back) = self.ids.as_slices();
            let found = front.iter().position(|other| *other == id);
            return found.or_else(|| Some(front.len() + back.iter().position(|o| *o == id)?));
        }
        self.ids.binary_search_by_key(&self.offset(id), |other| self.offset(*other)).ok()
    }

    /// The id at a place.
    pub(super) fn get(&self, place: usize) -> Option<PacketId> {
        self.ids.get(place).copied().map(packet_id)
    }

    /// All of them.
    pub(super) fn iter(&self) -> impl Iterator<Item = PacketId> {
        self.ids.iter().copied().map(packet_id)
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Panics if a documented relation between the fields does not hold.
    pub(super) fn check_invariants(&self) {
        assert!(self.mixed || self.ids.iter().is_sorted_by_key(|id| self.offset(*id)));
    }

    /// How far an id is from the first, around the number of all ids.
    #[inline]
    fn offset(&self, id: u16) -> u16 {
        id.wrapping_sub(self.ids.front().copied().unwrap_or_default())
    }
}

fn packet_id(id: u16) -> PacketId {
    PacketId::new(id).expect("it was one when it was put in")
}
