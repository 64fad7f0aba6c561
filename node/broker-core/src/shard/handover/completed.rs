//! Stores, for a while, which QoS 2 messages a replicated session has completed.
//!
//! A replica lags, so it may still hold such a message when this node crashes. The client's next node
//! doubts that copy until this node is back, and this node must then still be able to name it.

use std::collections::VecDeque;
use std::time::Duration;

use verge_model::{MessageId, Millis, Now};
use verge_storage::Batch;

use crate::shard::session::Session;

/// How long a mark is stored at least. Marks are deleted together, within twice that.
const KEPT: Duration = Duration::from_secs(10);

/// Most marks of a session. Beyond it the oldest is deleted.
const MARKS_MAX: usize = 16_384;

/// The messages that have a mark, oldest first.
#[derive(Debug)]
pub(crate) struct Completed(VecDeque<(Millis, MessageId)>);

impl Completed {
    pub(super) const fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.0.front().map(|(at, _)| *at + 2 * KEPT)
    }
}

impl Session {
    #[cold]
    pub(in crate::shard) fn mark_completed(
        &mut self,
        name: MessageId,
        now: Now,
        batch: &mut Batch,
    ) {
        batch.put_over(self.no.0, name);
        self.moving.change().completed.0.push_back((now.mono, name));
        self.delete_old_marks(now, batch);
    }

    pub(in crate::shard) fn delete_old_marks(&mut self, now: Now, batch: &mut Batch) {
        while let Some(Completed(marks)) = self.moving.kept().map(|it| &mut it.completed)
            && let Some((at, name)) = marks.front().copied()
            && (at + KEPT <= now.mono || marks.len() > MARKS_MAX)
        {
            marks.pop_front();
            // While segments are merged, the row has that purpose too, and goes with all others.
            if !self.moving.has_seen(name) {
                batch.delete_seen(self.no.0, name);
            }
        }
    }
}
