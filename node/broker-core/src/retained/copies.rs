//! What [leaves](crate::leaves::fetches) and their servers need of retained values.

use std::collections::BTreeSet;
use std::sync::Arc;

use verge_broker_types::message::message_to_record;
use verge_mesh_proto::crdt::retained::{SentValue, Version};
use verge_model::{Hlc, Millis, NodeKey, Reach};
use verge_mqtt_proto::message::Message;
use verge_storage::record::{Record as _, RetainedRecord};

use super::{Retained, RetainedValue};

impl RetainedValue {
    pub(crate) fn version(&self) -> Version {
        Version { stamp: self.stamp, node: self.node }
    }

    /// Whether any node of the region may ask for it.
    pub(crate) fn is_shared(&self, topic: &str) -> bool {
        matches!(self.extent.reach, Reach::Mesh | Reach::Region) && !topic.starts_with('$')
    }
}

impl Retained {
    pub(crate) fn version(&self, topic: &str) -> Option<Version> {
        self.store.read().get(topic).map(RetainedValue::version)
    }

    /// The value of a topic for another node.
    pub(crate) fn sent_value(&self, topic: Box<str>) -> Option<SentValue> {
        let (value, due) = self.get_due(&topic).filter(|(value, _)| value.is_shared(&topic))?;
        let RetainedValue { stamp, node, extent, .. } = value;
        let message = value.message.as_deref().map(message_to_record);
        let record = RetainedRecord { stamp, node, message, extent }.encode();
        Some(SentValue { topic, record, due: due.filter(|_| value.message.is_none()) })
    }

    /// Forgets a value that servers keep, without a tombstone. Returns whether it was there and needless.
    pub(crate) fn evict(
        &self,
        topic: &str,
        is_needless: impl FnOnce(&RetainedValue) -> bool,
    ) -> bool {
        let mut store = self.store.write();
        let goes =
            store.get(topic).is_some_and(|value| value.is_shared(topic) && is_needless(value));
        if goes {
            store.remove(topic);
        }
        goes
    }

    /// Gives a leaf's copies limits of their own, so that they take no room from its clients' values.
    pub(crate) fn limit_copies_apart(&self, leaf: Option<NodeKey>) {
        self.store.write().set_leaf(leaf);
    }

    /// Says whether [`Self::take_changes`] is wanted.
    pub(crate) fn note_changes(&self, is_wanted: bool) {
        let changed = &mut self.store.write().changed;
        *changed = is_wanted.then(|| changed.take().unwrap_or_default());
    }

    /// The topics that were set since the last call, if any node of the region may ask for them.
    pub(crate) fn take_changes(&self) -> BTreeSet<Box<str>> {
        if self.store.read().changed.as_ref().is_none_or(BTreeSet::is_empty) {
            return BTreeSet::new();
        }
        self.store.write().changed.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// The messages that were replaced from another node or place since the last call.
    pub(crate) fn take_replaced(&self) -> Vec<RetainedValue> {
        if self.store.read().replaced.as_ref().is_some_and(Vec::is_empty) {
            return Vec::new();
        }
        self.store.write().replaced.replace(Vec::new()).unwrap_or_default()
    }

    /// Stamps a leaf's message above a value that was here before it was accepted, as the leaf would have
    /// done with a copy.
    pub(crate) fn order_from_leaf(
        &self,
        message: &mut Arc<Message>,
        accepted: Option<Millis>,
        now: Millis,
    ) {
        let (store, topic) = (self.store.read(), message.topic.as_str());
        let Some(kept) = store.get(topic).filter(|kept| kept.stamp >= message.stamp) else {
            return;
        };
        let kept_id =
            kept.message.as_ref().map(|it| it.id).or(store.author(topic).map(|it| it.message));
        let is_later = match kept_id.filter(|id| id.node == message.id.node && !id.is_will()) {
            Some(id) if id.incarnation == message.id.incarnation && !message.id.is_will() => {
                id < message.id
            }
            Some(_) | None => accepted.is_some_and(|at| now.since(at) <= store.age(topic, now)),
        };
        if is_later {
            Arc::make_mut(message).stamp = Hlc(kept.stamp.0.saturating_add(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_broker_types::message::message_from_record;
    use verge_model::{Class, Extent, MessageId, Now};
    use verge_storage::record::MessageRecord;

    use super::*;

    fn message(node: u64, seq: u64, stamp: u64) -> Arc<Message> {
        let record = MessageRecord {
            id: MessageId { node: NodeKey(node), incarnation: 1, seq },
            publisher: "v".into(),
            stamp: Hlc(stamp),
            expires_at: None,
            topic: "t".into(),
            qos: 1,
            retain: true,
            class: Class::Bulk,
            properties: <_>::default(),
            payload: "x".into(),
        };
        message_from_record(record).unwrap().into()
    }

    #[test]
    fn a_later_write_of_a_leaf_wins_whatever_its_clock_says() {
        let (retained, kept) = (Retained::default(), message(1, 5, 100));
        retained.admit(&kept, Extent::default()).unwrap();
        retained.note_author(&kept, Now { mono: Millis(50), ..Now::default() });
        let wins = |mut message, accepted| {
            retained.order_from_leaf(&mut message, Some(Millis(accepted)), Millis(60));
            message.stamp > kept.stamp
        };
        assert_eq!([49, 51].map(|at| wins(message(2, 1, 7), at)), [false, true]);
        assert_eq!([4, 5, 6].map(|seq| wins(message(1, seq, 7), 49)), [false, false, true]);
    }

    #[test]
    fn a_leafs_copies_and_own_values_take_no_room_from_each_other() {
        let limits = crate::retained::RetainedLimits { messages_max: 2, ..<_>::default() };
        let retained = Retained::new(limits);
        let admits = |node, topic: &str| {
            let mut message = message(node, 1, 1);
            Arc::make_mut(&mut message).topic = Box::<str>::from(topic).try_into().unwrap();
            retained.admit(&message, Extent::default()).is_ok()
        };
        assert_eq!(["a", "b", "c"].map(|topic| admits(2, topic)), [true, true, false]);
        retained.limit_copies_apart(Some(NodeKey(1)));
        assert_eq!(["x", "y", "z"].map(|topic| admits(1, topic)), [true, true, false]);
        retained.evict("a", |_| true);
        assert_eq!([admits(1, "z"), admits(2, "c")], [false, true]);
    }

    #[test]
    fn a_replaced_value_is_reported_and_an_evicted_one_leaves_nothing() {
        let retained = Retained::default();
        assert!(retained.take_replaced().is_empty());
        for message in [message(1, 1, 1), message(1, 2, 2), message(2, 1, 3)] {
            retained.admit(&message, Extent::default()).unwrap();
        }
        assert_eq!(Vec::from_iter(retained.take_replaced().iter().map(|it| it.stamp)), [Hlc(2)]);
        assert_eq!(
            [false, true, true].map(|goes| retained.evict("t", |_| goes)),
            [false, true, false]
        );
        assert_eq!([retained.count(), retained.bytes(), retained.tombstone_count()], [0; 3]);
    }
}
