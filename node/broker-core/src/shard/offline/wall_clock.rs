//! Detects forward leaps of the wall clock.
//!
//! A leap forward does not count as time offline: a disconnect time that was stored before the leap
//! is read as if it were later by as much. A leap back lets sessions expire later by as much.

use std::time::Duration;

use verge_model::{Now, UnixMillis};

use crate::own_clock::OwnClock;

/// The smallest leap. Time synchronisation slews a clock by less.
const LEAP_MIN: Duration = Duration::from_secs(10);

/// Most leaps that are recorded.
const LEAPS_MAX: usize = 64;

/// A clock before 1980 was never set.
const SET_FROM: UnixMillis = UnixMillis(315_532_800_000);

/// Whether a time was taken from a clock that was not set, and so says nothing now that it is.
pub(super) fn was_unset(time: UnixMillis, now: Now) -> bool {
    time < SET_FROM && now.wall >= SET_FROM
}

/// The leaps of the wall clock in this incarnation.
#[derive(Debug, Default)]
pub(in crate::shard) struct WallClock {
    /// Both clocks when they were last compared.
    seen: Option<Now>,
    leaps: Vec<Duration>,
    /// Whether the node's doubt lasted then.
    pub(in crate::shard) is_doubted: bool,
    has_lead: bool,
}

impl WallClock {
    /// Compares the wall clock with the monotonic one. Returns a leap that it recorded.
    pub(super) fn observe(&mut self, now: Now) -> Option<Duration> {
        let seen = self.seen.replace(now)?;
        let leap = now.wall.since(seen.wall).saturating_sub(now.mono.since(seen.mono));
        let is_leap = leap >= LEAP_MIN && self.leaps.len() < LEAPS_MAX;
        is_leap.then(|| {
            self.leaps.push(leap);
            leap
        })
    }

    /// Follows the node's doubt. Returns the lead with which that has ended, which it records as a leap.
    pub(super) fn observe_lead(&mut self, own: &OwnClock, now: Now) -> Option<Duration> {
        self.is_doubted = own.is_doubted(now);
        let lead = own.lead().filter(|_| !std::mem::replace(&mut self.has_lead, true))?;
        self.leaps.push(lead);
        Some(lead)
    }

    /// Translates a time that was taken after the first `leaps_before` leaps to the present clock.
    pub(super) fn adjust(&self, time: UnixMillis, leaps_before: usize) -> UnixMillis {
        self.leaps.iter().skip(leaps_before).fold(time, |time, leap| time + *leap)
    }
}

#[cfg(test)]
mod tests {
    use verge_model::Millis;

    use super::*;

    #[test]
    fn only_times_from_before_a_leap_are_moved() {
        let mut clock = WallClock::default();
        let at = |mono, wall| Now { mono: Millis(mono), wall: UnixMillis(wall) };
        let leaps = [at(0, 0), at(1_000, 3_000), at(2_000, 64_000)].map(|now| clock.observe(now));
        assert_eq!(leaps, [None, None, Some(Duration::from_secs(60))]);
        assert_eq!(clock.adjust(UnixMillis(500), 0), UnixMillis(60_500));
        assert_eq!(clock.adjust(UnixMillis(64_500), 1), UnixMillis(64_500));
    }
}
