//! Commits in which every row fails, although the sink answers.
//!
//! Only other rows can tell bad rows from a broken sink. Such a commit is therefore not repeated as it
//! was, but made anew with the rows that have come since, beginning with other nodes.

use std::time::Duration;

use verge_model::{Millis, Now};

use super::{COMMIT_RETRY_MIN, HeldBatch, Part, Receiver, Stream};
use crate::uplink::{StreamKey, WINDOW_BATCHES_MAX};

/// The longest that good rows wait for the next attempt.
const RETRY_MAX: Duration = Duration::from_secs(8);

/// A node that has sent a batch within this time may still be sending slices of larger ones, over a slow link.
const QUIET: Duration = Duration::from_millis(1_500);

/// What was tried to get a stream's later rows.
#[derive(Debug, Default)]
pub(super) struct Blocked {
    pub(super) received_at: Millis,
    /// The last row that it had when it asked for more, and when it asked for its batches again.
    asked_after: u64,
    rewound_from: u64,
}

impl Receiver {
    /// The sink has stored the commit only up to `marks`, and needs more rows to judge the rest.
    pub fn handle_commit_undecided(&mut self, id: u64, marks: &[(StreamKey, u64)], now: Now) {
        let Some(committing) = self.committing.take_if(|it| it.commit.id == id) else { return };
        for part in committing.commit.parts {
            let mark = marks.iter().find(|(stream, _)| *stream == part.stream);
            let stored = mark.map_or(0, |(_, last)| *last).clamp(part.after, part.last);
            self.put_back(part, stored, now);
        }
        let held = || self.streams.values().flat_map(|stream| &stream.held);
        self.held_rows = held().map(HeldBatch::rows).sum();
        self.held_bytes = held().map(|it| it.batch.bytes.len()).sum();
        self.held_since = (self.held_rows > 0).then_some(now.mono);
        let wait = (COMMIT_RETRY_MIN * (1 << self.undecided.0.min(16))).min(RETRY_MAX);
        self.undecided = (self.undecided.0.saturating_add(1), now.mono + wait);
    }

    fn put_back(&mut self, part: Part, stored: u64, now: Now) {
        if stored > part.after {
            self.on_mark(part.stream, stored);
        }
        let Some(stream) = self.streams.get_mut(&part.stream) else { return };
        for held in part.batches.into_iter().rev().filter(|it| it.batch.last > stored) {
            stream.held.push_front(HeldBatch { after: held.after.max(stored), ..held });
        }
        // Small batches fill the node's window, and hide its later rows.
        let Stream { held, blocked, accepted, .. } = stream;
        let is_blocked =
            held.len() >= WINDOW_BATCHES_MAX && now.mono >= blocked.received_at + QUIET;
        let Some(small) = held.iter().position(|it| is_blocked && !it.is_full()) else { return };
        if std::mem::replace(&mut blocked.asked_after, *accepted) == *accepted {
            // A node of an earlier release makes room only by sending them again, as one.
            if *accepted <= blocked.rewound_from {
                blocked.asked_after = 0;
                return;
            }
            blocked.rewound_from = std::mem::replace(accepted, held[small].after);
            held.truncate(small);
        }
        self.resume(part.stream);
    }
}
