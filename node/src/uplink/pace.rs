//! Gives a link its next rows only when it has sent the last, and about half a second's worth at a time.

use std::ops::Range;
use std::time::Duration;

use verge_model::Millis;

/// How long the link should take for one portion.
const PORTION_TIME: Duration = Duration::from_millis(500);

/// Bytes of a portion, before compression.
const PORTION_BYTES_MIN: usize = 16 << 10;
const PORTION_BYTES_FIRST: usize = 64 << 10;
const PORTION_BYTES_MAX: usize = 1_280 << 10;

/// The least time between two looks at a busy link.
const LOOK_MIN: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct Pace {
    portion_bytes: usize,
    sending: Option<Sending>,
}

#[derive(Debug)]
struct Sending {
    since: Millis,
    /// Whether rows had to stay behind.
    is_full: bool,
    /// Where it ends on the link's lane, which carries forwarded messages too.
    end: Option<u64>,
    look_at: Millis,
}

impl Default for Pace {
    fn default() -> Self {
        Self { portion_bytes: PORTION_BYTES_FIRST, sending: None }
    }
}

impl Pace {
    pub(super) fn portion_bytes(&self) -> usize {
        self.portion_bytes
    }

    pub(super) fn has_room(&self) -> bool {
        self.sending.is_none()
    }

    /// A portion goes to the link.
    pub(super) fn handle_sent(&mut self, is_full: bool, now: Millis) {
        if !is_full {
            // The link may be much slower at the next backlog.
            self.portion_bytes =
                self.portion_bytes.min(PORTION_BYTES_FIRST.max(self.portion_bytes / 2));
        }
        self.sending = Some(Sending { since: now, is_full, end: None, look_at: now });
    }

    /// These bytes of the lane wait now.
    pub(super) fn handle_lane(&mut self, queued: Range<u64>, now: Millis) {
        let Some(sending) = &mut self.sending else { return };
        let took = now.since(sending.since);
        if !queued.is_empty() && queued.start < *sending.end.get_or_insert(queued.end) {
            sending.look_at = now + (took / 8).max(LOOK_MIN);
            return;
        }
        if sending.is_full {
            let factor = PORTION_TIME.div_duration_f64(took.max(LOOK_MIN)).min(4.0);
            // Beside a backlog of forwarded messages, the uplink takes as much as they do.
            let others = usize::try_from(queued.end - queued.start).unwrap_or(usize::MAX);
            let bytes = others.max((self.portion_bytes as f64 * factor) as usize);
            self.portion_bytes = bytes.clamp(PORTION_BYTES_MIN, PORTION_BYTES_MAX);
        }
        self.sending = None;
    }

    /// When to look at the lane again, if rows wait.
    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.sending.as_ref().map(|it| it.look_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_portion_is_awaited_but_not_what_others_queue_behind_it() {
        let mut pace = Pace::default();
        pace.handle_sent(false, Millis(0));
        for (queued, at) in [(100..900, 0), (899..5_000, 800)] {
            pace.handle_lane(queued, Millis(at));
            assert!(!pace.has_room() && pace.poll_timeout() > Some(Millis(at)));
        }
        pace.handle_lane(900..5_000, Millis(900));
        assert!(pace.has_room() && pace.poll_timeout().is_none());
    }

    #[test]
    fn portions_follow_the_rate_of_the_link() {
        for (bytes_per_ms, wanted) in
            [(1, PORTION_BYTES_MIN), (200, 100_000), (90_000, PORTION_BYTES_MAX)]
        {
            let mut pace = Pace::default();
            for _ in 0..9 {
                pace.handle_sent(true, Millis(0));
                pace.handle_lane(0..0, Millis((pace.portion_bytes() / bytes_per_ms) as u64));
            }
            assert!(pace.portion_bytes().abs_diff(wanted) < 1_000, "{pace:?}");
            (0..5).for_each(|_| pace.handle_sent(false, Millis(0)));
            assert!(pace.portion_bytes() <= PORTION_BYTES_FIRST, "{pace:?}");
        }
    }
}
