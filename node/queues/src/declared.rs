//! A queue as all threads of a node see it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use verge_model::Now;
use verge_mqtt_proto::TopicFilter;
use verge_storage::Batch;
use verge_storage::record::MessageRecord;

use crate::row::{Head, Rows};
use crate::spec::{GROUP_PREFIX, Overflow, Spec, SpecError, check_name};

/// A checked declaration.
#[derive(Debug)]
pub struct Declared {
    pub name: Arc<str>,
    /// What was declared.
    pub spec: Spec,
    /// The topics that it collects.
    pub filter: TopicFilter,
    /// `$share/NAME/FILTER`
    pub share_group: TopicFilter,
    /// The shared subscription that `$queue/NAME` stands for.
    pub queue_group: TopicFilter,
    pub(crate) fill: Arc<Fill>,
    pub(crate) dead: Arc<Fill>,
}

/// What counts against the bounds, from before its commit. It outlives a change of the declaration.
#[derive(Debug, Default)]
pub(crate) struct Fill {
    messages: AtomicU64,
    bytes: AtomicU64,
    pub(crate) rejected: AtomicU64,
    pub(crate) dropped: AtomicU64,
    pub(crate) denied: AtomicU64,
}

/// A message whose rows are in a batch. Pass it on when that has ended.
#[derive(Debug)]
pub struct Collected {
    pub(crate) queue: Arc<Declared>,
    pub(crate) seq: u64,
    pub(crate) head: Head,
    pub(crate) at: Now,
}

impl Declared {
    /// A new queue, or a change of `earlier`.
    ///
    /// # Errors
    /// The name or a field is invalid.
    pub fn new(name: &str, spec: Spec, earlier: Option<&Self>) -> Result<Self, SpecError> {
        check_name(name)?;
        let filter = spec.check()?;
        Ok(Self {
            share_group: TopicFilter::parse(&format!("$share/{name}/{filter}"))?,
            queue_group: TopicFilter::parse(&format!("{GROUP_PREFIX}{name}/{filter}"))?,
            fill: earlier.map(|it| Arc::clone(&it.fill)).unwrap_or_default(),
            dead: earlier.map(|it| Arc::clone(&it.dead)).unwrap_or_default(),
            name: name.into(),
            spec,
            filter,
        })
    }

    /// Whether the publisher of a message of this size is refused. That is counted.
    #[must_use]
    pub fn rejects(&self, bytes: usize) -> bool {
        let rejects =
            self.spec.policy == Overflow::Reject && !self.has_room(&self.fill, bytes as u64);
        self.fill.rejected.fetch_add(rejects.into(), Relaxed);
        rejects
    }

    /// Adds the rows of a message of so many `bytes` to a batch, or drops it because the queue is full.
    /// One that was not [rejected](Self::rejects) `is_admitted`, even if another thread took its room.
    pub fn collect(
        self: &Arc<Self>,
        (message, bytes): (&MessageRecord, usize),
        (seq, is_admitted): (u64, bool),
        now: Now,
        batch: &mut Batch,
    ) -> Option<Collected> {
        let head = Head::new((message, bytes), self.spec.generation, now.wall);
        if !(self.takes(&head) || is_admitted && self.spec.policy == Overflow::Reject) {
            self.fill.dropped.fetch_add(1, Relaxed);
            return None;
        }
        self.fill.add(&head);
        Rows(&self.name).put(seq, (&head, now.wall), message, batch);
        Some(Collected { queue: Arc::clone(self), seq, head, at: now })
    }

    /// How near it is to a bound.
    #[must_use]
    pub fn percent_full(&self) -> u64 {
        let (messages, bytes) = self.fill.get();
        self.spec
            .count_bound()
            .map_or(0, |max| messages * 100 / max)
            .max(bytes * 100 / self.spec.bytes_max)
    }

    /// The number and the bytes of its messages and dead letters at this node.
    #[must_use]
    pub fn size(&self) -> (u64, u64) {
        let ((messages, bytes), (letters, letter_bytes)) = (self.fill.get(), self.dead.get());
        (messages + letters, bytes + letter_bytes)
    }

    /// Its dead letters at this node.
    #[must_use]
    pub fn dead_letters(&self) -> u64 {
        self.dead.get().0
    }

    /// Its messages at this node that wait for a worker that may read them.
    #[must_use]
    pub fn denied(&self) -> u64 {
        self.fill.denied.load(Relaxed)
    }

    fn takes(&self, head: &Head) -> bool {
        let bytes = head.bytes.into();
        self.has_room(&self.fill, bytes)
            || self.spec.policy == Overflow::DropOldest && bytes <= self.spec.bytes_max
    }

    pub(crate) fn fill_of(&self, head: &Head) -> &Fill {
        if head.is_dead { &self.dead } else { &self.fill }
    }

    pub(crate) fn has_room(&self, fill: &Fill, more: u64) -> bool {
        let (messages, bytes) = fill.get();
        !self.spec.is_exceeded_by((messages + 1, bytes + more))
    }
}

impl Fill {
    pub(crate) fn add(&self, head: &Head) {
        self.messages.fetch_add(1, Relaxed);
        self.bytes.fetch_add(head.bytes.into(), Relaxed);
    }

    pub(crate) fn remove(&self, head: &Head) {
        self.messages.fetch_sub(1, Relaxed);
        self.bytes.fetch_sub(head.bytes.into(), Relaxed);
    }

    pub(crate) fn get(&self) -> (u64, u64) {
        (self.messages.load(Relaxed), self.bytes.load(Relaxed))
    }
}
