//! Stored warnings. They are retained messages, which gives them a disk, replication and expiry.
//!
//! | part of the retained message | holds |
//! |---|---|
//! | topic | `$warnings/<namespace>/<originating station>/<sequence number>` |
//! | first user property, `verge-warning` | `valid` or `ended`, the reference time, and the DENM's topic |
//! | stamp | the reference time, unless that is in the future |
//! | extent | the area |
//! | expiry | the end of the validity |
//!
//! The namespace is the DENM's topic before its level `denm`, or else its first level. It keeps
//! tenants with different mountpoints from replacing each other's warnings.

use std::sync::Arc;

use verge_model::{Circle, Extent, Hlc, Reach, UnixMillis};
use verge_mqtt_proto::TopicName;
use verge_mqtt_proto::message::Message;
use verge_v2x::Warning;

use super::with_area;
use crate::places::property;
use crate::retained::{Retained, RetainedValue};
use crate::shared::NodeShared;

/// The start of the topics of stored warnings.
pub(super) const PREFIX: &str = "$warnings/";
const ALL: &str = "$warnings/#";
const HEAD: &str = "verge-warning";
const VALID: &str = "valid";
const ENDED: &str = "ended";

/// Most warnings that one search returns.
const FOUND_MAX: usize = 1_000;

/// Most pages of retained messages that one search reads: about 16,000 warnings.
const PAGES_MAX: usize = 8;

/// Longest topic of a DENM that is treated as a warning. It must fit into a user property.
const TOPIC_BYTES_MAX: usize = 1_024;

/// One version of a warning.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) key: TopicName,
    pub(super) area: Circle,
    pub(super) reference_time: u64,
    pub(super) valid_until: UnixMillis,
    pub(super) is_ended: bool,
}

/// A valid warning, as a search sees it.
pub(crate) struct Stored<'a> {
    /// The topic of the DENM.
    pub(crate) topic: &'a str,
    pub(crate) area: Circle,
    pub(crate) value: &'a RetainedValue,
}

/// The topic under which a warning is stored.
pub(super) fn key(topic: &str, warning: &Warning) -> Option<TopicName> {
    let first = topic.split('/').next().filter(|_| topic.len() <= TOPIC_BYTES_MAX)?;
    let is_denm = |(at, _): &(usize, &str)| topic[at + 1..].split('/').next() == Some("denm");
    let namespace = topic.match_indices('/').find(is_denm).map_or(first, |(at, _)| &topic[..at]);
    let Warning { originating_station_id, sequence_number, .. } = warning;
    TopicName::parse(&format!("{PREFIX}{namespace}/{originating_station_id}/{sequence_number}"))
        .ok()
}

impl Version {
    pub(super) fn load(retained: &Retained, key: &TopicName, now: UnixMillis) -> Option<Self> {
        let value = retained.get(key.as_str())?;
        let copy = value.message.as_deref().filter(|copy| !copy.is_expired(now))?;
        let (state, reference_time, _) = head_of(copy)?;
        Some(Self {
            key: key.clone(),
            area: area_of(&value)?,
            reference_time: reference_time.parse().ok()?,
            valid_until: copy.expires_at?,
            is_ended: state == ENDED,
        })
    }

    /// Orders the versions of one warning. At equal times the end wins.
    pub(super) fn order(&self) -> (u64, bool) {
        (self.reference_time, self.is_ended)
    }

    /// The stamp that decides between copies at other nodes. It follows [`Self::order`], so an old
    /// version does not come back through a node that has not seen the newer one.
    fn stamp(&self, retained: &Retained, now: UnixMillis) -> Hlc {
        let own =
            Hlc::from_wall(UnixMillis(self.reference_time).min(now)).0 + u64::from(self.is_ended);
        let replaced = retained.get(self.key.as_str()).map_or(0, |value| value.stamp.0 + 1);
        Hlc(own.max(replaced))
    }

    pub(super) fn copy_of(
        &self,
        message: &Message,
        shared: &NodeShared,
        now: UnixMillis,
    ) -> (Arc<Message>, Extent) {
        let mut properties = with_area(&message.properties, self.area);
        let state = if self.is_ended { ENDED } else { VALID };
        let head = format!("{state} {} {}", self.reference_time, message.topic);
        properties.user_properties.insert(0, (HEAD.into(), head.into()));
        let copy = Message {
            id: shared.next_message_id(),
            stamp: self.stamp(&shared.retained, now),
            expires_at: Some(self.valid_until),
            topic: self.key.clone(),
            retain: true,
            properties: properties.into(),
            ..message.clone()
        };
        // With a radius, repair does not spread it to the other nodes.
        let reach = Reach::Radius(self.area.metres());
        (Arc::new(copy), Extent { reach, position: Some(self.area.centre()) })
    }
}

/// The valid warnings for which `choose` gives something, as their DENMs were published.
pub(crate) fn search<T>(
    retained: &Retained,
    now: UnixMillis,
    choose: impl Fn(&Stored<'_>) -> Option<T>,
) -> Vec<(Arc<Message>, T)> {
    let found = std::cell::RefCell::new(Vec::new());
    let visit = |value: &RetainedValue| {
        let copy = value.message.as_deref().filter(|copy| !copy.is_expired(now))?;
        let (_, _, topic) = head_of(copy).filter(|(state, ..)| *state == VALID)?;
        let mut found = found.borrow_mut();
        let chosen = choose(&Stored { topic, area: area_of(value)?, value })
            .filter(|_| found.len() < FOUND_MAX)?;
        found.push((original(copy, topic)?, chosen));
        Some(())
    };
    let mut after: Option<String> = None;
    for _ in 0..PAGES_MAX {
        let none_wanted = |value: &RetainedValue| {
            visit(value);
            false
        };
        after = retained.page(ALL, after.as_deref(), now, FOUND_MAX, none_wanted).more;
        if after.is_none() {
            break;
        }
    }
    found.into_inner()
}

/// The DENM of a stored copy, unless the warning has ended.
pub(crate) fn valid_denm(copy: &Message) -> Option<Arc<Message>> {
    let (_, _, topic) = head_of(copy).filter(|(state, ..)| *state == VALID)?;
    original(copy, topic)
}

fn head_of(copy: &Message) -> Option<(&str, &str, &str)> {
    let (state, rest) = property(copy, HEAD)?.split_once(' ')?;
    rest.split_once(' ').map(|(reference_time, topic)| (state, reference_time, topic))
}

fn area_of(value: &RetainedValue) -> Option<Circle> {
    let Reach::Radius(metres) = value.extent.reach else { return None };
    Some(Circle::around(value.extent.position?, metres))
}

fn original(copy: &Message, topic: &str) -> Option<Arc<Message>> {
    let mut properties = (*copy.properties).clone();
    properties.user_properties.retain(|(name, _)| **name != *HEAD);
    let topic = TopicName::parse(topic).ok()?;
    Some(Arc::new(Message { topic, properties: properties.into(), row: None, ..copy.clone() }))
}
