//! Decides which publications must wait for a commit to keep order [MQTT-4.6.0-2, MQTT-4.6.0-6].
//!
//! A message without rows needs no disk, but neither it nor its acknowledgement may overtake an
//! earlier message of the same publisher. There is no order between publishers, so a safety message
//! does not wait for another client's telemetry to be flushed. All publishers wait behind writes
//! that belong to no connected client: retained messages for a new subscription, and messages from
//! an ended connection, whose client may have reconnected.

use std::collections::hash_map::Entry;

use rustc_hash::FxHashMap;

use crate::shard::api::ConnId;
use crate::shard::publish::early::Previews;

/// Who does not pass something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum Behind {
    /// What is published on this connection.
    Publisher(ConnId),
    /// What anybody publishes.
    All,
}

/// What waits for batches, counted by who is behind it.
#[derive(Debug, Default)]
pub(in crate::shard) struct Order {
    /// No more than have published since the oldest batch that is under way.
    publishers: FxHashMap<ConnId, Waiting>,
    /// What all are behind, and publishers that have ended.
    all: usize,
}

#[derive(Debug, Default)]
struct Waiting {
    count: usize,
    has_ended: bool,
    /// Whether a connected subscriber gets one of its messages only after the commit.
    is_deferred: bool,
    previews: Option<Previews>,
}

impl Order {
    /// Something begins to wait.
    #[inline]
    pub(super) fn hold(&mut self, behind: Behind) {
        match behind {
            Behind::Publisher(conn) => self.publishers.entry(conn).or_default().count += 1,
            Behind::All => self.all += 1,
        }
    }

    /// It waits no more.
    #[inline]
    pub(super) fn release(&mut self, behind: Behind) {
        match behind {
            Behind::Publisher(conn) => {
                let Entry::Occupied(mut waiting) = self.publishers.entry(conn) else { return };
                waiting.get_mut().count -= 1;
                if waiting.get().count == 0 {
                    self.all -= usize::from(waiting.remove().has_ended);
                }
            }
            Behind::All => self.all -= 1,
        }
    }

    /// A delivery of this publisher waits, which its later ones must not pass.
    pub(in crate::shard) fn defer(&mut self, conn: ConnId) {
        self.publishers.entry(conn).and_modify(|it| it.is_deferred = true);
    }

    /// Whether this publisher's deliveries wait for their commits.
    pub(in crate::shard) fn defers(&self, conn: ConnId) -> bool {
        self.all > 0 || self.publishers.get(&conn).is_some_and(|it| it.is_deferred)
    }

    /// Those of a publisher for which something is about to wait.
    pub(in crate::shard) fn previews(&mut self, conn: ConnId) -> Previews {
        self.publishers.entry(conn).or_default().previews.get_or_insert_default().clone()
    }

    /// A connection has ended.
    pub(in crate::shard) fn ended(&mut self, conn: ConnId) {
        if let Some(waiting) = self.publishers.get_mut(&conn) {
            self.all += usize::from(!std::mem::replace(&mut waiting.has_ended, true));
        }
    }

    /// Whether what is published on this connection waits.
    #[inline]
    pub(super) fn holds(&self, conn: ConnId) -> bool {
        self.all > 0 || self.publishers.contains_key(&conn)
    }

    /// Whether anybody's would.
    pub(super) fn holds_any(&self) -> bool {
        self.all > 0 || !self.publishers.is_empty()
    }
}
