//! Spans of time that a wall clock skipped when it was set forward.
//!
//! A deadline in such a span was set by the clock as it was before, and has not really passed. A unit
//! that boots in 1970 would otherwise expire all its messages the moment it learns the time.

use serde::{Deserialize, Serialize};

use crate::{Now, UnixMillis};

/// A smaller change of the wall clock against the monotonic one, in milliseconds, is no step.
const STEP_MIN: u64 = 1_000;

/// Most spans that are remembered. The shortest is forgotten first.
const SKIPS_MAX: usize = 4;

/// A deadline more than ten years into a span is from a time when the clock was right.
const LIFETIME_MAX: u64 = 10 * 365 * 24 * 3_600 * 1_000;

/// What one clock has skipped since its process started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockSkips {
    /// The clocks when a step was last noted.
    #[serde(skip)]
    last: Option<Now>,
    /// The first and the last millisecond of each span, oldest first.
    spans: Vec<(u64, u64)>,
}

impl ClockSkips {
    /// Whether [`ClockSkips::observe`] has something to note.
    #[must_use]
    pub fn has_stepped(&self, now: Now) -> bool {
        self.expected(now).is_none_or(|wall| wall.abs_diff(now.wall.0) > STEP_MIN)
    }

    /// Notes a step of the wall clock, if there was one. A step back takes back what was skipped.
    pub fn observe(&mut self, now: Now) {
        if !self.has_stepped(now) {
            return;
        }
        self.spans.extend(self.expected(now).map(|from| (from, now.wall.0)));
        self.last = Some(now);
        self.spans.retain_mut(|(from, to)| {
            *to = now.wall.0.min(*to);
            from < to
        });
        let shortest = self.spans.iter().copied().min_by_key(|(from, to)| to - from);
        if self.spans.len() > SKIPS_MAX {
            self.spans.retain(|span| Some(*span) != shortest);
        }
    }

    /// The clock has skipped this span before the process started.
    pub(crate) fn add(&mut self, from: u64, to: u64) {
        self.spans.drain(..self.spans.len().saturating_sub(SKIPS_MAX - 1));
        self.spans.push((from, to));
    }

    /// A deadline by the clock as it is now: as much time remains as before the steps.
    #[must_use]
    pub fn adjust(&self, deadline: UnixMillis) -> UnixMillis {
        UnixMillis(self.spans.iter().take(SKIPS_MAX).fold(deadline.0, |at, &(from, to)| {
            let was_skipped = from < at && at <= to && at - from < LIFETIME_MAX;
            if was_skipped { at.saturating_add(to - from) } else { at }
        }))
    }

    /// What the wall clock would show without a step.
    fn expected(&self, now: Now) -> Option<u64> {
        let last = self.last?;
        Some(last.wall.0.saturating_add(now.mono.0).saturating_sub(last.mono.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Millis;

    const TODAY: u64 = 1_800_000_000_000;
    const YEAR: u64 = LIFETIME_MAX / 10;

    /// A clock that showed these, a second apart.
    fn after(walls: &[u64]) -> impl Fn(u64) -> u64 {
        let mut skips = ClockSkips::default();
        for (second, wall) in (0..).zip(walls) {
            skips.observe(Now { mono: Millis(second * 1_000), wall: UnixMillis(*wall) });
        }
        move |deadline| skips.adjust(UnixMillis(deadline)).0
    }

    #[test]
    fn a_deadline_of_1970_keeps_its_remaining_time_when_the_clock_is_set() {
        let adjust = after(&[5_000, TODAY, TODAY + 5_000]);
        assert_eq!(adjust(66_000), TODAY + 60_000);
        assert_eq!(adjust(5_500), 5_500, "it had passed");
        assert_eq!(adjust(TODAY - 9), TODAY - 9, "it is of an earlier run");
    }

    #[test]
    fn a_jump_does_not_outlast_its_correction() {
        assert_eq!(after(&[TODAY, TODAY + 1_000 + YEAR])(TODAY + 9_000), TODAY + 9_000 + YEAR);
        let adjust = after(&[TODAY, TODAY + 1_000 + YEAR, TODAY + 2_000]);
        assert_eq!(adjust(TODAY + 9_000), TODAY + 9_000);
    }

    #[test]
    fn many_small_steps_do_not_displace_a_large_one() {
        let walls: Vec<u64> = [0].into_iter().chain((0..9).map(|it| TODAY + it * 4_000)).collect();
        assert_eq!(after(&walls)(601_000), TODAY + 600_000);
    }
}
