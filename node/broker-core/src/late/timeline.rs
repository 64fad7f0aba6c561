//! The clock by which routes are compared with messages. It goes on across restarts.
//!
//! It follows the monotonic clock while the process runs. The wall clock only tells how long the node was
//! down. If that is in doubt it counts as no time, so stored messages seem newer and more routes get them.

use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_model::{Millis, Now, UnixMillis};

/// The age of the oldest route that can be told from an older one: ten years.
pub(crate) const HISTORY: Duration = Duration::from_secs(10 * 365 * 86_400);

/// A longer time since the last stored message may be a clock that was set meanwhile.
const DOWNTIME_MAX: Duration = Duration::from_secs(3_600);

/// A time on a [`Timeline`], in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Moment(pub(super) u64);

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self((Millis(self.0) + duration).0)
    }
}

impl Sub<Duration> for Moment {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self((Millis(self.0) - duration).0)
    }
}

/// What both clocks showed at one time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) moment: Moment,
    pub(crate) wall: UnixMillis,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeline {
    /// The moment at which the monotonic clock showed zero.
    zero: u64,
}

impl Timeline {
    /// That of a process which starts at `now`, after one whose `last` reading is stored.
    pub(super) fn after(last: Option<Reading>, now: Now) -> Self {
        let Some(Reading { moment, wall }) = last else {
            return Self { zero: (Moment(0) + HISTORY).0 };
        };
        let downtime = Some(now.wall.since(wall)).filter(|downtime| *downtime <= DOWNTIME_MAX);
        let start = moment + downtime.unwrap_or_default().max(Duration::from_millis(1));
        Self { zero: start.0.saturating_sub(now.mono.0) }
    }

    #[inline]
    pub(crate) fn moment(self, mono: Millis) -> Moment {
        Moment(self.zero + mono.0)
    }

    pub(super) fn mono(self, moment: Moment) -> Millis {
        Millis(moment.0.saturating_sub(self.zero))
    }

    /// The time of a late route, which the mesh core counts from [`HISTORY`] before zero.
    pub(super) fn of_route(self, since: Millis) -> Moment {
        self.moment(since) - HISTORY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downtime_counts_only_if_the_wall_clock_is_plausible() {
        let moment = Moment(0) + HISTORY;
        let last = Reading { moment, wall: UnixMillis(10_000_000) };
        let downtime = |wall| {
            let now = Now { mono: Millis(300), wall: UnixMillis(wall) };
            Timeline::after(Some(last), now).moment(now.mono).0 - moment.0
        };
        assert_eq!([10_060_000, 5_000, 90_000_000].map(downtime), [60_000, 1, 1]);
    }
}
