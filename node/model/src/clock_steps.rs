//! The steps forward of a node's wall clock, kept across restarts so that they age nothing that is stored.

use serde::{Deserialize, Serialize};

use crate::clock_skips::ClockSkips;
use crate::{Now, UnixMillis};

/// The smallest step, in milliseconds. Time synchronisation slews a clock by less.
const STEP_MIN: u64 = 10_000;

const STEPS_MAX: usize = 16;

/// The clock showed `from`, and then jumped ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Step {
    from: u64,
    by: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ClockSteps {
    /// For deadlines.
    pub skips: ClockSkips,
    /// For times in the past, oldest first.
    steps: Vec<Step>,
    /// The clocks at the start or the last step.
    #[serde(skip)]
    base: Option<Now>,
}

impl ClockSteps {
    /// Returns whether there is news to store.
    pub fn observe(&mut self, now: Now) -> bool {
        self.skips.observe(now);
        let base = *self.base.get_or_insert(now);
        let from = base.wall.0.saturating_add(now.mono.0).saturating_sub(base.mono.0);
        if from.abs_diff(now.wall.0) < STEP_MIN {
            return false;
        }
        self.base = Some(now);
        match now.wall.0.checked_sub(from) {
            Some(by) => self.steps.push(Step { from, by }),
            None => self.steps.retain(|it| it.from.saturating_add(it.by) <= now.wall.0),
        }
        self.steps.drain(..self.steps.len().saturating_sub(STEPS_MAX));
        true
    }

    /// The clock was `by` milliseconds ahead when the process started at `started`: that is a step like any other.
    pub fn add_lead(&mut self, started: UnixMillis, by: u64) {
        let from = started.0.saturating_sub(by);
        self.skips.add(from, started.0);
        self.steps.drain(..self.steps.len().saturating_sub(STEPS_MAX - 1));
        self.steps.push(Step { from, by });
    }

    /// A stored time by the clock as it is now. A clock can show a time in several boots, and the latest reading counts.
    #[must_use]
    pub fn correct(&self, time: UnixMillis) -> UnixMillis {
        let after =
            |at: u64, step: &Step| if at <= step.from { at.saturating_add(step.by) } else { at };
        let readings =
            (0..self.steps.len()).map(|first| self.steps[first..].iter().fold(time.0, after));
        readings.max().map_or(time, UnixMillis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Millis;

    #[test]
    fn a_step_moves_only_the_times_before_it() {
        let (mut steps, at) = (ClockSteps::default(), |mono, wall| Now {
            mono: Millis(mono),
            wall: UnixMillis(wall),
        });
        assert!(!steps.observe(at(0, 100_000)) && steps.observe(at(5_000, 905_000)));
        let corrected = [50_000, 102_000, 906_000].map(|it| steps.correct(UnixMillis(it)).0);
        assert_eq!(corrected, [850_000, 902_000, 906_000]);
        assert!(steps.observe(at(6_000, 106_000)));
        assert_eq!(steps.correct(UnixMillis(102_000)).0, 102_000);
    }
}
