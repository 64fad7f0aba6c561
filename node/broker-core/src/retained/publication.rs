//! Turns a kept value into a message for subscribers.

use std::sync::Arc;

use bytes::Bytes;
use verge_model::UnixMillis;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{KeptProperties, QoS, TopicName};

use super::RetainedValue;
use crate::shared::NodeShared;

impl RetainedValue {
    /// The publication that tells subscribers of this value. It is empty for a removal.
    pub(crate) fn publication(
        &self,
        topic: &TopicName,
        shared: &NodeShared,
        wall: UnixMillis,
    ) -> Message {
        let row = Some(Box::new(shared.next_message_id()));
        match self.message.as_deref().filter(|message| !shared.own_clock.has_passed(message, wall))
        {
            Some(message) => Message { row, ..message.clone() },
            // A removal is replicated without the message that caused it.
            None => Message {
                id: shared.next_will_id(),
                publisher: Arc::default(),
                stamp: self.stamp,
                expires_at: None,
                topic: topic.clone(),
                qos: QoS::AtLeastOnce,
                retain: true,
                class: shared.rules.for_topic(topic.as_str()).class,
                properties: KeptProperties::default(),
                payload: Bytes::new(),
                row,
            },
        }
    }

    /// The message that repeats this value after an older one at `qos`.
    ///
    /// It has a new identifier, so that a moving session does not drop it as a duplicate. It has the
    /// older message's QoS, because clients keep the order only within one.
    pub(crate) fn restatement(
        &self,
        topic: &TopicName,
        qos: QoS,
        shared: &NodeShared,
        wall: UnixMillis,
    ) -> Arc<Message> {
        let id = shared.next_will_id();
        Arc::new(Message { id, qos, row: None, ..self.publication(topic, shared, wall) })
    }
}
