//! Gives each input of rules its [order](verge_broker_types::row_marks::RowMarks::order).

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use verge_broker_types::row_marks::{Author, Correction, micros};
use verge_model::{Now, UnixMillis};

/// Clients that share a counter only get needless barriers.
const COUNTERS: usize = 2_048;

/// An order that is further ahead of the clock, in microseconds, is from a wrong one and is not continued.
pub(super) const LEAD_MAX: u64 = 60_000_000;

/// Clocks that differ by no more milliseconds count as one.
const AGREED: u64 = 500;

/// By how many microseconds the end of a replaced connection is dated back at least.
const NOTICE_MAX: u64 = 1_000_000;

/// Steps of its clock that a node remembers of the time before it knows another.
const STEPS_MAX: usize = 16;

/// A `base` before the hub has set one.
const UNSET: i64 = i64::MIN;

#[derive(Debug)]
pub(crate) struct RowClock {
    /// The last order of the clients with each hash.
    last: Box<[AtomicU64]>,
    /// The time on which most nodes agree, less this node's monotonic one, in milliseconds.
    base: AtomicI64,
    /// What that time is ahead of this node's clock. [`UNSET`] while it knows no other.
    offset: AtomicI64,
    /// The bases that were in use then.
    unchecked: Mutex<Vec<Span>>,
}

#[derive(Debug)]
struct Span {
    base: i64,
    /// The first message number after it.
    end: u64,
}

impl Default for RowClock {
    fn default() -> Self {
        let last = (0..COUNTERS).map(|_| AtomicU64::new(0)).collect();
        Self { last, base: UNSET.into(), offset: UNSET.into(), unchecked: Mutex::default() }
    }
}

impl RowClock {
    /// Follows the wall clock, with a new offset if other clocks were read. `number` gives the next message's.
    pub(crate) fn observe(&self, offset: Option<i64>, now: Now, number: impl FnOnce() -> u64) {
        let (before, was_alone) = (self.base.load(Relaxed), self.offset.load(Relaxed) == UNSET);
        offset.into_iter().for_each(|it| self.offset.store(it, Relaxed));
        let base = (now.wall.0.cast_signed().saturating_add(self.offset()))
            .saturating_sub_unsigned(now.mono.0);
        let has_stepped = base.abs_diff(before) > AGREED;
        if has_stepped && now != Now::default() {
            self.base.store(base, Relaxed);
        }
        if was_alone && before != UNSET && (has_stepped || offset.is_some()) {
            let mut unchecked = self.unchecked.lock();
            if unchecked.len() == STEPS_MAX {
                unchecked.remove(0);
            }
            unchecked.push(Span { base: before, end: number() });
        }
    }

    /// Empty if the node's clock was right.
    pub(crate) fn corrections(&self) -> Vec<Correction> {
        let base = self.base.load(Relaxed);
        let of = |it: &Span| Correction {
            end: it.end,
            micros: base.saturating_sub(it.base).saturating_mul(1_000),
        };
        let all = Vec::from_iter(self.unchecked.lock().iter().map(of));
        if all.iter().all(|it| it.micros == 0) { Vec::new() } else { all }
    }

    pub(crate) fn next(&self, author: Author, now: Now) -> u64 {
        let time = self.time(now);
        let follow = |last: u64| if last > time + LEAD_MAX { time } else { time.max(last + 1) };
        let before = self.of(author).try_update(Relaxed, Relaxed, |last| Some(follow(last)));
        follow(before.unwrap_or(0))
    }

    /// For the end of a connection that began at `since`, and whose successor may have made rows at
    /// another node already.
    pub(crate) fn before_successor(&self, author: Author, since: UnixMillis, now: Now) -> u64 {
        let time = self.time(now);
        let lasted = micros(now.wall).saturating_sub(micros(since));
        let latest = (self.last(author) + 1).min(time.saturating_sub(NOTICE_MAX));
        latest.max(time.saturating_sub(lasted) + 1)
    }

    pub(super) fn last(&self, author: Author) -> u64 {
        self.of(author).load(Relaxed)
    }

    /// Continues a client's order from another node.
    pub(super) fn raise(&self, author: Author, order: u64) {
        self.of(author).fetch_max(order.min(i64::MAX.unsigned_abs()), Relaxed);
    }

    /// The wall clock wherever that is near enough, since its rows need no marks.
    fn time(&self, now: Now) -> u64 {
        let base = self.base.load(Relaxed);
        let common = now.mono.0.saturating_add_signed(base);
        let is_apart = base != UNSET && common.abs_diff(now.wall.0) > AGREED;
        micros(if is_apart { UnixMillis(common) } else { now.wall })
    }

    fn offset(&self) -> i64 {
        Some(self.offset.load(Relaxed)).filter(|it| *it != UNSET).unwrap_or(0)
    }

    fn of(&self, Author(hash): Author) -> &AtomicU64 {
        &self.last[hash as usize % COUNTERS]
    }
}

#[cfg(test)]
mod tests {
    use verge_model::Millis;

    use super::*;

    const CAR: Author = Author(7);

    fn at(mono: u64, wall: u64) -> Now {
        Now { mono: Millis(mono), wall: UnixMillis(wall) }
    }

    #[test]
    fn a_client_s_order_grows_unless_it_is_from_a_wrong_clock() {
        let clock = RowClock::default();
        let orders = [5, 5, 4, 6].map(|wall| clock.next(CAR, at(0, wall)));
        assert_eq!(orders, [5_000, 5_001, 5_002, 6_000]);
        assert_eq!(clock.next(Author(8), at(0, 5)), 5_000);
        assert_eq!(clock.next(CAR, at(0, 900_000)), 900_000_000);
        clock.observe(Some(-800_000), at(0, 900_000), || 0);
        assert_eq!(clock.next(CAR, at(0, 900_000)), 100_000_000);
    }

    #[test]
    fn rows_from_before_the_first_link_are_corrected_by_the_clock_that_made_each() {
        let clock = RowClock::default();
        clock.observe(None, at(10, 10), || 0);
        clock.observe(None, at(20, 700_020), || 3);
        clock.observe(Some(-600_000), at(30, 700_030), || 5);
        let expected = [
            Correction { end: 3, micros: 100_000_000 },
            Correction { end: 5, micros: -600_000_000 },
        ];
        assert_eq!(clock.corrections(), expected);
        clock.observe(Some(0), at(40, 100_040), || 9);
        assert_eq!(clock.corrections(), expected);

        let right = RowClock::default();
        [None, Some(0)].into_iter().for_each(|it| right.observe(it, at(10, 100_010), || 3));
        assert_eq!(right.corrections(), []);
    }

    #[test]
    fn a_replaced_connection_ends_after_its_start_and_before_its_successor() {
        let clock = RowClock::default();
        let connected = clock.next(CAR, at(0, 5_000));
        for wall in [5_100, 60_000] {
            assert_eq!(clock.before_successor(CAR, UnixMillis(5_000), at(0, wall)), connected + 1);
        }
    }
}
