//! Spaces out the mesh thread's timers while it has no input.
//!
//! The hub reviews its state a dozen times a second, and without input nearly every review finds nothing. So
//! the longer the thread has had none, the more timers share one wake-up.

use std::time::Duration;

use verge_model::Millis;

/// For so long after input every timer is exact.
const EXACT_FOR: Duration = Duration::from_secs(2);

/// How late a timer can be.
const SLACK_MAX: Duration = Duration::from_secs(2);

/// A timer within this time is the next portion of a long job.
const WORK_WITHIN: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Slack {
    input_at: Millis,
    woken_at: Millis,
}

impl Slack {
    pub(super) fn new(now: Millis) -> Self {
        Self { input_at: now, woken_at: now }
    }

    pub(super) fn note_input(&mut self, now: Millis) {
        self.input_at = now;
        verge_runtime::idle::note_input();
    }

    pub(super) fn note_woken(&mut self, now: Millis) {
        self.woken_at = now;
    }

    /// When to wake for a timer.
    pub(super) fn defer(&self, due: Millis) -> Millis {
        let slack = (self.woken_at.since(self.input_at + EXACT_FOR) / 2).min(SLACK_MAX);
        if due <= self.woken_at + WORK_WITHIN { due } else { due.max(self.woken_at + slack) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_are_exact_after_input_and_then_share_wake_ups() {
        let mut slack = Slack::new(Millis(0));
        let wait = |slack: &mut Slack, now, after| {
            slack.note_woken(Millis(now));
            slack.defer(Millis(now + after)).0 - now
        };
        let waits = [1_000, 2_200, 4_000, 60_000].map(|now| wait(&mut slack, now, 250));
        assert_eq!(waits, [250, 250, 1_000, 2_000]);
        assert_eq!([5, 9_000].map(|after| wait(&mut slack, 60_000, after)), [5, 9_000]);
        slack.note_input(Millis(60_000));
        assert_eq!(wait(&mut slack, 60_000, 250), 250);
    }
}
