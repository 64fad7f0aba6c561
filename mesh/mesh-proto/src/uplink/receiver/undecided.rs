//! Commits that are stored only in part: some rows wait for others, or fail although the sink answers.
//!
//! Only other rows can tell bad rows from a broken sink. Such a commit is therefore not repeated as it
//! was, but made anew with the rows that have come since, beginning with other nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_model::{Millis, Now};

use super::{COMMIT_RETRY_MIN, HeldBatch, Part, Receiver, Stream};
use crate::uplink::{StreamKey, WINDOW_BATCHES_MAX};

/// The longest that good rows wait for the next attempt.
const RETRY_MAX: Duration = Duration::from_secs(8);

/// The shortest time between two commits with rows that wait.
const WAITING_PAUSE: Duration = Duration::from_millis(20);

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
        let Some(keys) = self.end_commit_at(id, marks) else { return };
        keys.into_iter().for_each(|key| self.ask_for_later_rows(key, now));
        self.count_held(now);
        let wait = (COMMIT_RETRY_MIN * (1 << self.undecided.0.min(16))).min(RETRY_MAX);
        self.undecided = (self.undecided.0.saturating_add(1), now.mono + wait);
    }

    /// The sink has stored the commit up to `marks`, and the rest waits for rows of other streams. The next
    /// commit has some of each.
    pub fn handle_commit_waiting(&mut self, id: u64, marks: &[(StreamKey, u64)], now: Now) {
        if self.end_commit_at(id, marks).is_some() {
            self.count_held(now);
            (self.undecided, self.takes_all_streams) = ((0, now.mono + WAITING_PAUSE), true);
            if self.held_bytes <= self.config.held_bytes_max / 2 {
                self.feed_starved();
            }
        }
    }

    /// Holds the rows beyond `marks` again. Returns the commit's streams.
    fn end_commit_at(&mut self, id: u64, marks: &[(StreamKey, u64)]) -> Option<Vec<StreamKey>> {
        let parts = self.committing.take_if(|it| it.commit.id == id)?.commit.parts;
        let keys = parts.iter().map(|part| part.stream).collect();
        let marks = BTreeMap::from_iter(marks.iter().copied());
        for part in parts {
            let stored =
                marks.get(&part.stream).map_or(0, |last| *last).clamp(part.after, part.last);
            self.put_back(part, stored);
        }
        Some(keys)
    }

    fn count_held(&mut self, now: Now) {
        let held = || self.streams.values().flat_map(|stream| &stream.held);
        self.held_rows = held().map(HeldBatch::rows).sum();
        self.held_bytes = held().map(|it| it.batch.bytes.len()).sum();
        self.held_since = (self.held_rows > 0).then_some(now.mono);
    }

    fn put_back(&mut self, part: Part, stored: u64) {
        if stored > part.after {
            self.on_mark(part.stream, stored);
        }
        let Some(stream) = self.streams.get_mut(&part.stream) else { return };
        for held in part.batches.into_iter().rev().filter(|it| it.batch.last > stored) {
            stream.held.push_front(HeldBatch { after: held.after.max(stored), ..held });
        }
    }

    /// Small batches fill the node's window, and hide its later rows.
    fn ask_for_later_rows(&mut self, key: StreamKey, now: Now) {
        let Some(Stream { held, blocked, accepted, .. }) = self.streams.get_mut(&key) else {
            return;
        };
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
        self.resume(key);
    }
}
