//! In-flight deliveries, in session order: those that have a packet id and are not complete.

use std::collections::VecDeque;

use super::ids::IdList;
use super::outbound::{Inflight, OrderKey};
use super::stream_tag::StreamTag;
use crate::PacketId;

/// Entries with packet ids. Bounded by the Receive Maximum, and by what an earlier owner of the
/// session had in flight.
#[derive(Debug, Default)]
pub(super) struct InflightList {
    /// By order.
    entries: VecDeque<Inflight>,
    /// Their packet ids, place by place.
    ids: IdList,
    /// All entries before this place have been sent on the present connection.
    unsent_from: u32,
}

impl InflightList {
    /// Nothing.
    pub(super) const fn new() -> Self {
        Self { entries: VecDeque::new(), ids: IdList::new(), unsent_from: 0 }
    }

    /// Puts an entry where its order says.
    pub(super) fn insert(&mut self, id: PacketId, inflight: Inflight) {
        let order = inflight.entry.order;
        let place = match self.entries.back() {
            Some(last) if last.entry.order > order => {
                self.entries.partition_point(|other| other.entry.order < order)
            }
            Some(_) | None => self.entries.len(),
        };
        let at = u32::try_from(place).expect("there are no more than packet ids");
        if at < self.unsent_from || at == self.unsent_from && inflight.sent {
            self.unsent_from = if inflight.sent { self.unsent_from + 1 } else { at };
        }
        if place == self.entries.len() {
            self.entries.push_back(inflight);
            self.ids.push(id);
        } else {
            self.entries.insert(place, inflight);
            self.ids.insert(place, id);
        }
    }

    /// Puts an entry that is being sent behind all others, whose orders are before its own.
    pub(super) fn push(&mut self, id: PacketId, inflight: Inflight) -> &mut Inflight {
        debug_assert!(inflight.sent && self.last_order() <= Some(inflight.entry.order));
        if self.unsent_from as usize == self.entries.len() {
            self.unsent_from += 1;
        }
        self.ids.push(id);
        self.entries.push_back(inflight);
        self.entries.back_mut().expect("it was just put there")
    }

    /// Takes an entry out.
    pub(super) fn remove(&mut self, id: PacketId) -> Option<Inflight> {
        self.remove_if(id, |_| true)
    }

    /// Takes an entry out, if it is `due`.
    #[inline]
    pub(super) fn remove_if(
        &mut self,
        id: PacketId,
        due: impl FnOnce(&Inflight) -> bool,
    ) -> Option<Inflight> {
        let place = self.ids.place(id)?;
        if !due(&self.entries[place]) {
            return None;
        }
        if place < self.unsent_from as usize {
            self.unsent_from -= 1;
        }
        self.ids.remove(place);
        if place == 0 { self.entries.pop_front() } else { self.entries.remove(place) }
    }

    /// Takes everything out, in order.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (PacketId, Inflight)> {
        let Self { entries, ids, .. } = std::mem::take(self);
        let ids: Vec<PacketId> = ids.iter().collect();
        ids.into_iter().zip(entries)
    }

    /// From now on nothing counts as sent: there is a new connection.
    pub(super) fn forget_sent(&mut self) {
        self.unsent_from = 0;
        for inflight in &mut self.entries {
            inflight.sent = false;
        }
    }

    /// What was sent with this tag counts as not sent; how many.
    pub(super) fn forget_sent_of(&mut self, tag: StreamTag) -> u16 {
        self.unsent_from = 0;
        let of_tag = self.entries.iter_mut().filter(|inflight| inflight.entry.tag == tag);
        of_tag.map(|inflight| u16::from(std::mem::take(&mut inflight.sent))).sum()
    }

    /// The first entry that was not sent on the present connection, and is not set aside.
    pub(super) fn next_unsent(&mut self) -> Option<(PacketId, &mut Inflight)> {
        while self.entries.get(self.unsent_from as usize).is_some_and(|inflight| inflight.sent) {
            self.unsent_from += 1;
        }
        let from = self.unsent_from as usize;
        let at = from + self.entries.range(from..).position(|it| !it.sent && !it.aside)?;
        let id = self.ids.get(at)?;
        Some((id, &mut self.entries[at]))
    }

    /// The same, to look at.
    #[inline]
    pub(super) fn first_unsent(&self) -> Option<&Inflight> {
        let from = self.unsent_from as usize;
        if from >= self.entries.len() {
            return None;
        }
        self.entries.range(from..).find(|inflight| !inflight.sent && !inflight.aside)
    }

    pub(super) fn get(&self, id: PacketId) -> Option<&Inflight> {
        self.ids.place(id).map(|place| &self.entries[place])
    }

    pub(super) fn get_mut(&mut self, id: PacketId) -> Option<&mut Inflight> {
        self.ids.place(id).map(|place| &mut self.entries[place])
    }

    pub(super) fn contains(&self, id: PacketId) -> bool {
        self.ids.place(id).is_some()
    }

    /// Whether an entry has this place in the order.
    pub(super) fn has_order(&self, order: OrderKey) -> bool {
        self.entries.binary_search_by_key(&order, |inflight| inflight.entry.order).is_ok()
    }

    /// The packet ids of entries up to and including `upto`.
    pub(super) fn ids_upto(&self, upto: OrderKey) -> Vec<PacketId> {
        let count = self.entries.partition_point(|inflight| inflight.entry.order <= upto);
        self.ids.iter().take(count).collect()
    }

    /// All of them, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (PacketId, &Inflight)> {
        self.ids.iter().zip(&self.entries)
    }

    /// The same, to be changed; not their orders, nor whether they were sent.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (PacketId, &mut Inflight)> {
        self.ids.iter().zip(&mut self.entries)
    }

    pub(super) fn last_order(&self) -> Option<OrderKey> {
        self.entries.back().map(|inflight| inflight.entry.order)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Panics if a documented relation between the fields does not hold.
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.entries.len(), self.ids.len());
        assert!(self.entries.iter().is_sorted_by_key(|inflight| inflight.entry.order));
        assert!(self.entries.iter().take(self.unsent_from as usize).all(|inflight| inflight.sent));
        self.ids.check_invariants();
    }
}

#[cfg(test)]
mod tests {
    use super::super::outbound::InflightState;
    use super::super::outbound::tests::entry;
    use super::*;
    use crate::QoS;

    #[test]
    fn entries_are_found_in_any_order_and_sent_in_theirs() {
        let mut list = InflightList::default();
        // Ids ascend; orders do not, as with imports that come before what is in flight.
        for (id, seq) in [(1, 10), (2, 20), (3, 5), (4, 30), (5, 15)] {
            list.insert(PacketId::new(id).unwrap(), inflight(seq, true));
        }
        list.check_invariants();
        assert!(list.next_unsent().is_none());
        assert_eq!(ids(&list), [3, 1, 5, 2, 4]);
        assert_eq!(list.remove(PacketId::new(2).unwrap()).unwrap().entry.order.seq, 20);
        assert!(list.get(PacketId::new(2).unwrap()).is_none());
        list.forget_sent();
        let mut told = Vec::new();
        while let Some((id, inflight)) = list.next_unsent() {
            inflight.sent = true;
            told.push(id.get());
            if id.get() == 1 {
                list.remove(PacketId::new(3).unwrap()).unwrap();
                list.insert(PacketId::new(9).unwrap(), self::inflight(7, false));
            }
            list.check_invariants();
        }
        assert_eq!(told, [3, 1, 9, 5, 4], "what comes before is told when it is there");
        assert_eq!(ids(&list), [9, 1, 5, 4]);
    }

    #[test]
    fn ids_that_go_round_are_found_with_holes_between_them() {
        let mut list = InflightList::default();
        let id = |number| PacketId::new(number).unwrap();
        let given: Vec<u16> = (16_300..=16_383).chain(1..100).collect();
        for (seq, number) in (1..).zip(&given) {
            assert!(!list.contains(id(*number)), "{number} is free until it is given");
            list.insert(id(*number), inflight(seq, true));
            list.check_invariants();
        }
        assert!(!list.ids.mixed);
        let (kept, settled): (Vec<u16>, Vec<u16>) = given.iter().partition(|id| *id % 3 == 0);
        for number in &settled {
            assert!(list.remove(id(*number)).is_some());
            list.check_invariants();
        }
        assert!(settled.iter().all(|number| list.get(id(*number)).is_none()));
        let seq_of = |number: &u16| list.get(id(*number)).map(|found| found.entry.order.seq);
        assert!(kept.iter().map(seq_of).is_sorted(), "each is found where it stands");
        assert!(kept.iter().all(|number| seq_of(number).is_some()));

        // An import comes before them.
        list.insert(id(20_000), inflight(0, false));
        assert!(list.ids.mixed && list.contains(id(20_000)) && list.contains(id(kept[7])));
        list.check_invariants();
        for number in ids(&list) {
            list.remove(id(number)).unwrap();
        }
        assert!(!list.ids.mixed, "with the last it is forgotten");
    }

    fn ids(list: &InflightList) -> Vec<u16> {
        list.iter().map(|(id, _)| id.get()).collect()
    }

    fn inflight(seq: u64, sent: bool) -> Inflight {
        let entry = entry(1, seq, QoS::AtLeastOnce);
        Inflight { entry, state: InflightState::Published, sent, dup: false, aside: false }
    }
}
