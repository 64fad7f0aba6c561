//! Finds out whether other traffic fills the queue of a path.
//!
//! A link whose packets keep waiting *checks*: it lets its own leave the queue, and measures the round trip that
//! remains, the *floor*. A floor far above the path's shortest round trip is the work of others. Yielding to them
//! would help no warning, so the link competes until the floor is low again.
//!
//! All links check at the same seconds of the wall clock, so that they do not take each other for cross traffic.
//!
//! A longer route raises the floor too, but to a steady level. A check with half the window tells that from
//! cross traffic with a fixed window: on a path of its own, the link's queue is then gone already.

use std::time::{Duration, Instant};

/// The time between two checks.
const PERIOD: Duration = Duration::from_secs(4);

/// While competing, checks are so many floors apart, and more while the round trip suits the floor. Each costs
/// about a round trip.
const FLOORS_BETWEEN_MIN: u32 = 2;
const FLOORS_BETWEEN_MAX: u32 = 8;

/// A floor this high is taken from one packet, whose acknowledgement may have waited for a second one.
const FLOOR_HIGH: Duration = Duration::from_millis(500);

/// Two floors are alike if they differ by less than this part.
const STEADY_PART: u32 = 8;

#[derive(Debug, Clone, Copy)]
pub(super) struct CrossTraffic {
    /// The time since 1970.
    wall_clock: fn() -> Duration,
    check_at: Instant,
    check: Option<Check>,
    competition: Option<Competition>,
}

#[derive(Debug, Clone, Copy)]
struct Check {
    is_half: bool,
    /// The window that it allows.
    bytes: u64,
    /// The round trip before it.
    took: Duration,
    /// When no more than that window was in flight.
    drained_at: Option<Instant>,
    /// The shortest round trip since.
    shortest: Duration,
}

impl Check {
    /// The window stays small a little longer, for the links that drain later.
    fn reopens_at(&self) -> Option<Instant> {
        self.drained_at.map(|at| at + self.took / 4)
    }
}

#[derive(Debug, Clone, Copy)]
struct Competition {
    /// The path's shortest round trip when it began.
    base: Duration,
    /// What the last check found, and whether the one before found the same.
    floor: Duration,
    is_steady: bool,
    checked_at: Instant,
}

/// What a check has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// The round trip without this link's packets.
    Floor(Duration),
    /// The path has no cross traffic, but has become this long.
    LongerPath(Duration),
    /// The cross traffic is still there.
    Nothing,
}

impl CrossTraffic {
    pub(super) fn new(wall_clock: fn() -> Duration, now: Instant) -> Self {
        let mut new = Self { wall_clock, check_at: now, check: None, competition: None };
        new.plan(now);
        new
    }

    pub(super) fn is_there(&self) -> bool {
        self.competition.is_some()
    }

    pub(super) fn is_checking(&self) -> bool {
        self.check.is_some()
    }

    /// Whether it is time for a check, with the round trip at `took`. That is said once.
    pub(super) fn take_due(&mut self, took: Duration, now: Instant) -> bool {
        if self.check.is_some() || now < self.check_at {
            return false;
        }
        self.plan(now);
        self.competition.is_none_or(|Competition { floor, checked_at, .. }| {
            // A queue of seconds swings with the window of the other traffic, and checking it costs much.
            let suits =
                (floor.min((floor * 2 + FLOOR_HIGH * 3 / 2) / 3)..floor * 9 / 4).contains(&took);
            now >= checked_at + floor * if suits { FLOORS_BETWEEN_MAX } else { FLOORS_BETWEEN_MIN }
        })
    }

    pub(super) fn begin_check(&mut self, window: u64, window_min: u64, took: Duration) {
        let is_half = self.competition.is_some_and(|it| it.is_steady);
        let bytes = window_min.max(if is_half { window / 2 } else { 0 });
        self.check =
            Some(Check { is_half, bytes, took, drained_at: None, shortest: Duration::MAX });
    }

    /// The window that a check allows.
    pub(super) fn window_max(&self, now: Instant) -> Option<u64> {
        let holds = |check: &Check| check.reopens_at().is_none_or(|at| now < at);
        self.check.filter(holds).map(|check| check.bytes)
    }

    pub(super) fn note_in_flight(&mut self, bytes: u64, now: Instant) {
        if let Some(check) = self.check.as_mut().filter(|check| bytes < check.bytes) {
            check.drained_at.get_or_insert(now);
        }
    }

    /// A packet that was sent then has been acknowledged.
    pub(super) fn note_ack(&mut self, sent: Instant, now: Instant) -> Option<Finding> {
        let check = self.check.as_mut()?;
        check.drained_at.filter(|at| sent >= *at)?;
        check.shortest = check.shortest.min(now.saturating_duration_since(sent));
        let Check { is_half, took, shortest, .. } = self.check.take_if(|check| {
            check.shortest > FLOOR_HIGH || check.reopens_at().is_some_and(|at| sent >= at)
        })?;
        let Some(competition) = &mut self.competition else {
            return Some(Finding::Floor(shortest));
        };
        let floor = competition.floor;
        competition.checked_at = now;
        competition.is_steady = !is_half && shortest.abs_diff(floor) < floor / STEADY_PART;
        if !is_half {
            competition.floor = shortest;
            return Some(Finding::Floor(shortest));
        }
        let is_alone = took > floor * 3 / 2 && shortest < floor + (took - floor) / 4;
        Some(if is_alone { Finding::LongerPath(floor.min(shortest)) } else { Finding::Nothing })
    }

    pub(super) fn compete(&mut self, base: Duration, floor: Duration, now: Instant) {
        self.competition = Some(Competition { base, floor, is_steady: false, checked_at: now });
    }

    /// The path's shortest round trip before the cross traffic came, if there is any.
    pub(super) fn base_before(&self) -> Option<Duration> {
        self.competition.map(|it| it.base)
    }

    pub(super) fn forget(&mut self) {
        (self.check, self.competition) = (None, None);
    }

    fn plan(&mut self, now: Instant) {
        let past = (self.wall_clock)().as_nanos() % PERIOD.as_nanos();
        self.check_at = now + (PERIOD - Duration::from_nanos(past as u64));
    }
}

#[cfg(test)]
mod tests {
    use super::super::path::{ms, now};
    use super::*;

    /// A check of a window of 100 that begins at a round trip of `before`, and finds `found`.
    fn check(cross: &mut CrossTraffic, before: u64, found: u64) -> Option<Finding> {
        cross.begin_check(100, 2, ms(before));
        cross.note_in_flight(0, now());
        assert_eq!(cross.note_ack(now() - ms(1), now() + ms(5)), None);
        let sent = now() + ms(before);
        assert_eq!(cross.window_max(sent), None);
        cross.note_ack(sent, sent + ms(found))
    }

    #[test]
    fn links_that_begin_at_different_times_check_together() {
        let mut early = CrossTraffic::new(|| ms(41_000), now());
        let mut late = CrossTraffic::new(|| ms(43_500), now() + ms(2_500));
        for cross in [&mut early, &mut late] {
            let due = [2_999, 3_000, 3_001].map(|at| cross.take_due(ms(50), now() + ms(at)));
            assert_eq!(due, [false, true, false]);
        }
    }

    #[test]
    fn a_steady_floor_is_a_longer_path_only_if_half_the_window_leaves_no_queue() {
        for (half, finding) in [(205, Finding::LongerPath(ms(200))), (300, Finding::Nothing)] {
            let mut cross = CrossTraffic::new(|| Duration::ZERO, now());
            cross.compete(ms(50), ms(300), now());
            assert_eq!(check(&mut cross, 400, 200), Some(Finding::Floor(ms(200))));
            assert_eq!(check(&mut cross, 400, 200), Some(Finding::Floor(ms(200))));
            assert_eq!(check(&mut cross, 400, half), Some(finding));
        }
    }
}
