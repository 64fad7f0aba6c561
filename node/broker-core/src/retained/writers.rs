//! Orders one client's retained messages and Will by its [connections](Writer), before their stamps.
//!
//! A stalled or cut-off node stamps late what a client left there. The greatest stamp still wins
//! everywhere, also at earlier releases: a node that has both values lifts the right one above the other.

use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxBuildHasher;
use verge_broker_types::message::message_to_record;
use verge_model::writer::Writer;
use verge_model::{Epoch, Hlc, MessageId, Now, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;
use verge_storage::record::RetainedRecord;

use super::Retained;
use crate::shared::NodeShared;

/// A connection that publishes so long after its node has learnt a value is no abandoned one.
const ALIVE_AFTER: Duration = Duration::from_secs(5);

/// Who wrote a value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Author {
    client: u64,
    writer: Writer,
    pub(super) message: MessageId,
}

impl Author {
    pub(super) fn of(message: &Message) -> Option<Self> {
        let writer = message.properties.writer()?;
        Some(Self {
            client: FxBuildHasher.hash_one(&*message.publisher),
            writer,
            message: message.id,
        })
    }

    fn follows(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.message, other.message);
        let is_one_process = (ours.node, ours.incarnation) == (theirs.node, theirs.incarnation);
        // Another node may publish the Will of a connection that goes on, so only stamps order that.
        let has_will = ours.is_will() || theirs.is_will();
        self.client == other.client
            && match is_one_process && self.writer == other.writer {
                true => !has_will && ours > theirs,
                false => self.writer.follows(other.writer),
            }
    }
}

impl NodeShared {
    /// The writer of a connection that began at `since`, for a topic.
    pub(crate) fn writer_for(
        &self,
        topic: &str,
        client: &str,
        epoch: Epoch,
        since: UnixMillis,
        now: Now,
    ) -> Writer {
        let common = self.peer_clocks.common(since);
        let writer = Writer { epoch, since: common.unwrap_or(since), is_checked: common.is_some() };
        let store = self.retained.store.read();
        let kept = store.author(topic).filter(|it| it.client == FxBuildHasher.hash_one(client));
        let Some(kept) = kept.filter(|kept| kept.writer.follows(writer)) else { return writer };
        // Whatever epochs and clocks say, it is later than a value that was here before it.
        let age = store.age(topic, now.mono);
        let is_later =
            kept.message.node == self.node || age >= now.wall.since(since).min(ALIVE_AFTER);
        if is_later { kept.writer.next() } else { writer }
    }
}

impl Retained {
    /// Stamps a message of this node below the kept value, if its client wrote that on a later connection.
    pub(crate) fn order_own(&self, message: &mut Message) {
        let Some(mut new) = Author::of(message) else { return };
        let (store, topic) = (self.store.read(), message.topic.as_str());
        let kept = store.author(topic).zip(store.get(topic));
        let Some((author, kept)) = kept.filter(|(author, _)| author.follows(&new)) else { return };
        if author.message.node == new.message.node {
            // A node has one connection of a client at a time.
            new.writer = author.writer.next();
            message.properties.set_writer(new.writer);
        } else {
            message.stamp = Hlc(kept.stamp.0.saturating_sub(1));
        }
    }

    /// Lifts a message of another node, or the kept value, if their stamps contradict their writers.
    pub(crate) fn order_foreign(&self, message: &mut Arc<Message>, batch: &mut Batch) {
        let Some(new) = Author::of(message) else { return };
        let (mut store, topic) = (self.store.write(), message.topic.as_str());
        let Some((author, kept)) = store.author(topic).zip(store.get(topic)) else { return };
        let above = |stamp: Hlc| Hlc(stamp.0.saturating_add(1));
        if author.message == new.message {
            // It is the kept value, as it was before it was lifted.
            if !new.message.is_will() && message.stamp < kept.stamp {
                Arc::make_mut(message).stamp = kept.stamp;
            }
        } else if message.stamp <= kept.stamp && new.follows(&author) {
            Arc::make_mut(message).stamp = above(kept.stamp);
        } else if message.stamp >= kept.stamp
            && author.follows(&new)
            && let Some(kept) = store.lift(topic, above(message.stamp))
        {
            let message = kept.message.as_deref().map(message_to_record);
            batch.put_retained(
                topic,
                &RetainedRecord {
                    stamp: kept.stamp,
                    node: kept.node,
                    message,
                    extent: kept.extent,
                },
            );
        }
    }

    /// A message or a removal has just become its topic's value.
    pub(crate) fn note_author(&self, message: &Message, now: Now) {
        self.store.write().note_author(message.topic.as_str(), Author::of(message), now.mono);
    }
}
