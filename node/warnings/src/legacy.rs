//! Warnings as retained messages: `$warnings/` lists them so, and 0.1.0 has stored them so.
//!
//! | part | holds |
//! |---|---|
//! | topic | `$warnings/<the DENM's topic before a level denm, or its first level>/<station>/<sequence number>` |
//! | first user property, `verge-warning` | `valid` or `ended`, the reference time, and the DENM's topic |
//! | stamp | the reference time, unless that is in the future |
//! | extent, expiry | the area, and the end of the validity |

use verge_broker_types::message::{message_to_record, property};
use verge_model::{Circle, Extent, Hlc, Reach, UnixMillis};
use verge_mqtt_proto::TopicName;
use verge_mqtt_proto::message::Message;

use super::record::{Account, Authority, Key, Rank, Record, Version};
use crate::Host;

/// The start of their topics.
pub(crate) const PREFIX: &str = "$warnings/";

const HEAD: &str = "verge-warning";

/// The record of such a message.
pub fn import(copy: &Message, extent: Extent, host: &dyn Host) -> Option<Record> {
    let mut numbers = copy.topic.as_str().strip_prefix(PREFIX)?.rsplit('/');
    let (sequence, station) = (numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?);
    let mut head = property(copy, HEAD)?.splitn(3, ' ');
    let (is_end, time, topic) = (head.next()? == "ended", head.next()?.parse().ok()?, head.next()?);
    let Reach::Radius(metres) = extent.reach else { return None };
    let mut properties = (*copy.properties).clone();
    properties.user_properties.retain(|(name, _)| **name != *HEAD);
    let message = Message {
        topic: TopicName::parse(topic).ok()?,
        retain: false,
        properties: properties.into(),
        ..copy.clone()
    };
    // That release has left out the event zone.
    let zone = verge_v2x::decode(&copy.payload, time).ok().and_then(|it| it.extent());
    let version = Version {
        authority: Authority::Anyone,
        rank: Rank { time, is_end, renewed: 0 },
        accepted: copy.stamp.wall(),
        content: 0,
        area: Some(zone.unwrap_or(Circle::around(extent.position?, 0)).widened(metres)),
        reach: host.reach_of(topic),
        valid_until: copy.expires_at?,
        account: Account::of(&copy.publisher),
        intersections: Vec::new(),
        message: message_to_record(&message),
    };
    let namespace = host.v2x().namespace(topic, &copy.publisher);
    Some(Record::new(Key::of_action(namespace, station, sequence), version))
}

/// Such a message for a warning.
pub fn export(record: &Record, now: UnixMillis) -> Option<(Message, Extent)> {
    let Version { rank, area, message, .. } = &record.current;
    let (topic, area, is_ended) =
        (&*message.topic, area.or(record.covered)?, !record.is_in_force(now));
    let mut copy = record.message(&message.topic, now)?;
    let mut properties = (*copy.properties).clone();
    let head = format!("{} {} {topic}", if is_ended { "ended" } else { "valid" }, rank.time);
    properties.user_properties.insert(0, (HEAD.into(), head.into()));
    let is_denm = |(at, _): &(usize, &str)| topic[at + 1..].split('/').next() == Some("denm");
    let end = topic.match_indices('/').find(is_denm).map(|(at, _)| at).or(topic.find('/'));
    let (namespace, (station, sequence)) =
        (&topic[..end.unwrap_or(topic.len())], record.key.action());
    copy.topic = TopicName::parse(&format!("{PREFIX}{namespace}/{station}/{sequence}")).ok()?;
    copy.stamp = Hlc(
        Hlc::from_wall(UnixMillis(rank.time).min(message.stamp.wall())).0 + u64::from(is_ended)
    );
    (copy.expires_at, copy.retain, copy.properties) =
        (copy.expires_at.or(Some(record.until)), true, properties.into());
    Some((copy, Extent { reach: Reach::Radius(area.metres()), position: Some(area.centre()) }))
}
