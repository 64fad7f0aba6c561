//! Pages a queue's lanes: tracks the entries that are only in the store (*away*), and selects which
//! to read next.

use verge_model::Class;

use super::lane::Lane;
use super::{Entry, Hold, OrderKey, Outbound, Waiting};

/// What is to be read from the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// [`OrderKey::lane`] of the entries.
    pub lane: u8,
    pub class: Class,
    /// [`OrderKey::seq`] of each, ascending.
    pub seqs: Vec<u64>,
}

impl Outbound {
    /// What is to be read for a client that is there: the first entries of the next lane that only the
    /// store has, at most `max`. Nothing, while half as many are in memory before them, or
    /// many bytes are.
    #[must_use]
    pub fn wants(&self, max: usize) -> Option<Wanted> {
        if self.window.limit() == 0 {
            return None;
        }
        let lane = &self.lanes[self.next_lane()?];
        let wants = lane.away_len() > 0 && lane.near_before_away() < max.div_ceil(2);
        let count = if wants { self.room_to_read(lane).min(max) } else { 0 };
        (count > 0).then(|| wanted(lane, count))
    }

    /// Whether an entry is one that only the store has.
    #[must_use]
    pub fn is_away(&self, order: OrderKey) -> bool {
        self.lanes.iter().any(|lane| lane.lane == order.lane && lane.is_away(order.seq))
    }

    /// The first entries that only the store has, of any lane, at most `max`.
    #[must_use]
    pub fn any_away(&self, max: usize) -> Option<Wanted> {
        self.lanes.iter().find(|lane| lane.away_len() > 0).map(|lane| wanted(lane, max))
    }

    /// The first entries that only the store has in the [order of all](Self::after), at most `max`.
    #[must_use]
    pub fn first_of_all_away(&self, max: usize) -> Option<Wanted> {
        let first = self.first_away()?;
        let has = |lane: &&Lane| lane.lane == first.lane && lane.first_away(1) == [first.seq];
        self.lanes.iter().find(has).map(|lane| wanted(lane, max))
    }

    /// Takes back an entry that was read. One that is not away is left alone.
    pub fn take_back(&mut self, mut entry: Entry) {
        entry.tag = self.away_tags.take(entry.order).unwrap_or(entry.tag);
        let (bytes, share) = (entry.message.queue_bytes(), entry.share.is_some());
        let lane = self.lane_of(&entry);
        let before = lane.bytes();
        if lane.forget_away(entry.order.seq, bytes, share) {
            lane.push(entry);
            let after = lane.bytes();
            self.bytes = self.bytes + after - before;
        }
    }

    /// Forgets an entry whose row is lost; whether it was away.
    pub fn lose(&mut self, class: Class, order: OrderKey) -> bool {
        self.away_tags.take(order);
        let Some(lane) =
            self.lanes.iter_mut().find(|lane| lane.class == class && lane.lane == order.lane)
        else {
            return false;
        };
        let before = lane.bytes();
        let was_away = lane.forget_away(order.seq, 0, false);
        if was_away {
            let after = lane.bytes();
            self.bytes = self.bytes + after - before;
            self.queued -= 1;
        }
        was_away
    }

    /// Takes entries that only the store has, in a few nanoseconds each: a client may come back to a hundred thousand.
    pub fn extend_away(&mut self, mut places: impl Iterator<Item = Waiting>) {
        let mut next = places.next();
        while let Some(first) = next {
            let lane = self.lane(first.class, first.order.lane);
            let before = (lane.len(), lane.bytes());
            while let Some(place) = next
                && (place.class, place.order.lane) == (lane.class, lane.lane)
            {
                lane.push_away(place.order.seq, place.bytes, place.share);
                next = places.next();
            }
            let (count, bytes) = (lane.len() - before.0, lane.bytes() - before.1);
            self.queued += count;
            self.bytes += bytes;
            self.behind = true;
        }
    }

    /// Forgets the messages of entries that the store has: nobody is there to be sent them.
    pub fn put_away(&mut self) {
        self.recalled = false;
        self.behind = true;
        self.lanes.iter_mut().filter(|lane| !lane.aside).for_each(Lane::put_away);
    }

    /// How many entries of each class only the store has.
    pub fn away(&self) -> impl Iterator<Item = (Class, usize)> {
        self.lanes.iter().map(|lane| (lane.class, lane.away_len())).filter(|(_, count)| *count > 0)
    }

    /// The places of all entries that only the store has.
    #[must_use]
    pub fn all_away(&self) -> Vec<OrderKey> {
        let of = |lane: &Lane| {
            let seqs = lane.first_away(usize::MAX);
            seqs.into_iter().map(|seq| OrderKey { lane: lane.lane, seq }).collect::<Vec<_>>()
        };
        self.lanes.iter().flat_map(of).collect()
    }

    /// Whether all entries are in memory.
    #[must_use]
    pub fn is_recalled(&self) -> bool {
        self.lanes.iter().all(|lane| lane.away_len() == 0)
    }

    /// The place of the first entry that only the store has.
    #[must_use]
    pub fn first_away(&self) -> Option<OrderKey> {
        let first = self.lanes.iter().filter_map(|lane| {
            let seq = lane.first_away(1).first().copied()?;
            Some(OrderKey { lane: lane.lane, seq })
        });
        first.min()
    }

    /// From now on what comes stays in memory: all of it is looked at.
    pub fn keep_near(&mut self) {
        self.recalled = self.is_recalled();
    }

    /// Whether some of what only the store has may be of a shared subscription.
    #[must_use]
    pub fn has_shares_away(&self) -> bool {
        self.lanes.iter().any(Lane::has_shares_away)
    }

    /// The lane to send from next.
    #[inline]
    pub(super) fn next_lane(&self) -> Option<usize> {
        if self.queued == 0 {
            return None;
        }
        if self.held == Hold::None {
            return self.lanes.iter().position(|lane| !lane.is_empty() && !lane.aside);
        }
        self.lanes.iter().position(|lane| !lane.is_empty() && !self.is_held(lane))
    }

    pub(super) fn lane_of(&mut self, entry: &Entry) -> &mut Lane {
        self.lane(entry.message.class, entry.order.lane)
    }

    fn lane(&mut self, class: Class, lane: u8) -> &mut Lane {
        self.lane_or_aside(class, lane, false)
    }

    #[inline]
    pub(super) fn lane_or_aside(&mut self, class: Class, lane: u8, aside: bool) -> &mut Lane {
        let at = match self.lanes.binary_search_by_key(&(class, lane, aside), Lane::key) {
            Ok(at) => at,
            Err(at) => {
                self.lanes.insert(at, Lane::new(class, lane));
                self.lanes[at].aside = aside;
                at
            }
        };
        &mut self.lanes[at]
    }

    /// Takes the entry at the front of the next lane for sending: its bytes still count.
    pub(super) fn pop_front(&mut self) -> Option<Entry> {
        let at = self.next_lane()?;
        let entry = self.lanes[at].pop_front()?;
        self.queued -= 1;
        Some(entry)
    }

    /// What is in memory and waits.
    pub(super) fn near(&self) -> impl Iterator<Item = &Entry> {
        self.lanes.iter().flat_map(|lane| &lane.near)
    }

    /// Takes out what waits in memory and is `wanted`, in order.
    pub fn take_where(&mut self, mut wanted: impl FnMut(&Entry) -> bool) -> Vec<Entry> {
        let mut taken = Vec::new();
        for lane in &mut self.lanes {
            taken.extend(lane.take(&mut wanted));
        }
        taken.sort_by_key(|entry| entry.order);
        self.queued -= taken.len();
        self.bytes -= taken.iter().map(|entry| entry.message.queue_bytes()).sum::<usize>();
        taken
    }
}

pub(super) fn wanted(lane: &Lane, max: usize) -> Wanted {
    Wanted { lane: lane.lane, class: lane.class, seqs: lane.first_away(max) }
}

#[cfg(test)]
#[path = "away_tests.rs"]
mod tests;
