//! Retained messages (MQTT 5.0, 3.3.1.3): the last message of a topic, kept for later subscribers.
//!
//! Every node of the mesh keeps them, and any node may set them. The greatest (stamp, node) of a
//! topic wins, so nodes converge in whatever order values arrive. A removal is a value too: a
//! *tombstone*, kept until no older value can still be in transit. A node stamps a publication above
//! the value that it keeps, so a value that was seen loses to the next, whatever the clocks say.
//!
//! ```text
//!              set                  Message Expiry Interval ends
//!   nothing ───────▶ message ─────────────────────────────────────┐
//!      ▲               │ ▲                                        ▼
//!      │        remove │ │ set later                          tombstone
//!      │               ▼ │                                        │
//!      │            tombstone                                     │
//!      └────────────────┴────────── tombstone_ttl later ──────────┘
//! ```

mod copies;
mod index;
mod publication;
mod store;
mod writers;

#[cfg(test)]
mod tests;

use std::cmp;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use verge_broker_types::memory::Memory;
use verge_broker_types::options::RealmQuota;
use verge_mesh_proto::crdt::retained::Version;
use verge_model::limits::HLC_AHEAD_MAX;
use verge_model::{Extent, Hlc, Millis, NodeKey, Now, UnixMillis};
use verge_mqtt_proto::TopicName;
use verge_mqtt_proto::message::Message;

use self::index::Index;
pub use self::index::With;
use self::store::{Store, memory_bytes};
use crate::own_clock::OwnClock;

/// Most levels of topics looked at for a page, where few are wanted: some hundred microseconds, in which
/// nobody can set a message.
const STEPS_MAX: usize = 4_096;

/// Messages of a page where all are wanted.
const PAGE: usize = 1_024;

/// Tombstones beyond [`RetainedLimits::tombstones_max`] that wait to be forgotten. With so many, the removal of a
/// topic of which nothing is known is not remembered; with twice as many, no such topic gets a message.
/// Beyond [`RetainedLimits::tombstone_memory_bytes_max`] it is half of that.
const TOMBSTONES_BEYOND_MAX: usize = 65_536;

/// Longest topic that is taken on while memory is short, in bytes. It is the key of a row, and the store has long keys
/// in memory several times, deleted ones too, until it has compacted them.
const TOPIC_BYTES_USUAL: usize = 1_024;

/// Bounds of what is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetainedLimits {
    /// Most topics with a message.
    pub messages_max: usize,
    /// Most bytes of messages, by [`Message::queue_bytes`].
    pub bytes_max: usize,
    /// Most bytes of memory that they take, with all that is kept of their topics. Neither is for those
    /// that were [stored](Retained::restore).
    pub message_memory_bytes_max: usize,
    /// Most tombstones; beyond it the next [`Retained::handle_timeout`] forgets the oldest before
    /// their time.
    pub tombstones_max: usize,
    /// Most bytes of memory that tombstones take, in the same way: a topic may have 65,535.
    pub tombstone_memory_bytes_max: usize,
    /// How long a removal is remembered.
    pub tombstone_ttl: Duration,
}

/// Half of a roadside unit's 512 MB is for sessions; retained messages are few there and small
/// (maps, signal plans, one state per device), so 64 MB hold them many times over. A removal is
/// remembered for a day, in which a backhaul is mended: a node that was cut off for longer may bring
/// back what was removed meanwhile.
impl Default for RetainedLimits {
    fn default() -> Self {
        Self {
            messages_max: 100_000,
            bytes_max: 64 << 20,
            message_memory_bytes_max: usize::MAX,
            tombstones_max: 100_000,
            tombstone_memory_bytes_max: 32 << 20,
            tombstone_ttl: Duration::from_secs(24 * 3600),
        }
    }
}

/// What is known of a topic.
#[derive(Debug, Clone)]
pub struct RetainedValue {
    /// When it was set or removed.
    pub stamp: Hlc,
    /// Where.
    pub node: NodeKey,
    /// The message; `None`: it was removed.
    pub message: Option<Arc<Message>>,
    /// How far it goes, and from where.
    pub extent: Extent,
}

/// Some of the messages that a filter wants.
#[derive(Debug, Default)]
pub struct Page {
    pub messages: Vec<Arc<Message>>,
    /// Behind which path, a topic or the beginning of some, the next page begins; `None`: there is none.
    pub more: Option<String>,
    /// Levels of topics that were looked at.
    pub steps: usize,
}

/// The message cannot be kept, and nothing changed: the one before it, if any, still stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RetainedFull {
    /// Too many topics have a retained message.
    #[error("{limit} topics have a retained message, no more are kept")]
    Messages {
        /// What is kept.
        limit: usize,
    },
    /// Messages are removed faster than that can be forgotten.
    #[error("too many retained messages were removed just now")]
    Removals,
    /// The retained messages are too large together.
    #[error("retained messages fill their {limit} bytes")]
    Bytes {
        /// What is kept.
        limit: usize,
    },
}

/// The retained messages of a node, shared by all shards.
#[derive(Debug, Default)]
pub struct Retained {
    limits: RwLock<RetainedLimits>,
    /// A lock, and not one copy per shard: a SUBSCRIBE on any shard asks for them, a PUBLISH with
    /// RETAIN on any shard sets them, and both are rare beside other PUBLISHes.
    store: RwLock<Store>,
    /// Values learnt from nodes that had them.
    learnt: AtomicU64,
    /// Values of other nodes whose stamps were in the future.
    ahead: AtomicU64,
    /// Shared with the node's queues.
    pub(crate) own_clock: Arc<OwnClock>,
}

impl Retained {
    /// Nothing, within `limits`.
    #[must_use]
    pub fn new(limits: RetainedLimits) -> Self {
        Self { limits: RwLock::new(limits), ..Self::default() }
    }

    /// Changes the limits. Messages beyond them stay.
    pub fn set_limits(&self, limits: RetainedLimits) {
        *self.limits.write() = limits;
    }

    fn limits(&self) -> RetainedLimits {
        *self.limits.read()
    }

    /// Sets or removes the message of a topic; false if nothing changed: the value known is as
    /// late or later, or there is no room for the message, which is counted.
    ///
    /// Values of other nodes are applied like those of this node.
    pub fn apply(&self, topic: &TopicName, value: RetainedValue) -> bool {
        let mut store = self.store.write();
        let known = store.get(topic.as_str());
        if known.is_some_and(|known| (known.stamp, known.node) >= (value.stamp, value.node)) {
            return false;
        }
        set(&self.limits(), &mut store, topic, value).is_ok()
    }

    /// Takes back a value from storage, before any other of its topic. Its publisher was told that it is kept, though
    /// the node may have had more memory then.
    pub fn restore(&self, topic: &TopicName, value: RetainedValue) {
        let mut limits = self.limits();
        if value.message.is_some() {
            limits.bytes_max = usize::MAX;
            limits.message_memory_bytes_max = usize::MAX;
            limits.tombstone_memory_bytes_max = usize::MAX;
        }
        // What is refused is counted.
        let _ = set_in_any_realm(&limits, &mut self.store.write(), topic, value);
    }

    pub(crate) fn set_quotas(&self, quotas: Arc<[RealmQuota]>) {
        self.store.write().set_quotas(quotas);
    }

    /// Whether the realm of a message may retain no more.
    pub(crate) fn exceeds_quota(&self, message: &Message) -> bool {
        self.store.read().exceeded_quota(message.topic.as_str(), message).is_some()
    }

    /// Sets the message of a client that is told whether it is kept. To look first and to
    /// [`apply`](Self::apply) later could promise one place to clients of several shards.
    ///
    /// # Errors
    /// A bound of [`RetainedLimits`] is reached; a PUBLISH is answered Quota exceeded.
    pub fn admit(&self, message: &Arc<Message>, extent: Extent) -> Result<(), RetainedFull> {
        let value = RetainedValue {
            stamp: message.stamp,
            node: message.id.node,
            message: Some(Arc::clone(message)),
            extent,
        };
        let mut store = self.store.write();
        let known = store.get(message.topic.as_str());
        if known.is_some_and(|known| (known.stamp, known.node) > (value.stamp, value.node)) {
            // What is kept came later.
            return Ok(());
        }
        set(&self.limits(), &mut store, &message.topic, value)
    }

    /// Whether there is no memory for the topic of a message or a removal just now. A message is counted then.
    pub(crate) fn lacks_memory_for(&self, message: &Message, memory: &Memory) -> bool {
        let topic = message.topic.as_str();
        if topic.len() <= TOPIC_BYTES_USUAL || !memory.is_short() {
            return false;
        }
        let mut store = self.store.write();
        let is_new = store.get(topic).is_none();
        store.refused += u64::from(is_new && !message.payload.is_empty());
        is_new
    }

    /// Whether this very value is what is known of a topic.
    #[must_use]
    pub fn holds(&self, topic: &TopicName, value: &RetainedValue) -> bool {
        let store = self.store.read();
        let known = store.get(topic.as_str());
        known.is_some_and(|known| (known.stamp, known.node) == (value.stamp, value.node))
    }

    /// How a version, by stamp and node, compares with the value that is kept for a topic.
    pub(crate) fn compare(&self, topic: &str, version: (Hlc, NodeKey)) -> cmp::Ordering {
        let store = self.store.read();
        store
            .get(topic)
            .map_or(cmp::Ordering::Greater, |kept| version.cmp(&(kept.stamp, kept.node)))
    }

    /// The stamp that a new value of a topic must exceed. A stamp from the future runs on like a clock,
    /// so that nodes which cannot hear each other still order that topic's values by time.
    pub(crate) fn stamp_of(&self, topic: &str, now: Millis) -> Option<Hlc> {
        self.store.read().stamp_at(topic, now)
    }

    /// A topic has just been set to a value with this stamp.
    pub(crate) fn note_set(&self, topic: &str, stamp: Hlc, now: Now) {
        if stamp.wall().since(now.wall) > HLC_AHEAD_MAX {
            self.store.write().note_ahead(topic, now.mono);
        }
    }

    /// Sets what another node has for a topic, if it is later than what is known. A removal that is
    /// forgotten there at `due` is forgotten then here too.
    pub fn learn(
        &self,
        topic: &TopicName,
        value: RetainedValue,
        due: Option<UnixMillis>,
        wall: UnixMillis,
    ) -> Learnt {
        let mut store = self.store.write();
        let known = store.get(topic.as_str());
        if known.is_some_and(|known| (known.stamp, known.node) >= (value.stamp, value.node)) {
            return Learnt::Known;
        }
        // A node with more memory offers it again at every repair.
        let is_over = |due| due <= wall || store.would_forget(topic.as_str(), due, &self.limits());
        let served = value.message.is_none() && due.is_some_and(is_over);
        if served && known.is_none() {
            return Learnt::Known;
        }
        let stamp = value.stamp;
        // Another node has acknowledged it, within the quota there.
        if set_in_any_realm(&self.limits(), &mut store, topic, value).is_err() {
            return Learnt::Full;
        }
        self.count_if_ahead(stamp, wall);
        let latest = wall + self.limits().tombstone_ttl;
        store.forget_at(topic.as_str(), due.map(|due| due.min(latest)));
        self.learnt.fetch_add(1, Ordering::Relaxed);
        Learnt::Taken
    }

    /// A value from the future is kept like any other: the wrong clock may be this node's.
    pub(crate) fn count_if_ahead(&self, stamp: Hlc, wall: UnixMillis) {
        let _ = self.is_ahead(stamp, wall);
    }

    /// Whether a stamp of another node lies further ahead than synchronised clocks differ, which is
    /// counted.
    #[must_use]
    pub fn is_ahead(&self, stamp: Hlc, wall: UnixMillis) -> bool {
        let ahead = stamp.wall().since(wall) > HLC_AHEAD_MAX;
        if ahead {
            self.ahead.fetch_add(1, Ordering::Relaxed);
        }
        ahead
    }

    /// Values that were learnt from nodes that had them.
    #[must_use]
    pub fn learnt_count(&self) -> u64 {
        self.learnt.load(Ordering::Relaxed)
    }

    /// Values of other nodes whose stamps were in the future.
    #[must_use]
    pub fn ahead_count(&self) -> u64 {
        self.ahead.load(Ordering::Relaxed)
    }

    /// The digest of all that is compared with a node.
    #[must_use]
    pub fn root(&self, with: With) -> u64 {
        self.indexed(|index| index.root(with))
    }

    /// The digest of a group of it.
    #[must_use]
    pub fn group(&self, with: With, group: u8) -> u64 {
        self.indexed(|index| index.group(with, group))
    }

    /// The digest of a bucket of it.
    #[must_use]
    pub fn bucket(&self, with: With, group: u8, bucket: u8) -> u64 {
        self.indexed(|index| index.bucket(with, group, bucket))
    }

    /// Topics whose hashes lie between two, both included, that are compared with a node.
    #[must_use]
    pub(crate) fn topics_between(
        &self,
        with: With,
        first: u64,
        last: u64,
    ) -> Vec<(u64, Box<str>, Version)> {
        let row = |(hash, topic, version): (u64, &str, Version)| (hash, topic.into(), version);
        self.indexed(|index| index.range(with, first, last).map(row).collect())
    }

    /// What is known of a topic, and when a removal of it is forgotten.
    #[must_use]
    pub(crate) fn get_due(&self, topic: &str) -> Option<(RetainedValue, Option<UnixMillis>)> {
        self.store.read().get_due(topic)
    }

    /// Asks the index, which is made when it is first asked: nodes on their own have none.
    fn indexed<R>(&self, ask: impl Fn(&Index) -> R) -> R {
        if let Some(index) = self.store.read().index() {
            return ask(index);
        }
        ask(self.store.write().index_or_make())
    }

    /// What is known of a topic.
    #[must_use]
    pub fn get(&self, topic: &str) -> Option<RetainedValue> {
        self.store.read().get(topic).cloned()
    }

    /// All messages of topics that `filter`, a filter without prefixes, wants, in the order of their
    /// topics' levels: the first `limit`.
    #[must_use]
    pub fn matches(&self, filter: &str, wall: UnixMillis, limit: usize) -> Vec<Arc<Message>> {
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = self.page(filter, after.as_deref(), wall, PAGE, |_| true);
            found.extend(page.messages);
            after = page.more;
            if after.is_none() || found.len() / 2 > limit {
                found.sort_by(|one: &Arc<Message>, other| {
                    one.topic.as_str().split('/').cmp(other.topic.as_str().split('/'))
                });
                found.truncate(limit);
            }
            if after.is_none() {
                return found;
            }
        }
    }

    /// Some of the messages that a new subscription to `filter`, a filter without prefixes, is sent, at
    /// most `limit` and only what is `wanted`: the first, or those behind the path `after`, where the
    /// page before it ended.
    #[must_use]
    pub fn page(
        &self,
        filter: &str,
        after: Option<&str>,
        wall: UnixMillis,
        limit: usize,
        wanted: impl Fn(&RetainedValue) -> bool,
    ) -> Page {
        let store = self.store.read();
        let (mut messages, mut last, mut is_cut) = (Vec::new(), None, false);
        let walked = store.topics_matching(filter, after, STEPS_MAX, |value| {
            let Some(message) = &value.message else { return ControlFlow::Continue(()) };
            // That there is one more is known then, and it is the next page's.
            is_cut = last.is_some() && messages.len() >= limit;
            if is_cut {
                return ControlFlow::Break(());
            }
            last = Some(&message.topic);
            if wanted(value) && !self.own_clock.has_passed(message, wall) {
                messages.push(Arc::clone(message));
            }
            ControlFlow::Continue(())
        });
        let cut = last.filter(|_| is_cut).map(|topic| topic.as_str().to_owned());
        Page { messages, more: cut.or(walked.upto), steps: walked.steps }
    }

    /// When [`handle_timeout`](Self::handle_timeout) has something to do: a message has expired or
    /// a tombstone has served.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<UnixMillis> {
        self.store.read().next_due(&self.limits())
    }

    /// Turns expired messages into tombstones, and forgets tombstones that have served: of those
    /// the topics are given, so that their rows can be deleted. It does at most `limit` of either
    /// at once.
    pub fn handle_timeout(&self, now: Now, limit: usize) -> Vec<TopicName> {
        let mut store = self.store.write();
        self.own_clock.observe(now);
        store.expire(now.wall, &self.own_clock, self.limits().tombstone_ttl, limit);
        store.forget_tombstones(now.wall, &self.limits(), limit)
    }

    /// Topics with a message, the node's own left out.
    #[must_use]
    pub fn count(&self) -> usize {
        self.store.read().message_count()
    }

    /// Bytes of their messages, by [`Message::queue_bytes`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.store.read().bytes()
    }

    /// Whether nine tenths of a limit are used.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        let RetainedLimits { messages_max, bytes_max, .. } = self.limits();
        self.count() > messages_max / 10 * 9 || self.bytes() > bytes_max / 10 * 9
    }

    /// Removals that are remembered.
    #[must_use]
    pub fn tombstone_count(&self) -> usize {
        self.store.read().tombstone_count()
    }

    /// Messages that were not kept for lack of room.
    #[must_use]
    pub fn refused_count(&self) -> u64 {
        self.store.read().refused
    }
}

/// What became of a value another node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Learnt {
    /// It is known now.
    Taken,
    /// It, or a later one, was known.
    Known,
    /// Not returned: a value is kept whatever its stamp.
    Ahead,
    /// There is no room for the message.
    Full,
}

/// Whether only the node itself publishes to a topic. Such topics are as many as the program has,
/// and take no room from clients.
fn is_own(topic: &str) -> bool {
    topic.starts_with("$SYS/")
}

fn set(
    limits: &RetainedLimits,
    store: &mut Store,
    topic: &TopicName,
    value: RetainedValue,
) -> Result<(), RetainedFull> {
    if let Some(limit) =
        value.message.as_ref().and_then(|it| store.exceeded_quota(topic.as_str(), it))
    {
        store.refused += 1;
        return Err(RetainedFull::Messages { limit });
    }
    set_in_any_realm(limits, store, topic, value)
}

fn set_in_any_realm(
    limits: &RetainedLimits,
    store: &mut Store,
    topic: &TopicName,
    value: RetainedValue,
) -> Result<(), RetainedFull> {
    if let Err(full) = check(limits, store, topic, &value) {
        store.refused += u64::from(value.message.is_some());
        return Err(full);
    }
    store.set(topic.as_str(), value, limits.tombstone_ttl);
    Ok(())
}

fn check(
    limits: &RetainedLimits,
    store: &Store,
    topic: &TopicName,
    value: &RetainedValue,
) -> Result<(), RetainedFull> {
    let message = value.message.as_deref();
    if is_own(topic.as_str()) {
        return Ok(());
    }
    let known = store.get(topic.as_str());
    let beyond = store.tombstone_count().saturating_sub(limits.tombstones_max);
    let bytes_beyond = store.tombstone_memory.saturating_sub(limits.tombstone_memory_bytes_max);
    let times = if message.is_some() { 2 } else { 1 };
    let are_too_many = beyond >= TOMBSTONES_BEYOND_MAX * times
        || bytes_beyond > limits.tombstone_memory_bytes_max / 2 * times;
    if known.is_none() && are_too_many {
        return Err(RetainedFull::Removals);
    }
    let Some(message) = message else { return Ok(()) };
    let used = store.usage_beside(value.node);
    let is_beside = |known: &&RetainedValue| store.is_copy(known.node) == store.is_copy(value.node);
    let replaced = known.filter(is_beside).and_then(|known| known.message.as_ref());
    // A leaf's own message and a copy may replace each other beyond that, or the outdated one would stay.
    let times = if known.is_some_and(|known| known.message.is_some()) { 2 } else { 1 };
    if replaced.is_none() && used.messages >= limits.messages_max.saturating_mul(times) {
        return Err(RetainedFull::Messages { limit: limits.messages_max });
    }
    let freed = replaced.map_or(0, |message| message.queue_bytes());
    let more = message.queue_bytes().saturating_sub(freed);
    if more > 0 && used.bytes + more > limits.bytes_max {
        return Err(RetainedFull::Bytes { limit: limits.bytes_max });
    }
    let memory = |message| memory_bytes(topic.as_str(), Some(message));
    let more = memory(message).saturating_sub(replaced.map_or(0, |old| memory(old)));
    if more > 0 && used.memory + more > limits.message_memory_bytes_max {
        return Err(RetainedFull::Bytes { limit: limits.message_memory_bytes_max });
    }
    Ok(())
}
