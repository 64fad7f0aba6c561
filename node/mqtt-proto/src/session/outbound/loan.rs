//! Shared-subscription messages sent (*lent*) to a member whose session ends with its connection
//! (MQTT 5.0, 4.8.2).
//!
//! The member keeps a copy of each QoS 1 message, which goes to another member if this one leaves
//! without acknowledging it. That is rare, so the copy is a single byte buffer rather than a
//! [`Message`], which has an id, a timestamp and five reference-counted fields.

use std::sync::Arc;

use bytes::Bytes;
use verge_model::{Class, Hlc, MessageId, UnixMillis};

use super::{Entry, OrderKey, Stored};
use crate::message::{Message, queue_bytes};
use crate::session::stream_tag::StreamTag;
use crate::{KeptProperties, QoS, TopicFilter, TopicName};

/// A message of a group, as it was published.
#[derive(Debug)]
pub struct Lent<'a> {
    /// The group's whole filter.
    pub group: &'a TopicFilter,
    /// See [`Message::publisher`].
    pub publisher: &'a str,
    /// Where it was published.
    pub topic: &'a TopicName,
    /// The Application Message.
    pub payload: &'a [u8],
    /// What is forwarded unaltered.
    pub properties: KeptProperties,
    /// The QoS of the PUBLISH.
    pub qos: QoS,
    /// Its priority.
    pub class: Class,
    /// When it stops being worth delivering.
    pub expires_at: Option<UnixMillis>,
    /// The last place that was given to an entry before it.
    pub after: OrderKey,
}

/// The copy of such a message.
#[derive(Debug)]
pub struct Loan {
    /// Group, publisher, topic and payload, one after the other.
    bytes: Box<[u8]>,
    /// How long the first three are.
    lengths: [u32; 3],
    properties: KeptProperties,
    qos: QoS,
    pub(super) class: Class,
    expires_at: Option<UnixMillis>,
    after: OrderKey,
    /// What it counts for in its queue, by [`queue_bytes`].
    pub(super) queue_bytes: usize,
}

impl From<Lent<'_>> for Loan {
    #[inline]
    fn from(lent: Lent<'_>) -> Self {
        let Lent { group, publisher, topic, payload, properties, qos, class, expires_at, after } =
            lent;
        let (group, topic) = (group.as_str(), topic.as_str());
        let parts = [group.as_bytes(), publisher.as_bytes(), topic.as_bytes(), payload];
        Self {
            bytes: parts.concat().into(),
            // Texts of MQTT have a length of two bytes, and an author is two of them.
            lengths: [group, publisher, topic].map(|text| text.len() as u32),
            queue_bytes: queue_bytes(topic, payload, &properties),
            properties,
            qos,
            class,
            expires_at,
            after,
        }
    }
}

impl Loan {
    /// The entry that it would have been, of a message that gets its name and stamp now.
    #[must_use]
    pub fn into_entry(self, id: MessageId, stamp: Hlc) -> Entry {
        const WAS_ONE: &str = "it was one when it was copied";
        let Self { bytes, lengths, properties, qos, class, expires_at, after, .. } = self;
        let mut payload = Bytes::from(bytes);
        let [group, publisher, topic] = lengths.map(|length| {
            Box::<str>::from(str::from_utf8(&payload.split_to(length as usize)).expect(WAS_ONE))
        });
        let message = Message {
            id,
            publisher: publisher.into(),
            stamp,
            expires_at,
            topic: TopicName::try_from(topic).expect(WAS_ONE),
            qos,
            retain: false,
            class,
            properties,
            payload,
            row: None,
        };
        Entry {
            order: after,
            message: Arc::new(message),
            qos: QoS::AtLeastOnce,
            retain: false,
            subscription_ids: Default::default(),
            tag: StreamTag::CONTROL,
            stored: Stored::Nowhere,
            marked: false,
            share: Some(Arc::new(TopicFilter::try_from(Arc::<str>::from(group)).expect(WAS_ONE))),
        }
    }
}
