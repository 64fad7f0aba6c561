//! Measures how long a task's work has waited without progress.
//!
//! The time is computed when it is read, so it also grows while the task is blocked or dead.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// From this time on, a task is reported as stuck.
pub const STUCK_AFTER: Duration = Duration::from_secs(15);

/// The position of a task in its work, and since when it is there. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Stall(Arc<Mutex<Option<(u64, Instant)>>>);

impl Stall {
    /// `position` changes whenever the task makes progress, and is `None` while no work waits.
    pub fn note(&self, position: Option<u64>, now: Instant) {
        let mut known = self.0.lock();
        if known.map(|(at, _)| at) != position {
            *known = position.map(|at| (at, now));
        }
    }

    /// The time without progress.
    #[must_use]
    pub fn time(&self, now: Instant) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(since))
    }

    /// The line of `/readyz` for a task, if it fails or is stuck.
    #[must_use]
    pub fn warning(&self, task: &str, is_failing: bool, now: Instant) -> Option<String> {
        match self.time(now) {
            _ if is_failing => Some(format!("{task} fails")),
            time if time >= STUCK_AFTER => {
                Some(format!("{task} is stuck for {} s", time.as_secs()))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_that_waits_at_one_position_is_stuck() {
        let (stall, start) = (Stall::default(), crate::clock::instant());
        let after = |position, secs| {
            let now = start + Duration::from_secs(secs);
            stall.note(position, now);
            stall.warning("sink a", false, now)
        };
        assert_eq!([after(Some(1), 0), after(Some(2), 20), after(Some(2), 34)], [None, None, None]);
        assert_eq!(after(Some(2), 35).unwrap(), "sink a is stuck for 15 s");
        assert_eq!([after(None, 40), after(None, 90)], [None, None]);
    }
}
