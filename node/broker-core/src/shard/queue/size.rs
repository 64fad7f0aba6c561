//! A queue's size, and the limits that it is compared with.

use verge_mqtt_proto::session::{Entry, Outbound, OutboundLimits, is_below};

use crate::shard::Shard;
use crate::shard::api::ShardConfig;

/// The most of a queue that is kept in memory, however large its bound is.
pub(in crate::shard) const IN_MEMORY_MAX: OutboundLimits =
    OutboundLimits { messages_max: 100_000, bytes_max: 128 << 20 };

/// Bytes of memory that a node needs for each message of its longest queue. Loading that takes a quarter of them.
const MEMORY_PER_POSITION: u64 = 256;

impl Shard {
    /// Where the queue policy begins to apply: at the operator's bound, or else where memory or the disk ends.
    pub(in crate::shard) fn queue_bound(&self) -> OutboundLimits {
        let (mut bound, terms) = (self.config.queue_bound(), &self.config.terms);
        if !terms.bounds_queue_messages {
            bound.messages_max =
                usize::try_from(self.shared.memory.bytes_max() / MEMORY_PER_POSITION)
                    .unwrap_or(usize::MAX);
        }
        if !terms.bounds_queue_bytes {
            bound.bytes_max = self.holds.giving_way.level.unwrap_or(usize::MAX);
        }
        bound
    }
}

impl ShardConfig {
    /// The operator's bound, or else what buffers are sized for. Other nodes compare it with theirs.
    pub(in crate::shard) fn queue_nominal(&self) -> OutboundLimits {
        OutboundLimits { messages_max: self.queue_messages_max, bytes_max: self.queue_bytes_max }
    }

    /// The operator's bound.
    pub(super) fn queue_bound(&self) -> OutboundLimits {
        let or_none = |is_bound, max| if is_bound { max } else { usize::MAX };
        OutboundLimits {
            messages_max: or_none(self.terms.bounds_queue_messages, self.queue_messages_max),
            bytes_max: or_none(self.terms.bounds_queue_bytes, self.queue_bytes_max),
        }
    }

    /// What backpressure keeps a queue within. Messages beyond it wait in the store.
    pub(in crate::shard) fn queue_in_memory(&self) -> OutboundLimits {
        OutboundLimits {
            messages_max: self.queue_messages_max.min(IN_MEMORY_MAX.messages_max),
            bytes_max: self.queue_bytes_max.min(IN_MEMORY_MAX.bytes_max),
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(in crate::shard) struct Size {
    pub(in crate::shard) messages: usize,
    pub(in crate::shard) bytes: usize,
}

impl Size {
    pub(in crate::shard) fn of(queue: &Outbound) -> Self {
        Self { messages: queue.len(), bytes: queue.bytes() }
    }

    pub(super) fn with(self, entry: &Entry) -> Self {
        Self { messages: self.messages + 1, bytes: self.bytes + entry.message.queue_bytes() }
    }

    pub(in crate::shard) fn exceeds(self, limits: OutboundLimits) -> bool {
        self.messages > limits.messages_max || self.bytes > limits.bytes_max
    }

    pub(super) fn reaches(self, limits: OutboundLimits) -> bool {
        self.messages >= limits.messages_max || self.bytes >= limits.bytes_max
    }

    pub(super) fn reaches_half_of(self, limits: OutboundLimits) -> bool {
        Self { messages: 2 * self.messages, bytes: 2 * self.bytes }.reaches(limits)
    }

    /// Whether a sixteenth is free.
    pub(super) fn is_well_below(self, limits: OutboundLimits) -> bool {
        is_below((self.messages, self.bytes), (limits.messages_max, limits.bytes_max))
    }

    /// Limits under which a queue of this size does not grow.
    pub(super) fn or_limits(self, limits: OutboundLimits) -> OutboundLimits {
        OutboundLimits {
            messages_max: limits.messages_max.max(self.messages),
            bytes_max: limits.bytes_max.max(self.bytes),
        }
    }
}
