//! Converts between the broker's types and the records that are stored and forwarded.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_broker_types::message::{BadRecord, bad, message_from_record, qos};
pub(crate) use verge_broker_types::message::{properties_to_bytes, queue_bytes_of};
use verge_mesh_proto::RouteHead;
use verge_mesh_proto::crdt::sessions::SubscriptionEntry;
use verge_mesh_proto::wire::trailer::{self, Field};
use verge_model::{Class, ClientId, ClientKey, Extent, Hlc, MessageId, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Subscription, Will};
use verge_mqtt_proto::{OwnedPublishProperties, RetainHandling, TopicFilter, TopicName};
use verge_storage::record::{MessageRecord, SubscriberRecord, SubscriptionRecord, WillRecord};

use crate::router::ForwardTargets;

#[derive(Serialize, Deserialize)]
struct WillExtras {
    message_expiry_secs: Option<u32>,
    properties: OwnedPublishProperties,
}

/// The stored form of a Will. Behind its properties stands its name, if it has one: a version that
/// knows of none reads no further.
#[must_use]
pub(crate) fn will_to_record(will: &Will) -> WillRecord {
    let extras = WillExtras {
        message_expiry_secs: will.message_expiry_secs,
        properties: will.properties.clone(),
    };
    const WRITABLE: &str = "a Will holds nothing that postcard cannot encode";
    let mut extras = postcard::to_stdvec(&extras).expect(WRITABLE);
    if let Some(id) = will.id {
        extras.extend_from_slice(&id.to_bytes());
    }
    WillRecord {
        topic: will.topic.as_str().into(),
        payload: will.payload.clone(),
        qos: will.qos.bits(),
        retain: will.retain,
        delay_secs: will.delay_secs,
        properties: extras.into(),
    }
}

/// The Will of a record, and the bytes that follow its id.
pub(crate) fn will_and_origin_from_record(record: &WillRecord) -> Result<(Will, &[u8]), BadRecord> {
    const NAME: &str = "will";
    const NO_ID: &[u8; MessageId::BYTES] = &[0; MessageId::BYTES];
    let (extras, rest): (WillExtras, &[u8]) =
        postcard::take_from_bytes(&record.properties).map_err(|error| bad(NAME, error))?;
    let (id, origin) = rest.split_first_chunk().unwrap_or((NO_ID, &[]));
    let will = Will {
        id: (id != NO_ID).then(|| MessageId::from_bytes(*id)),
        topic: TopicName::parse(&record.topic).map_err(|error| bad(NAME, error))?,
        payload: record.payload.clone(),
        qos: qos(NAME, record.qos)?,
        retain: record.retain,
        delay_secs: record.delay_secs,
        message_expiry_secs: extras.message_expiry_secs,
        properties: extras.properties,
    };
    Ok((will, origin))
}

/// Set beside Retain Handling in what is stored and replicated of a subscription that was made on a
/// stream other than the control stream.
const ON_STREAM: u8 = 0x04;

fn handling_to_bits(subscription: &Subscription, on_stream: bool) -> u8 {
    subscription.retain_handling as u8 | if on_stream { ON_STREAM } else { 0 }
}

/// Retain Handling, and whether the subscription was made on a stream other than the control
/// stream.
fn handling_from_bits(bits: u8) -> Option<(RetainHandling, bool)> {
    Some((RetainHandling::from_bits(bits & !ON_STREAM)?, bits & ON_STREAM != 0))
}

/// The stored form of a client's subscription, which was made on the control stream or another one.
#[must_use]
pub(crate) fn subscription_to_record(
    client: &ClientKey,
    filter: &TopicFilter,
    subscription: &Subscription,
    on_stream: bool,
) -> SubscriptionRecord {
    let subscriber = SubscriberRecord {
        client_hash: client.shard_hash(),
        author: planned_as(client, filter, subscription),
    };
    SubscriptionRecord {
        qos: subscription.qos.bits(),
        no_local: subscription.no_local,
        retain_as_published: subscription.retain_as_published,
        retain_handling: handling_to_bits(subscription, on_stream),
        subscription_id: subscription.id_number(),
        subscriber: Some(subscriber),
    }
}

/// What must be known of a client to plan messages for a subscription of it: whom it leaves out, if
/// it asked for No Local, or who it is, for those of a group who are chosen by that.
#[must_use]
pub(crate) fn planned_as(
    client: &ClientKey,
    filter: &TopicFilter,
    subscription: &Subscription,
) -> Option<ClientId> {
    match filter.share() {
        _ if subscription.no_local => Some(client.author()),
        Some(_) => Some(Arc::clone(&client.client_id)),
        None => None,
    }
}

/// The subscription of a record, and whether it was made on a stream other than the control stream.
///
/// # Errors
/// A record that is not a subscription.
pub(crate) fn subscription_from_record(
    record: &SubscriptionRecord,
) -> Result<(Subscription, bool), BadRecord> {
    const NAME: &str = "subscription";
    let bits = record.retain_handling;
    let (retain_handling, on_stream) = handling_from_bits(bits)
        .ok_or_else(|| bad(NAME, format_args!("Retain Handling {bits}")))?;
    let subscription = Subscription {
        qos: qos(NAME, record.qos)?,
        no_local: record.no_local,
        retain_as_published: record.retain_as_published,
        retain_handling,
        id: record.subscription_id.and_then(NonZeroU32::new),
    };
    Ok((subscription, on_stream))
}

/// The replicated form of a subscription.
#[must_use]
pub(crate) fn subscription_to_entry(
    filter: &TopicFilter,
    subscription: &Subscription,
    on_stream: bool,
) -> SubscriptionEntry {
    SubscriptionEntry {
        filter: filter.as_str().to_owned(),
        qos: subscription.qos.bits(),
        no_local: subscription.no_local,
        retain_as_published: subscription.retain_as_published,
        retain_handling: handling_to_bits(subscription, on_stream),
        id: subscription.id_number(),
    }
}

/// The subscription of a replicated entry, and whether it was made on a stream other than the
/// control stream.
///
/// # Errors
/// An entry that is not a subscription.
pub(crate) fn subscription_from_entry(
    entry: &SubscriptionEntry,
) -> Result<(TopicFilter, Subscription, bool), BadRecord> {
    const NAME: &str = "subscription";
    let filter = TopicFilter::parse(&entry.filter).map_err(|error| bad(NAME, error))?;
    let bits = entry.retain_handling;
    let (retain_handling, on_stream) = handling_from_bits(bits)
        .ok_or_else(|| bad(NAME, format_args!("Retain Handling {bits}")))?;
    let subscription = Subscription {
        qos: qos(NAME, entry.qos)?,
        no_local: entry.no_local,
        retain_as_published: entry.retain_as_published,
        retain_handling,
        id: entry.id.and_then(NonZeroU32::new),
    };
    Ok((filter, subscription, on_stream))
}

/// A row of a forward log, and at once the payload of a forwarded message on a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardRecord {
    /// Which of the receiver's subscriptions the message is for.
    pub targets: ForwardTargets,
    pub message: MessageRecord,
    /// How far the message goes, and from where. Behind the encoding of the others, where an earlier
    /// Verge does not look.
    #[serde(skip)]
    pub extent: Extent,
    /// Whether it is on its way from one region to another: the receiver passes it on. Behind the
    /// others, too: an earlier Verge is never asked to.
    #[serde(skip)]
    pub crosses: bool,
    /// Up to which operation the sender had the receiver's routes when it planned the message: it knew
    /// of no session that came there later ([`Arrivals`](crate::arrivals::Arrivals)). Behind the others;
    /// an earlier Verge does not say it.
    #[serde(skip)]
    pub routes: Option<RouteHead>,
}

/// What tells who may have the message of an encoded [`ForwardRecord`].
pub(crate) struct Heading<'a> {
    pub(crate) topic: &'a str,
    pub(crate) stamp: Hlc,
    pub(crate) is_plain: bool,
    pub(crate) groups: Vec<&'a str>,
}

/// Fields of an encoded [`ForwardRecord`].
struct Parts<'a> {
    is_plain: bool,
    groups: Vec<&'a str>,
    stamp: Hlc,
    publisher: &'a [u8],
    topic: &'a [u8],
    trailer: &'a [u8],
}

/// Names the extent among what stands behind a forwarded message.
const EXTENT: u8 = 1;

/// Is there, and empty, if the message crosses regions.
const CROSSES: u8 = 2;

/// Names how far the receiver's routes were known.
const ROUTES: u8 = 3;

/// Names the [record](crate::warnings) of a V2X message.
const WARNING: u8 = 4;

// The fields of [`Onward`](crate::leaves::Onward).
pub(crate) const UPWARD: u8 = 5;
pub(crate) const SERVED_GROUP: u8 = 6;
pub(crate) const SERVED_SESSIONS: u8 = 7;
pub(crate) const ABROAD: u8 = 8;
pub(crate) const LOAN: u8 = 9;
pub(crate) const RECEIPT: u8 = 10;
pub(crate) const LOST: u8 = 11;

/// A [`RouteHead`] takes no more: two numbers of variable length.
const ROUTES_BYTES_MAX: usize = 16;

impl ForwardRecord {
    /// Version of the encoding.
    const VERSION: u8 = 1;

    /// A message of shared groups that was passed on: how often stands before what version 1 has.
    const VERSION_PASSED_ON: u8 = 2;

    /// The record's bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let room = 64 + self.message.topic.len() + self.message.payload.len();
        let mut out = Vec::with_capacity(room);
        match self.targets.hops {
            0 => out.push(Self::VERSION),
            hops => out.extend_from_slice(&[Self::VERSION_PASSED_ON, hops]),
        }
        let out = postcard::to_extend(self, out);
        let mut out = out.expect("a message holds nothing that postcard cannot encode");
        if !self.extent.is_plain() {
            let extent = postcard::to_stdvec(&self.extent);
            let extent = extent.expect("an extent holds nothing that postcard cannot encode");
            trailer::put(EXTENT, &extent, &mut out);
        }
        if self.crosses {
            trailer::put(CROSSES, &[], &mut out);
        }
        if let Some(head) = &self.routes {
            let mut room = [0; ROUTES_BYTES_MAX];
            let head = postcard::to_slice(head, &mut room);
            trailer::put(ROUTES, head.expect("there is room for two numbers"), &mut out);
        }
        out.into()
    }

    /// Reads a record.
    ///
    /// # Errors
    /// Another version, or damaged bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, BadRecord> {
        const NAME: &str = "forward";
        match bytes {
            [Self::VERSION, body @ ..] => Self::decode_body(body),
            [Self::VERSION_PASSED_ON, hops, body @ ..] => {
                let mut record = Self::decode_body(body)?;
                record.targets.hops = *hops;
                Ok(record)
            }
            [version, ..] => Err(bad(NAME, format_args!("version {version}"))),
            [] => Err(bad(NAME, "no bytes")),
        }
    }

    /// The publisher of a record's message, and whether it crosses regions, without copying any of it.
    pub(crate) fn peek(bytes: &[u8]) -> Option<(&[u8], bool)> {
        Self::peek_at(bytes, CROSSES).map(|(publisher, section)| (publisher, section.is_some()))
    }

    /// The record's bytes with the record of a V2X message. Repair brings one that is too large.
    pub(crate) fn encode_with_warning(&self, warning: &[u8]) -> Bytes {
        let mut out = Vec::from(self.encode());
        if warning.len() <= trailer::VALUE_BYTES_MAX {
            trailer::put(WARNING, warning, &mut out);
        }
        out.into()
    }

    /// What [`Self::encode_with_warning`] has added.
    pub(crate) fn warning_in(bytes: &[u8]) -> Option<&[u8]> {
        Self::peek_at(bytes, WARNING)?.1
    }

    /// The tagged fields that follow a record's message.
    pub(crate) fn trailer_of(bytes: &[u8]) -> &[u8] {
        Self::split(bytes).map_or(&[], |parts| parts.trailer)
    }

    fn peek_at(bytes: &[u8], wanted: u8) -> Option<(&[u8], Option<&[u8]>)> {
        let Parts { publisher, trailer: rest, .. } = Self::split(bytes)?;
        let found = trailer::fields(rest).find(|field| field.tag == wanted);
        Some((publisher, found.map(|field| field.value)))
    }

    /// A name for the publisher and topic of a record's message.
    pub(crate) fn flow_of(bytes: &[u8]) -> Option<u64> {
        let Parts { publisher, topic, .. } = Self::split(bytes)?;
        Some(BuildHasherDefault::<DefaultHasher>::new().hash_one((publisher, topic)))
    }

    pub(crate) fn heading(bytes: &[u8]) -> Option<Heading<'_>> {
        let Parts { is_plain, groups, stamp, topic, .. } = Self::split(bytes)?;
        Some(Heading { topic: str::from_utf8(topic).ok()?, stamp, is_plain, groups })
    }

    fn split(bytes: &[u8]) -> Option<Parts<'_>> {
        // The fields of `ForwardTargets`, and those of `MessageRecord` before and after the publisher.
        type Before<'a> = (bool, Vec<&'a str>, MessageId);
        type After<'a> = (Hlc, Option<UnixMillis>, &'a [u8], u8, bool, Class, &'a [u8], &'a [u8]);
        let ([Self::VERSION, body @ ..] | [Self::VERSION_PASSED_ON, _, body @ ..]) = bytes else {
            return None;
        };
        let (((is_plain, groups, _), publisher, (stamp, _, topic, ..)), trailer) =
            postcard::take_from_bytes::<(Before<'_>, &[u8], After<'_>)>(body).ok()?;
        Some(Parts { is_plain, groups, stamp, publisher, topic, trailer })
    }

    fn decode_body(body: &[u8]) -> Result<Self, BadRecord> {
        const NAME: &str = "forward";
        let (mut record, rest): (Self, _) =
            postcard::take_from_bytes(body).map_err(|error| bad(NAME, error))?;
        for Field { tag, value } in trailer::fields(rest) {
            match tag {
                EXTENT => {
                    let extent = postcard::from_bytes(value);
                    record.extent = extent.map_err(|error| bad(NAME, error))?;
                }
                CROSSES => record.crosses = true,
                ROUTES => {
                    let head = postcard::from_bytes(value);
                    record.routes = Some(head.map_err(|error| bad(NAME, error))?);
                }
                _ => {}
            }
        }
        Ok(record)
    }
}

/// The message of a record that came from another node, to be stored under `row`.
///
/// # Errors
/// A record that is not a message.
pub(crate) fn message_from_afar(
    record: MessageRecord,
    row: MessageId,
) -> Result<Arc<Message>, BadRecord> {
    let mut message = message_from_record(record)?;
    message.row = Some(Box::new(row));
    Ok(Arc::new(message))
}

#[cfg(test)]
mod tests {
    use verge_model::{Hlc, NodeKey, Reach};

    use super::*;

    #[test]
    fn what_stands_behind_a_forwarded_message_is_read_or_passed_over() {
        let message = MessageRecord {
            id: MessageId { node: NodeKey(1), incarnation: 2, seq: 3 },
            publisher: "v".into(),
            stamp: Hlc(4),
            expires_at: None,
            topic: "t".into(),
            qos: 1,
            retain: false,
            class: Class::Bulk,
            properties: Bytes::new(),
            payload: Bytes::from_static(b"p"),
        };
        let plain = ForwardRecord {
            targets: ForwardTargets::default(),
            message,
            extent: Extent::default(),
            crosses: false,
            routes: None,
        };
        let extent = Extent { reach: Reach::Region, position: Some("48.1,11.5".parse().unwrap()) };
        for hops in [0, 2] {
            let targets = ForwardTargets { hops, plain: true, groups: vec!["$share/g/t".into()] };
            let routes = Some(RouteHead { incarnation: u32::MAX, seq: (1 << 48) + hops as u64 });
            let told =
                ForwardRecord { extent, targets, crosses: hops > 0, routes, ..plain.clone() };
            let short = ForwardRecord { targets: told.targets.clone(), ..plain.clone() };
            let short = short.encode();
            let bytes = told.encode();
            assert!(bytes.starts_with(&short), "what was there before is as it was");
            assert_eq!(ForwardRecord::decode(&bytes), Ok(told.clone()));
            assert_eq!(ForwardRecord::peek(&bytes), Some((&b"v"[..], told.crosses)));
            // From a later Verge.
            let later = [&bytes[..], &[200, 0, 2, 7, 7]].concat();
            assert_eq!(ForwardRecord::decode(&later), Ok(told));
        }
        let mut broken = plain.encode().to_vec();
        trailer::put(EXTENT, &[9], &mut broken);
        assert!(ForwardRecord::decode(&broken).is_err());
    }
}
