//! What work queues hold and have done: for the API, metrics and alarms.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_broker_core::shared::NodeShared;
use verge_queues::Status;
use verge_service::admin::metrics::Families;

/// A queue that is fuller raises an alarm.
const ALARM_PERCENT: u64 = 90;

/// The counts from `accepted` on are since each node's start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(super) struct QueueCounts {
    /// Messages that no worker has.
    waiting: u64,
    /// Those that wait for a worker that may read them.
    #[serde(default)]
    denied: u64,
    inflight: u64,
    /// The size of both.
    bytes: u64,
    oldest_secs: u64,
    dead_letters: u64,
    workers: u64,
    accepted: u64,
    delivered: u64,
    /// Attempts.
    failed: u64,
    expired: u64,
    dropped: u64,
    rejected: u64,
    dead_letters_dropped: u64,
}

impl QueueCounts {
    pub(super) fn add(&mut self, other: &Self) {
        self.oldest_secs = self.oldest_secs.max(other.oldest_secs);
        for (sum, more) in [
            (&mut self.waiting, other.waiting),
            (&mut self.denied, other.denied),
            (&mut self.inflight, other.inflight),
            (&mut self.bytes, other.bytes),
            (&mut self.dead_letters, other.dead_letters),
            (&mut self.workers, other.workers),
            (&mut self.accepted, other.accepted),
            (&mut self.delivered, other.delivered),
            (&mut self.failed, other.failed),
            (&mut self.expired, other.expired),
            (&mut self.dropped, other.dropped),
            (&mut self.rejected, other.rejected),
            (&mut self.dead_letters_dropped, other.dead_letters_dropped),
        ] {
            *sum = sum.saturating_add(more);
        }
    }
}

impl From<&Status> for QueueCounts {
    fn from(it: &Status) -> Self {
        Self {
            waiting: it.waiting,
            denied: it.denied,
            inflight: it.inflight,
            bytes: it.bytes,
            oldest_secs: it.oldest_secs,
            dead_letters: it.dead_letters,
            workers: it.workers,
            accepted: it.counts.accepted,
            delivered: it.counts.delivered,
            failed: it.counts.failed,
            expired: it.counts.expired,
            dropped: it.counts.dropped,
            rejected: it.counts.rejected,
            dead_letters_dropped: it.counts.dead_dropped,
        }
    }
}

pub(in crate::admin) fn metrics(all: &[Status]) -> String {
    let mut families = Families::prefixed("verge_work_queue_");
    for it in all {
        let (queue, counts) = (("queue", &*it.queue.name), it.counts);
        for (name, help, value) in [
            ("waiting_messages", "Messages that no worker has", it.waiting),
            ("denied_messages", "Messages that wait for a worker that may read them", it.denied),
            ("inflight_messages", "Messages of this node that workers have", it.inflight),
            ("bytes", "Bytes of waiting and in-flight messages", it.bytes),
            ("oldest_seconds", "Age of the oldest message", it.oldest_secs),
            ("dead_letters", "Dead letters that wait for the operator", it.dead_letters),
            ("workers", "Connected workers", it.workers),
            ("failed_attempts_total", "Deliveries that failed", counts.failed),
            (
                "dropped_dead_letters_total",
                "Dead letters beyond a bound or the retention",
                counts.dead_dropped,
            ),
        ] {
            families.add((name, help), &[queue], value as f64);
        }
        for (result, value) in [
            ("accepted", counts.accepted),
            ("delivered", counts.delivered),
            ("expired", counts.expired),
            ("dropped", counts.dropped),
            ("rejected", counts.rejected),
        ] {
            let metric = ("messages_total", "Messages by result");
            families.add(metric, &[queue, ("result", result)], value as f64);
        }
    }
    families.text()
}

pub(in crate::admin) fn warnings(shared: &NodeShared) -> impl Iterator<Item = String> {
    shared.work_queues().into_iter().flat_map(|it| {
        let (name, percent, dead) = (&it.name, it.percent_full(), it.dead_letters());
        let full =
            (percent >= ALARM_PERCENT).then(|| format!("work queue {name} is {percent}% full"));
        let denied = Some(it.denied()).filter(|count| *count > 0).map(|count| {
            format!("work queue {name} has messages that its workers may not read: {count}")
        });
        full.into_iter()
            .chain(denied)
            .chain((dead > 0).then(|| format!("work queue {name} has dead letters: {dead}")))
    })
}
