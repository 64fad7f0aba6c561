//! Retained values that repair found, and that wait for their publications.
//!
//! After a partition, repair finds a topic's latest value within a round trip, while the forward log
//! still holds all the publications that led to it. If the node took the value at once, subscribers
//! would get it first, then the older publications, and then the value again. So a value that has subscribers
//! here waits until its origin's backlog has been quiet for [`QUIET`].
//! Most values have arrived as publications by then.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;
use verge_model::{Hlc, Millis, NodeKey, UnixMillis};
use verge_mqtt_proto::TopicName;

use crate::retained::RetainedValue;

/// How long a value waits after it was found, and after the last message of a backlog. It covers
/// the time between a peer's two links coming up.
pub(super) const QUIET: Duration = Duration::from_secs(3);

/// How long a value waits for a link to an origin that is up.
const UNLINKED_WAIT: Duration = Duration::from_secs(30);

/// Most bytes that wait. Beyond it the oldest values are taken at once.
const BYTES_MAX: usize = 4 << 20;

/// What a value takes beside its topic and message.
const ENTRY_BYTES: usize = 256;

/// A value that another node keeps.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) topic: TopicName,
    pub(super) value: RetainedValue,
    /// When that node forgets it, if it is a removal.
    pub(super) due: Option<UnixMillis>,
    /// The peer that sent it.
    pub(super) from: NodeKey,
}

impl Found {
    /// Bytes of its topic and message.
    pub(super) fn bytes(&self) -> usize {
        self.topic.as_str().len() + self.value.message.as_ref().map_or(0, |it| it.queue_bytes())
    }
}

/// Values that wait, oldest first.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    waiting: VecDeque<(Millis, Found)>,
    bytes: usize,
    /// The latest stamp among them, by origin. A message up to it is part of a backlog.
    newest: FxHashMap<NodeKey, Hlc>,
    /// When such a message last came.
    backlog_at: Millis,
}

impl Deferred {
    pub(super) fn push(&mut self, found: Found, now: Millis) {
        let newest = self.newest.entry(found.value.node).or_insert(found.value.stamp);
        *newest = found.value.stamp.max(*newest);
        self.bytes += ENTRY_BYTES + found.bytes();
        self.waiting.push_back((now, found));
    }

    /// A message that `origin` accepted at `stamp` has arrived.
    pub(super) fn note_forwarded(&mut self, origin: NodeKey, stamp: Hlc, now: Millis) {
        if self.newest.get(&origin).is_some_and(|newest| stamp <= *newest) {
            self.backlog_at = now;
        }
    }

    /// Waits longer if an origin is up but not linked: its backlog is still to come.
    pub(super) fn await_links(&mut self, is_unlinked: impl Fn(NodeKey) -> bool, now: Millis) {
        let may_wait = self.waiting.front().is_some_and(|(since, _)| now < *since + UNLINKED_WAIT);
        if may_wait && self.newest.keys().copied().any(is_unlinked) {
            self.backlog_at = now;
        }
    }

    /// The next value that has waited long enough, or for which there is no room.
    pub(super) fn pop_due(&mut self, now: Millis) -> Option<Found> {
        self.poll_timeout().filter(|due| *due <= now || self.bytes > BYTES_MAX)?;
        let (_, found) = self.waiting.pop_front()?;
        self.bytes -= ENTRY_BYTES + found.bytes();
        if self.waiting.is_empty() {
            *self = Self::default();
        }
        Some(found)
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.waiting.front().map(|(since, _)| self.backlog_at.max(*since) + QUIET)
    }
}
