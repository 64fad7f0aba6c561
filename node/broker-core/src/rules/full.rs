//! The outboxes and work queues that take nothing more while the disk or memory is short.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use verge_model::Class;
use verge_rules::Destination;

use crate::shared::NodeShared;
use crate::topics::Topic;

/// What is full. The node decides that.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Full {
    /// Streams of the outbox.
    pub streams: Vec<u16>,
    /// Work queues, by name.
    pub work_queues: Vec<std::sync::Arc<str>>,
}

/// The [`Full`] that all threads share.
#[derive(Debug, Default)]
pub struct Stoppage {
    is_any: AtomicBool,
    full: RwLock<Full>,
}

impl Stoppage {
    /// Replaces it.
    pub fn set(&self, full: Full) {
        self.is_any.store(full != Full::default(), Ordering::Relaxed);
        *self.full.write() = full;
    }

    /// A copy.
    #[must_use]
    pub fn get(&self) -> Full {
        self.full.read().clone()
    }

    #[inline]
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn has_stream(&self, stream: u16) -> bool {
        self.is_any() && self.full.read().streams.contains(&stream)
    }

    pub(crate) fn has_work_queue(&self, name: &str) -> bool {
        self.is_any() && self.full.read().work_queues.iter().any(|full| **full == *name)
    }

    /// Whether a message would add to any of them. One of the class `safety` always passes.
    #[cold]
    pub(crate) fn refuses(&self, name: &str, topic: &Topic, shared: &NodeShared) -> bool {
        let active = shared.sql.active();
        let of_rules = active
            .rules
            .for_topic(name)
            .flat_map(|rule| rule.destinations())
            .map(Destination::stream);
        topic.rules.class != Class::Safety
            && (of_rules
                .chain(topic.rules.uplinks.iter().copied())
                .any(|stream| self.has_stream(stream))
                || shared.work.of_topic(name).iter().any(|queue| self.has_work_queue(&queue.name)))
    }
}
