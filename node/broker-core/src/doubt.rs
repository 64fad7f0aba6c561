//! The limit on how long QoS 2 messages wait for a silent node, and the count of what it released.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use verge_broker_types::report::Metric;

/// Shared by all shards.
#[derive(Debug)]
pub struct DoubtLimit {
    pub(crate) limit: Duration,
    released: AtomicU64,
}

impl DoubtLimit {
    /// The default of `handover.doubt_max`.
    pub const DEFAULT: Duration = verge_broker_types::options::DOUBT_MAX;

    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, released: AtomicU64::new(0) }
    }

    pub(crate) fn note_released(&self, count: usize) {
        self.released.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// The count as a metric.
    #[must_use]
    pub fn metric(&self) -> Metric {
        Metric {
            name: "handover_doubt_released_messages_total",
            help: "QoS 2 messages that went on after handover.doubt_max, and may have been repeated",
            labels: Vec::new(),
            value: self.released.load(Ordering::Relaxed),
        }
    }
}
