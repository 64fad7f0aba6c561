//! All that a node holds for others, and that would be lost with its disk.

use std::fmt;
use std::ops::{Index, IndexMut};

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use verge_mesh_proto::DiskCopies;
use verge_model::{NodeId, NodeKey};
use verge_mqtt_proto::session::OutboundLimits;

/// A kind of data. Reports list the parts in this order, so new ones go last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// Deliveries in the queues of sessions.
    Queued,
    /// Messages in the forward logs.
    Forwarded,
    /// Rows for the cloud tier, sinks, webhooks and bridges.
    Outbox,
    /// Messages and dead letters of work queues.
    WorkQueues,
    /// Those of webhooks and bridges.
    DeadLetters,
    /// Messages to `$delayed/`.
    Delayed,
    /// Wills for nodes that are down.
    Wills,
    /// Shadows and job executions, or their changes, that no other replica has.
    Shadows,
    /// Originals of files.
    Files,
    /// Messages that were accepted before the node knew its mesh's routes, or while it is cut off.
    Unrouted,
}

impl Part {
    const ALL: [Self; 10] = [
        Self::Queued,
        Self::Forwarded,
        Self::Outbox,
        Self::WorkQueues,
        Self::DeadLetters,
        Self::Delayed,
        Self::Wills,
        Self::Shadows,
        Self::Files,
        Self::Unrouted,
    ];

    /// Its name in the API and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Queued => "session_messages",
            Self::Forwarded => "forward_log_messages",
            Self::Outbox => "outbox_rows",
            Self::WorkQueues => "work_queue_messages",
            Self::DeadLetters => "dead_letters",
            Self::Delayed => "delayed_messages",
            Self::Wills => "wills",
            Self::Shadows => "shadow_and_job_changes",
            Self::Files => "original_files",
            Self::Unrouted => "unrouted_messages",
        }
    }
}

/// A count for each part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<u64>", into = "Vec<u64>")]
pub struct Holdings([u64; Part::ALL.len()]);

impl Holdings {
    /// Every part with its count.
    pub fn parts(self) -> impl Iterator<Item = (Part, u64)> {
        Part::ALL.into_iter().zip(self.0)
    }

    /// Their sum.
    #[must_use]
    pub fn total(self) -> u64 {
        self.0.into_iter().fold(0, u64::saturating_add)
    }

    /// Whether each part is within the same power of two.
    pub(crate) fn resembles(self, other: Self) -> bool {
        self.0.map(u64::checked_ilog2) == other.0.map(u64::checked_ilog2)
    }
}

impl Index<Part> for Holdings {
    type Output = u64;

    fn index(&self, part: Part) -> &u64 {
        &self.0[part as usize]
    }
}

impl IndexMut<Part> for Holdings {
    fn index_mut(&mut self, part: Part) -> &mut u64 {
        &mut self.0[part as usize]
    }
}

impl From<Vec<u64>> for Holdings {
    fn from(counts: Vec<u64>) -> Self {
        Self(std::array::from_fn(|at| counts.get(at).copied().unwrap_or(0)))
    }
}

impl From<Holdings> for Vec<u64> {
    fn from(Holdings(counts): Holdings) -> Self {
        counts.into()
    }
}

impl fmt::Display for Holdings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held = self.parts().filter(|(_, count)| *count > 0);
        let words = held.map(|(part, count)| format!("{count} {}", part.name().replace('_', " ")));
        f.write_str(&Vec::from_iter(words).join(", "))
    }
}

/// A node's `[queue]` limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bound {
    messages: usize,
    bytes: usize,
}

impl Bound {
    pub(crate) fn is_smaller_than(self, other: Self) -> bool {
        self.messages < other.messages || self.bytes < other.bytes
    }
}

/// What the hub's reports share with other threads.
#[derive(Debug, Default)]
pub(crate) struct Custody {
    pub(crate) bound: RwLock<Bound>,
    /// The peers whose bound is smaller.
    pub(crate) smaller: RwLock<Vec<NodeKey>>,
    pub(crate) soon_forgotten: RwLock<Vec<NodeId>>,
    /// Peers that had a new disk when their link came up.
    pub(crate) replaced: RwLock<std::collections::BTreeSet<NodeKey>>,
    pub(crate) copies: RwLock<DiskCopies>,
}

impl Custody {
    pub(crate) fn is_replaced(&self, node: NodeKey) -> bool {
        self.replaced.read().contains(&node)
    }

    pub(crate) fn set_bound(&self, limits: OutboundLimits) {
        *self.bound.write() = Bound { messages: limits.messages_max, bytes: limits.bytes_max };
    }
}

impl crate::shared::NodeShared {
    /// What handshakes have shown of copied data directories.
    pub fn disk_copies(&self) -> DiskCopies {
        self.custody.copies.read().clone()
    }

    /// The members that have been away for half of `mesh.forget_after`.
    pub fn soon_forgotten(&self) -> Vec<NodeId> {
        self.custody.soon_forgotten.read().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_with_fewer_or_more_parts_is_read() {
        let read = |counts: &[u64]| {
            postcard::from_bytes::<Holdings>(&postcard::to_stdvec(counts).unwrap()).unwrap()
        };
        assert_eq!(read(&[0, 3, 2]).to_string(), "3 forward log messages, 2 outbox rows");
        assert_eq!(read(&[u64::MAX; 20]).total(), u64::MAX);
        assert!(read(&[4]).resembles(read(&[7])) && !read(&[0]).resembles(read(&[1])));
    }
}
