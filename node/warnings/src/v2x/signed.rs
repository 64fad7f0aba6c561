//! The topics whose signatures are verified, and the queue to the threads that do it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use verge_broker_types::ids::ShardIndex;
use verge_mqtt_proto::TopicFilter;
use verge_v2x::{Unverified, Verdict};

/// A payload that waits for its verdict.
#[derive(Debug)]
pub struct Verification {
    pub payload: Bytes,
    /// Set it, and wake the shard.
    pub verdict: OnceLock<Verdict>,
    /// The shard that waits.
    pub shard: ShardIndex,
}

/// `[signatures]`, as the broker uses it.
#[derive(Debug, Default)]
pub struct SignedTopics {
    /// Each with whether it requires a signature.
    filters: Vec<(TopicFilter, bool)>,
    queue: OnceLock<SyncSender<Arc<Verification>>>,
    valid: AtomicU64,
    unverified: [AtomicU64; Unverified::ALL.len()],
}

impl SignedTopics {
    /// Messages to `required` are verified too, and refused unless they are valid.
    #[must_use]
    pub fn new(verified: Vec<TopicFilter>, required: Vec<TopicFilter>) -> Self {
        let required = required.into_iter().map(|it| (it, true));
        Self {
            filters: verified.into_iter().map(|it| (it, false)).chain(required).collect(),
            ..Self::default()
        }
    }

    /// Sets the queue, before the shards run.
    pub fn connect(&self, queue: SyncSender<Arc<Verification>>) {
        self.queue.get_or_init(|| queue);
    }

    /// The counts by the names of their verdicts.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let others = Unverified::ALL.iter().map(|it| it.name()).zip(&self.unverified);
        [("valid", &self.valid)]
            .into_iter()
            .chain(others)
            .map(|(name, it)| (name, it.load(Ordering::Relaxed)))
    }

    pub fn count(&self, verdict: Verdict) {
        verdict
            .map_or_else(|cause| &self.unverified[cause as usize], |_| &self.valid)
            .fetch_add(1, Ordering::Relaxed);
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        !self.filters.is_empty()
    }

    #[inline]
    pub fn verifies(&self, topic: &str) -> bool {
        self.filters.iter().any(|(it, _)| it.matches(topic))
    }

    /// An empty retained message only removes one, and needs no signature.
    pub fn requires(&self, topic: &str, payload: &[u8], retain: bool) -> bool {
        self.filters.iter().any(|(it, requires)| *requires && it.matches(topic))
            && !(retain && payload.is_empty())
    }

    /// Queues a payload. If the queue is full, the verdict is set at once.
    pub fn submit(&self, payload: Bytes, shard: ShardIndex) -> Arc<Verification> {
        let job = Arc::new(Verification { payload, verdict: OnceLock::new(), shard });
        if self.queue.get().is_none_or(|queue| queue.try_send(Arc::clone(&job)).is_err()) {
            job.verdict.get_or_init(|| Err(Unverified::Overloaded));
        }
        job
    }
}
