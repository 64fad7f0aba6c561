//! A message's stored form, and its user properties.

use bytes::Bytes;
use verge_model::Class;
use verge_mqtt_proto::KeptProperties;
use verge_mqtt_proto::message::{Message, queue_bytes};
use verge_mqtt_proto::{OwnedPublishProperties, QoS, TopicName};
use verge_storage::record::MessageRecord;

/// The user property that makes a message a warning: it concerns all within so many metres of its
/// position. A node sets it on a DENM.
pub const RELEVANCE: &str = "verge-relevance";

/// The user property that names a Kafka source's command. A session is sent each command once.
pub const COMMAND_ID: &str = "verge-command-id";

/// Marks a command that another node has acknowledged before, with how many milliseconds ago that was.
pub const COMMAND_REPEAT: &str = "verge-command-repeat";

/// Most commands that a source repeats when it changes its node.
pub const COMMAND_REPEATS_MAX: usize = 1_024;

/// A record that does not say what its type promises: another version wrote it, or it is damaged.
/// Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a {record} record holds {what}")]
pub struct BadRecord {
    /// Which record.
    pub record: &'static str,
    /// What it holds that it cannot.
    pub what: String,
}

/// The error for a record that holds `what`.
pub fn bad(record: &'static str, what: impl ToString) -> BadRecord {
    BadRecord { record, what: what.to_string() }
}

/// The QoS in a record.
pub fn qos(record: &'static str, bits: u8) -> Result<QoS, BadRecord> {
    QoS::from_bits(bits).ok_or_else(|| bad(record, format_args!("QoS {bits}")))
}

/// The stored form of a message.
#[must_use]
#[inline]
pub fn message_to_record(message: &Message) -> MessageRecord {
    MessageRecord {
        id: message.id,
        publisher: message.publisher.clone(),
        stamp: message.stamp,
        expires_at: message.expires_at,
        topic: message.topic.as_str().into(),
        qos: message.qos.bits(),
        retain: message.retain,
        class: message.class,
        properties: properties_to_bytes(&message.properties),
        payload: message.payload.clone(),
    }
}

/// The message of a record.
///
/// # Errors
/// A record that is not a message.
#[inline]
pub fn message_from_record(record: MessageRecord) -> Result<Message, BadRecord> {
    const NAME: &str = "message";
    if !Class::ALL.contains(&record.class) {
        return Err(bad(NAME, format_args!("class {}", record.class)));
    }
    Ok(Message {
        id: record.id,
        publisher: record.publisher,
        stamp: record.stamp,
        expires_at: record.expires_at,
        topic: TopicName::parse(&record.topic).map_err(|error| bad(NAME, error))?,
        qos: qos(NAME, record.qos)?,
        retain: record.retain,
        class: record.class,
        properties: properties_from_bytes(&record.properties).map_err(|error| bad(NAME, error))?,
        payload: record.payload,
        row: None,
    })
}

/// What the message of a record counts for in a queue.
pub fn queue_bytes_of(record: &MessageRecord) -> usize {
    let properties = properties_from_bytes(&record.properties).unwrap_or_default();
    queue_bytes(&record.topic, &record.payload, &properties)
}

/// Most messages have none, and then no bytes are stored. The writer follows them, where earlier releases
/// do not look.
#[inline]
pub fn properties_to_bytes(properties: &KeptProperties) -> Bytes {
    let bytes = match properties.writer() {
        None if properties.is_empty() => return Bytes::new(),
        None => postcard::to_stdvec(&**properties),
        Some(writer) => postcard::to_stdvec(&(&**properties, writer)),
    };
    bytes.expect("properties hold nothing that postcard cannot encode").into()
}

fn properties_from_bytes(bytes: &[u8]) -> Result<KeptProperties, postcard::Error> {
    if bytes.is_empty() {
        return Ok(KeptProperties::default());
    }
    let (properties, rest) = postcard::take_from_bytes::<OwnedPublishProperties>(bytes)?;
    let mut properties = KeptProperties::from(properties);
    postcard::from_bytes(rest).into_iter().for_each(|writer| properties.set_writer(writer));
    Ok(properties)
}

/// The value of the first user property of this name.
#[inline]
pub fn property<'a>(message: &'a Message, name: &str) -> Option<&'a str> {
    let mut all = message.properties.user_properties.iter();
    all.find(|(it, _)| **it == *name).map(|(_, value)| &**value)
}
