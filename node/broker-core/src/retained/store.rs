//! Retained values by topic, and their expiry deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use verge_broker_types::options::RealmQuota;
use verge_model::{Hlc, Millis, NodeKey, Principal, UnixMillis};
use verge_mqtt_proto::TopicName;
use verge_mqtt_proto::message::Message;

use super::index::Index;
use super::writers::Author;
use super::{RetainedLimits, RetainedValue, is_own};
use crate::own_clock::OwnClock;
use crate::router::trie::LevelTrie;
use crate::router::trie::walk::Walked;

/// Bytes of a slot, and of its places among those that are due and in the index.
const SLOT_BYTES: usize = 160;

/// Bytes of a message's writer, with the properties that hold it.
const WRITER_BYTES: usize = 128;

/// How often a topic is kept beside its message: in the trie and in those two places.
const TOPIC_COPIES: usize = 3;

/// Bytes of a level: half of a node of the trie, since it takes two topics to unfold one.
const LEVEL_BYTES: usize = 40;

/// Most replaced messages that wait for the hub. A leaf finds the others on its next link.
const REPLACED_MAX: usize = 65_536;

/// Values by topic.
#[derive(Debug, Default)]
pub(super) struct Store {
    /// Boxed, since most nodes of the trie hold none.
    slots: LevelTrie<Box<Slot>>,
    /// Bytes of all messages, the node's own left out.
    bytes: usize,
    /// What they take [in memory](memory_bytes).
    pub(super) message_memory: usize,
    /// And what tombstones take.
    pub(super) tombstone_memory: usize,
    /// Topics with a message of the node's own.
    own: usize,
    /// Messages not kept for lack of room.
    pub(super) refused: u64,
    /// Topics whose message expires, by [`Slot::due`].
    expiring: BTreeSet<(UnixMillis, Box<str>)>,
    /// Topics without message, by [`Slot::due`].
    tombstones: BTreeSet<(UnixMillis, Box<str>)>,
    /// For other nodes; there once it was asked for.
    index: Option<Box<Index>>,
    /// At a server of leaves, the messages that some leaf may still hold.
    pub(super) replaced: Option<Vec<RetainedValue>>,
    /// At a server whose leaves have pins, the topics that were set.
    pub(super) changed: Option<BTreeSet<Box<str>>>,
    /// At a leaf, which limits its own messages and its copies apart.
    leaf: Option<NodeKey>,
    /// What its copies take of the whole.
    copies: Usage,
    quotas: Arc<[RealmQuota]>,
    /// Messages by the realm of their publisher, if there are quotas.
    by_realm: BTreeMap<Box<str>, usize>,
}

/// What some messages take of each limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) messages: usize,
    pub(super) bytes: usize,
    pub(super) memory: usize,
}

impl Usage {
    fn of(topic: &str, value: &RetainedValue) -> Self {
        value.message.as_deref().filter(|_| !is_own(topic)).map_or_else(Self::default, |message| {
            Self {
                messages: 1,
                bytes: message.queue_bytes(),
                memory: memory_bytes(topic, Some(message)),
            }
        })
    }

    fn combine(self, other: Self, by: fn(usize, usize) -> usize) -> Self {
        Self {
            messages: by(self.messages, other.messages),
            bytes: by(self.bytes, other.bytes),
            memory: by(self.memory, other.memory),
        }
    }
}

#[derive(Debug)]
struct Slot {
    value: RetainedValue,
    /// When the message expires, or the tombstone has served.
    due: Option<UnixMillis>,
    /// When it was set, if its stamp was ahead of the clock then; else 0.
    ahead_at: Millis,
    /// When it was set; 0 if that was before the start.
    set_at: Millis,
    /// The author of a tombstone, which has no message to say so.
    removed_by: Option<Box<Author>>,
}

impl Slot {
    fn new(value: RetainedValue, due: Option<UnixMillis>) -> Self {
        Self { value, due, ahead_at: Millis(0), set_at: Millis(0), removed_by: None }
    }
}

impl Store {
    pub(super) fn get(&self, topic: &str) -> Option<&RetainedValue> {
        self.slots.get(topic).map(|slot| &slot.value)
    }

    pub(super) fn get_due(&self, topic: &str) -> Option<(RetainedValue, Option<UnixMillis>)> {
        self.slots.get(topic).map(|slot| (slot.value.clone(), slot.due))
    }

    /// The stamp that the clock of a topic's value has reached by now.
    pub(super) fn stamp_at(&self, topic: &str, now: Millis) -> Option<Hlc> {
        let Slot { value, ahead_at, .. } = &**self.slots.get(topic)?;
        let passed = if ahead_at.0 == 0 { 0 } else { now.0.saturating_sub(ahead_at.0) };
        Some(Hlc(value.stamp.0.saturating_add(Hlc::from_wall(UnixMillis(passed)).0)))
    }

    pub(super) fn author(&self, topic: &str) -> Option<Author> {
        let slot = self.slots.get(topic)?;
        slot.value.message.as_deref().map_or(slot.removed_by.as_deref().copied(), Author::of)
    }

    pub(super) fn age(&self, topic: &str, now: Millis) -> Duration {
        now.since(self.slots.get(topic).map_or(Millis(0), |slot| slot.set_at))
    }

    pub(super) fn note_author(&mut self, topic: &str, author: Option<Author>, now: Millis) {
        if let Some(slot) = self.slots.get_mut(topic) {
            slot.set_at = now;
            slot.removed_by = author.filter(|_| slot.value.message.is_none()).map(Box::new);
        }
    }

    /// Gives a topic's value a greater stamp.
    pub(super) fn lift(&mut self, topic: &str, stamp: Hlc) -> Option<&RetainedValue> {
        let value = &mut self.slots.get_mut(topic)?.value;
        value.stamp = stamp;
        value.message.iter_mut().for_each(|it| Arc::make_mut(it).stamp = stamp);
        self.index.iter_mut().for_each(|index| index.set(topic, Some(value)));
        Some(value)
    }

    pub(super) fn note_ahead(&mut self, topic: &str, now: Millis) {
        if let Some(slot) = self.slots.get_mut(topic) {
            slot.ahead_at = now;
        }
    }

    pub(super) fn index(&self) -> Option<&Index> {
        self.index.as_deref()
    }

    pub(super) fn index_or_make(&mut self) -> &Index {
        let slots = &self.slots;
        self.index.get_or_insert_with(|| {
            let mut index = Box::<Index>::default();
            slots.for_each(|topic, slot| index.set(topic, Some(&slot.value)));
            index
        })
    }

    /// Lets a removal be forgotten at another time than it would.
    pub(super) fn forget_at(&mut self, topic: &str, due: Option<UnixMillis>) {
        let Some(slot) = self.slots.get(topic) else { return };
        if slot.value.message.is_none() && due.is_some() && due != slot.due {
            let value = slot.value.clone();
            self.replace(topic, Slot::new(value, due));
        }
    }

    /// Replaces what is known of a topic.
    pub(super) fn set(&mut self, topic: &str, value: RetainedValue, tombstone_ttl: Duration) {
        let due = match &value.message {
            Some(message) => message.expires_at,
            None => Some(value.stamp.wall() + tombstone_ttl),
        };
        if let Some(replaced) = self.replaced.as_mut().filter(|all| all.len() < REPLACED_MAX)
            && let Some(Slot { value: old, .. }) = self.slots.get(topic).map(Box::as_ref)
            && (old.node != value.node || old.extent != value.extent)
        {
            replaced.push(old.clone());
        }
        if let Some(changed) = self.changed.as_mut().filter(|all| all.len() < REPLACED_MAX)
            && value.is_shared(topic)
        {
            changed.insert(topic.into());
        }
        self.replace(topic, Slot::new(value, due));
    }

    /// Forgets a topic.
    pub(super) fn remove(&mut self, topic: &str) {
        let Some(value) = self.get(topic) else { return };
        self.replace(topic, Slot::new(RetainedValue { message: None, ..value.clone() }, None));
        self.remove_tombstone(topic);
    }

    fn remove_tombstone(&mut self, topic: &str) {
        self.slots.remove(topic);
        self.tombstone_memory -= memory_bytes(topic, None);
        self.index.iter_mut().for_each(|index| index.set(topic, None));
    }

    /// Makes tombstones of messages that have expired, at most `limit`.
    pub(super) fn expire(
        &mut self,
        wall: UnixMillis,
        clock: &OwnClock,
        tombstone_ttl: Duration,
        limit: usize,
    ) {
        for _ in 0..limit {
            let Some((at, topic)) = self.expiring.first().cloned() else { return };
            if at > wall {
                return;
            }
            let value = self.get(&topic).expect("what expires is there");
            let deadline =
                value.message.as_ref().and_then(|it| Some(clock.deadline_of(it, it.expires_at?)));
            if let due @ Some(_) = deadline.filter(|at| *at > wall) {
                self.replace(&topic, Slot::new(value.clone(), due));
                continue;
            }
            // The stamp stays, so that a value older than the expired one does not take its place.
            let value = RetainedValue { message: None, ..value.clone() };
            self.replace(&topic, Slot::new(value, Some(at + tombstone_ttl)));
        }
    }

    /// Forgets tombstones that have served or that are too many, at most `limit`, and
    /// gives their topics.
    pub(super) fn forget_tombstones(
        &mut self,
        wall: UnixMillis,
        limits: &RetainedLimits,
        limit: usize,
    ) -> Vec<TopicName> {
        let mut forgotten = Vec::new();
        while forgotten.len() < limit {
            let full = self.has_too_many_tombstones(limits);
            let Some((at, _)) = self.tombstones.first() else { break };
            if *at > wall && !full {
                break;
            }
            let (_, topic) = self.tombstones.pop_first().expect("it is not empty");
            self.remove_tombstone(&topic);
            forgotten.push(TopicName::try_from(topic).expect("it was given as a topic name"));
        }
        forgotten
    }

    /// When something expires or has served; at once, if there are too many tombstones.
    pub(super) fn next_due(&self, limits: &RetainedLimits) -> Option<UnixMillis> {
        if self.has_too_many_tombstones(limits) {
            return Some(UnixMillis(0));
        }
        let expiring = self.expiring.first().map(|(at, _)| *at);
        let tombstone = self.tombstones.first().map(|(at, _)| *at);
        expiring.into_iter().chain(tombstone).min()
    }

    fn has_too_many_tombstones(&self, limits: &RetainedLimits) -> bool {
        self.tombstones.len() > limits.tombstones_max
            || self.tombstone_memory > limits.tombstone_memory_bytes_max
    }

    /// Whether a new tombstone that serves until `due` would be forgotten at once, for lack of memory.
    pub(super) fn would_forget(
        &self,
        topic: &str,
        due: UnixMillis,
        limits: &RetainedLimits,
    ) -> bool {
        self.tombstone_memory + memory_bytes(topic, None) > limits.tombstone_memory_bytes_max
            && self.tombstones.first().is_none_or(|(oldest, _)| due <= *oldest)
    }

    /// Visits the values of the topics a filter wants, those behind `after` if that is given.
    pub(super) fn topics_matching<'t>(
        &'t self,
        filter: &str,
        after: Option<&str>,
        steps_max: usize,
        mut visit: impl FnMut(&'t RetainedValue) -> ControlFlow<()>,
    ) -> Walked {
        self.slots.topics_matching(filter, after, steps_max, |slot| visit(&slot.value))
    }

    pub(super) fn message_count(&self) -> usize {
        self.slots.len() - self.tombstones.len() - self.own
    }

    pub(super) fn set_leaf(&mut self, leaf: Option<NodeKey>) {
        self.leaf = leaf;
        let mut copies = Usage::default();
        self.slots.for_each(|topic, slot| {
            if self.is_copy(slot.value.node) {
                copies = copies.combine(Usage::of(topic, &slot.value), usize::saturating_add);
            }
        });
        self.copies = copies;
    }

    /// Whether a value of this node counts as a copy.
    pub(super) fn is_copy(&self, node: NodeKey) -> bool {
        self.leaf.is_some_and(|leaf| leaf != node)
    }

    /// What the messages take that share their limits with one of this node.
    pub(super) fn usage_beside(&self, node: NodeKey) -> Usage {
        let all = Usage {
            messages: self.message_count(),
            bytes: self.bytes,
            memory: self.message_memory,
        };
        if self.is_copy(node) {
            self.copies
        } else {
            all.combine(self.copies, usize::saturating_sub)
        }
    }

    fn count_copies(&mut self, topic: &str, new: &RetainedValue) {
        let of = |value: Option<&RetainedValue>| {
            let copy = value.filter(|value| self.is_copy(value.node));
            copy.map_or_else(Usage::default, |copy| Usage::of(topic, copy))
        };
        let (old, new) = (of(self.get(topic)), of(Some(new)));
        self.copies =
            self.copies.combine(new, usize::saturating_add).combine(old, usize::saturating_sub);
    }

    pub(super) fn tombstone_count(&self) -> usize {
        self.tombstones.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Messages are counted by realm only while there are quotas.
    pub(super) fn set_quotas(&mut self, quotas: Arc<[RealmQuota]>) {
        let was_counting = !std::mem::replace(&mut self.quotas, quotas).is_empty();
        if was_counting == self.quotas.is_empty() {
            let mut by_realm = BTreeMap::<Box<str>, usize>::new();
            self.slots.for_each(|_, slot| {
                if let Some(realm) = self.realm_of(slot.value.message.as_deref()) {
                    *by_realm.entry(realm.into()).or_default() += 1;
                }
            });
            self.by_realm = by_realm;
        }
    }

    /// The quota of a message's realm, if the message would exceed it.
    pub(super) fn exceeded_quota(&self, topic: &str, message: &Message) -> Option<usize> {
        let realm = self.realm_of(Some(message))?;
        let max = RealmQuota::of(&self.quotas, realm)?.retained_max;
        let replaced = self.realm_of(self.get(topic).and_then(|known| known.message.as_deref()));
        let is_full = self.by_realm.get(realm).is_some_and(|count| *count >= max);
        (max > 0 && is_full && replaced != Some(realm)).then_some(max)
    }

    fn realm_of<'m>(&self, message: Option<&'m Message>) -> Option<&'m str> {
        Principal::of_author(&message.filter(|_| !self.quotas.is_empty())?.publisher).1.realm
    }

    fn count_realms(&mut self, topic: &str, new: Option<&Message>) {
        let old = self.get(topic).and_then(|known| known.message.clone());
        if let Some(realm) = self.realm_of(new) {
            *self.by_realm.entry(realm.into()).or_default() += 1;
        }
        if let Some(realm) = self.realm_of(old.as_deref()) {
            match self.by_realm.get_mut(realm) {
                Some(count) if *count > 1 => *count -= 1,
                Some(_) | None => drop(self.by_realm.remove(realm)),
            }
        }
    }

    fn replace(&mut self, topic: &str, slot: Slot) {
        if !self.quotas.is_empty() {
            self.count_realms(topic, slot.value.message.as_deref());
        }
        if self.leaf.is_some() {
            self.count_copies(topic, &slot.value);
        }
        let is_own = is_own(topic);
        if let Some(old) = self.slots.get(topic) {
            let (is_message, due) = (old.value.message.is_some(), old.due);
            match is_own {
                true => self.own -= usize::from(is_message),
                false => self.bytes -= bytes(&old.value),
            }
            let freed = memory_bytes(topic, old.value.message.as_deref());
            *self.memory_of(is_message) -= freed;
            if let Some(due) = due {
                let removed = self.due_set(is_message).remove(&(due, topic.into()));
                debug_assert!(removed, "what is due is in its set");
            }
        }
        match is_own {
            true => self.own += usize::from(slot.value.message.is_some()),
            false => self.bytes += bytes(&slot.value),
        }
        let message = slot.value.message.as_deref();
        *self.memory_of(message.is_some()) += memory_bytes(topic, message);
        if let Some(due) = slot.due {
            self.due_set(slot.value.message.is_some()).insert((due, topic.into()));
        }
        if let Some(index) = &mut self.index {
            index.set(topic, Some(&slot.value));
        }
        // In its place: a walk may have got as far as here.
        match self.slots.get_mut(topic) {
            Some(kept) => **kept = slot,
            None => drop(self.slots.get_or_insert_with(topic, || Box::new(slot))),
        }
    }

    fn memory_of(&mut self, is_message: bool) -> &mut usize {
        if is_message { &mut self.message_memory } else { &mut self.tombstone_memory }
    }

    fn due_set(&mut self, is_message: bool) -> &mut BTreeSet<(UnixMillis, Box<str>)> {
        if is_message { &mut self.expiring } else { &mut self.tombstones }
    }
}

/// About how many bytes of memory a client's topic takes with this message, or as a tombstone.
pub(super) fn memory_bytes(topic: &str, message: Option<&Message>) -> usize {
    if is_own(topic) {
        return 0;
    }
    let levels = 1 + topic.bytes().filter(|byte| *byte == b'/').count();
    let of_message = message.map_or(0, |message| size_of::<Message>() + message.queue_bytes());
    let of_writer = message.and_then(|it| it.properties.writer()).map_or(0, |_| WRITER_BYTES);
    SLOT_BYTES + of_writer + TOPIC_COPIES * topic.len() + LEVEL_BYTES * levels + of_message
}

fn bytes(value: &RetainedValue) -> usize {
    value.message.as_ref().map_or(0, |message| message.queue_bytes())
}
