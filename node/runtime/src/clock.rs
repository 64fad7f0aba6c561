//! The monotonic and wall clocks. No other module of this crate reads them.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use verge_model::{Millis, Now, UnixMillis};

/// Reads both clocks, and turns the cores' deadlines into instants timers understand.
///
/// Copies share their start, so that deadlines of one thread mean the same on another.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// A clock whose monotonic time begins now.
    #[must_use]
    pub fn start() -> Self {
        Self { start: instant() }
    }

    /// Both clocks at this moment.
    #[must_use]
    pub fn now(self) -> Now {
        let mono = instant().saturating_duration_since(self.start).as_millis();
        Now { mono: Millis(u64::try_from(mono).unwrap_or(u64::MAX)), wall: wall() }
    }

    /// The instant of a deadline.
    ///
    /// A timer that fires a little before its millisecond is over would find nothing due and be
    /// set again, so deadlines lie one millisecond later.
    #[must_use]
    pub fn instant_of(self, deadline: Millis) -> Instant {
        let after = Duration::from_millis(deadline.0.saturating_add(1));
        self.start.checked_add(after).unwrap_or_else(|| self.start + FAR)
    }
}

/// Later than any process lives, and far from overflow.
const FAR: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The monotonic clock, for measuring how long something took.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this module is where drivers read clocks")]
pub fn instant() -> Instant {
    Instant::now()
}

/// The wall clock. A clock set before 1970 reads as 1970.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this module is where drivers read clocks")]
pub fn wall() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The wall clock in seconds since 1970.
pub fn now_secs() -> i64 {
    i64::try_from(wall().0 / 1_000).unwrap_or(i64::MAX)
}

/// A stamp as people and programs read it.
#[must_use]
pub fn rfc3339(stamp: UnixMillis) -> String {
    let nanos = i128::from(stamp.0) * 1_000_000;
    OffsetDateTime::from_unix_timestamp_nanos(nanos)
        .ok()
        .and_then(|at| at.format(&Rfc3339).ok())
        .unwrap_or_else(|| stamp.0.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_never_found_before_it_is_due() {
        let clock = Clock::start();
        let deadline = clock.now().mono + Duration::from_millis(5);
        assert!(clock.instant_of(deadline) > clock.start + Duration::from_millis(deadline.0));
    }

    #[test]
    fn a_deadline_beyond_all_time_is_far_and_not_a_panic() {
        let clock = Clock::start();
        assert!(clock.instant_of(Millis(u64::MAX)) > clock.start);
    }
}
