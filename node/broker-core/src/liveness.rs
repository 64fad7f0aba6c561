//! Detects live traffic on the node. While there is some, every shard does long work in small
//! chunks, because the shards share the node's processors. Long work includes connection storms,
//! long SUBSCRIBEs, floods of short ones or of unwanted retained messages, and backlogs.
//!
//! The next message is expected at the pace of the last ones. After a burst the node stays live
//! only briefly, so the backlog that the burst left is sent at full speed. One vehicle that sends
//! ten messages a second keeps the node live throughout.

use std::sync::atomic::{AtomicU64, Ordering};

use verge_model::Millis;

/// For how long after a message it is likely that more will come, at least; in milliseconds.
const LIVE_MILLIS_MIN: u64 = 20;

/// Messages that are further apart have no rhythm that is worth waiting for; in milliseconds.
const GAP_MILLIS_MAX: u64 = 250;

/// When the node counts as live. Shards that note at once may mix their two numbers, which are about the same then.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// When a message was noted last.
    noted: AtomicU64,
    /// Until when the next is expected; 0 before the first.
    until: AtomicU64,
}

impl Liveness {
    /// A message was published, or came from another node. One that is only retained does not go through.
    pub(crate) fn note(&self, now: Millis) {
        let (noted, until) =
            (self.noted.load(Ordering::Relaxed), self.until.load(Ordering::Relaxed));
        let gap = now.0.saturating_sub(noted);
        // Seldom written, since all shards read it in each turn.
        if until > 0 && gap < LIVE_MILLIS_MIN / 2 {
            return;
        }
        // A longer gap before counts less each time.
        let expected = match until > 0 && gap <= GAP_MILLIS_MAX {
            true => (2 * gap).max(until.saturating_sub(noted) * 3 / 4),
            false => 0,
        };
        self.noted.store(now.0, Ordering::Relaxed);
        self.until.store(now.0 + expected.max(LIVE_MILLIS_MIN), Ordering::Relaxed);
    }

    pub(crate) fn is_live(&self, now: Millis) -> bool {
        now.0 < self.until.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For how many milliseconds the node is live after messages with these gaps.
    fn live_after(gaps: &[u64]) -> u64 {
        let (liveness, mut now) = (Liveness::default(), 0);
        liveness.note(Millis(now));
        for gap in gaps {
            now += gap;
            liveness.note(Millis(now));
        }
        (0..).find(|later| !liveness.is_live(Millis(now + later))).unwrap()
    }

    #[test]
    fn the_next_message_is_expected_as_the_last_ones_came() {
        assert_eq!(live_after(&[]), 20, "one alone");
        assert_eq!(live_after(&[1_000; 5]), 20, "too far apart");
        assert_eq!(live_after(&[100; 5]), 200, "a vehicle");
        assert!(live_after(&[80, 5, 15, 80, 5, 15]) > 80, "three vehicles");
        assert_eq!(live_after(&[&[100; 5][..], &[1; 100]].concat()), 20, "a burst after them");
    }
}
