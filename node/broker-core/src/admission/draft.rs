//! A new message before it has an id and a stamp.

use std::time::Duration;

use bytes::Bytes;
use verge_model::{ClientId, MessageId, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{KeptProperties, QoS, TopicName};

use super::{Origin, Publication};
use crate::shared::NodeShared;

#[derive(Debug)]
pub(crate) struct Draft {
    /// Set for a message that may be published twice, so that the repetition is recognised.
    pub(crate) id: Option<MessageId>,
    pub(crate) publisher: ClientId,
    pub(crate) topic: TopicName,
    pub(crate) payload: Bytes,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) expiry_secs: Option<u32>,
    pub(crate) properties: KeptProperties,
}

impl Draft {
    /// A QoS 0 message of the node itself.
    pub(crate) fn of_node(topic: TopicName, payload: Bytes) -> Self {
        Self {
            id: None,
            publisher: "".into(),
            topic,
            payload,
            qos: QoS::AtMostOnce,
            retain: false,
            expiry_secs: None,
            properties: KeptProperties::default(),
        }
    }

    pub(crate) fn publication(&self, origin: Origin) -> Publication<'_> {
        let &Self { ref topic, ref payload, qos, retain, .. } = self;
        Publication {
            origin,
            author: Some(&*self.publisher).filter(|author| !author.is_empty()),
            named: topic.as_str(),
            mounted: None,
            payload,
            properties: None,
            qos,
            retain,
        }
    }

    /// The message as it is published now.
    pub(crate) fn into_message(self, shared: &NodeShared, now: Now) -> Message {
        let Self { id, publisher, topic, payload, qos, retain, expiry_secs, properties } = self;
        let mut message = Message {
            id: id.unwrap_or_else(|| shared.next_message_id()),
            stamp: shared.stamp_for(&topic, retain, now),
            expires_at: expiry_secs.map(|secs| now.wall + Duration::from_secs(secs.into())),
            class: shared.rules.for_topic(topic.as_str()).class,
            publisher,
            topic,
            qos,
            retain,
            properties,
            payload,
            row: None,
        };
        if retain {
            shared.retained.order_own(&mut message);
        }
        message
    }
}
