//! Turns rows into messages for the other broker, and its messages into those of this node.

use std::time::Duration;

use bytes::Bytes;
use verge_access::readable::filters::covers;
use verge_broker_types::filter::Prefixed;
use verge_config::dataflow::{BridgeSection, Remap};
use verge_model::UnixMillis;
use verge_mqtt_proto::{OwnedPublishProperties, QoS, TopicName, matches};
use verge_rules::action::{Publication, Publisher};
use verge_rules::template::Part;
use verge_rules::{Template, Value};

use super::protocol::Message;

/// First levels that mean something at a node, and that no bridge publishes to.
const RESERVED: [&str; 12] = [
    "$SYS",
    "$events",
    "$bridges",
    "$delayed",
    "$share",
    "$queue",
    "$exclusive",
    "$local",
    "$region",
    "$geo",
    "$near",
    "$warnings",
];

/// An earlier time, 2020-01-01, is from a clock that was not set, and gives no age.
const CLOCK_SET: UnixMillis = UnixMillis(1_577_836_800_000);

/// Why a row or a message does not cross a bridge.
#[derive(Debug, thiserror::Error)]
pub enum MappingError {
    /// A template gives no valid value.
    #[error("{0}")]
    Template(String),
    /// The topic would hold `undefined` or `null`.
    #[error("topic: the row lacks a field that it names")]
    MissingField,
    /// The bridge has not subscribed to it.
    #[error("no filter of the bridge matches its topic")]
    NoFilter,
    /// The first level of its local topic means something at a node.
    #[error("local_topic: {0} is reserved")]
    Reserved(String),
}

pub(super) struct Mapping {
    pub(super) outgoing: Publisher,
    topic: Template,
    incoming: Publisher,
    pub(super) filters: Vec<String>,
    remote_prefix: String,
    remap: Vec<Remap>,
}

/// The message of a row.
pub(super) struct Outgoing {
    pub(super) message: Message,
    pub(super) made_at: UnixMillis,
}

/// A broker may send a message once for each filter that matches it.
fn without_covered(filters: &[String]) -> Vec<String> {
    // A leading wildcard matches no `$` topic, and no prefix of a subscription.
    let includes = |outer: &String, inner: &String| {
        covers(outer, inner) && outer.starts_with('$') == inner.starts_with('$')
    };
    let mut kept = Vec::<String>::new();
    for filter in filters {
        if !kept.iter().any(|outer| includes(outer, filter)) {
            kept.retain(|inner| !includes(filter, inner));
            kept.push(filter.clone());
        }
    }
    kept
}

impl Mapping {
    pub(super) fn new(section: &BridgeSection) -> Result<Self, String> {
        Ok(Self {
            outgoing: Publisher::compile_for_bridge(&section.outgoing())?,
            topic: Template::parse(&section.topic)?,
            incoming: Publisher::compile_for_bridge(&section.incoming())?,
            filters: without_covered(&section.subscribe),
            remote_prefix: section.remote_prefix.clone(),
            remap: section.remap.clone(),
        })
    }

    /// The message for a row. Its properties are those of the row's `pub_props`.
    pub(super) fn outward(
        &self,
        row: &Value,
        made_at: UnixMillis,
    ) -> Result<Outgoing, MappingError> {
        let is_missing = |part: &Part| matches!(part, Part::Field(path) if matches!(path.get(row), Value::Undefined | Value::Null));
        if self.topic.parts().iter().any(is_missing) {
            return Err(MappingError::MissingField);
        }
        let Publication { topic, payload, retain, expiry_secs, .. } =
            self.outgoing.publication(row).map_err(MappingError::Template)?;
        let given = row.field(b"pub_props");
        let number = |name: &str| {
            let Value::Int(number) = given.field(name.as_bytes()) else { return None };
            u32::try_from(number).ok()
        };
        let mut properties = properties(&given);
        // The template may have changed the payload.
        properties.payload_format_indicator = number("Payload-Format-Indicator")
            .map(|format| format == 1 && str::from_utf8(&payload).is_ok());
        let expiry_secs = expiry_secs.or(number("Message-Expiry-Interval"));
        let topic = topic.as_str().to_owned();
        Ok(Outgoing {
            message: Message { topic, payload, retain, expiry_secs, properties },
            made_at,
        })
    }

    pub(super) fn selects(&self, topic: &str) -> bool {
        self.filters.iter().any(|filter| matches(Prefixed::of(filter).filter, topic))
    }

    /// The local topic of one message for each filter.
    pub(super) fn examples(&self) -> Vec<TopicName> {
        let example = |filter: &String| {
            let topic = Prefixed::of(filter).filter.replace('#', "+/+").replace('+', "any");
            let (local, _) =
                self.inward((Message { topic, ..<_>::default() }, QoS::AtLeastOnce)).ok()?;
            Some(local.topic)
        };
        self.filters.iter().filter_map(example).collect()
    }

    /// What a message from the other broker is published as, and its other properties.
    pub(super) fn inward(
        &self,
        (message, qos): (Message, QoS),
    ) -> Result<(Publication, OwnedPublishProperties), MappingError> {
        let Message { topic, payload, retain, expiry_secs, mut properties } = message;
        if !self.selects(&topic) {
            return Err(MappingError::NoFilter);
        }
        let (remote, local) = match self.remap.iter().find(|it| matches(&it.filter, &topic)) {
            Some(Remap { remote, local, .. }) => (remote.as_str(), local.as_str()),
            None => (self.remote_prefix.as_str(), ""),
        };
        let row = Value::object([
            ("topic", [local, topic.strip_prefix(remote).unwrap_or(&topic)].concat().into()),
            ("payload", payload.into()),
            ("qos", qos.bits().into()),
            ("retain", retain.into()),
        ]);
        let publication = self.incoming.publication(&row).map_err(MappingError::Template)?;
        let first = publication.topic.as_str().split('/').next().unwrap_or_default();
        if RESERVED.contains(&first) {
            return Err(MappingError::Reserved(first.to_owned()));
        }
        let pairs = std::mem::take(&mut properties.user_properties).into_iter();
        let user_properties = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        Ok((Publication { expiry_secs, user_properties, ..publication }, properties))
    }
}

impl Outgoing {
    /// The message with what is left of its expiry interval; `None` once that has passed.
    pub(super) fn at(&self, now: UnixMillis) -> Option<Message> {
        let Some(secs) = self.message.expiry_secs.filter(|_| self.made_at >= CLOCK_SET) else {
            return Some(self.message.clone());
        };
        let age = Duration::from_millis(now.0.saturating_sub(self.made_at.0));
        let left = u64::from(secs).checked_sub(age.as_secs()).filter(|left| *left > 0)?;
        Some(Message { expiry_secs: u32::try_from(left).ok(), ..self.message.clone() })
    }
}

/// Those of `pub_props` that MQTT can carry.
fn properties(given: &Value) -> OwnedPublishProperties {
    let bytes = |value: Value| {
        let Value::Str(bytes) = value else { return None };
        (bytes.len() <= u16::MAX.into()).then_some(bytes)
    };
    let text = |value: Value| {
        let text = String::from_utf8(Vec::from(bytes(value)?)).ok();
        text.filter(|it| !it.contains('\0')).map(String::into_boxed_str)
    };
    let pair = |name: Value, value: Value| Some((text(name)?, text(value.text().into())?));
    let user_properties = match (given.field(b"User-Property-Pairs"), given.field(b"User-Property"))
    {
        (Value::Array(pairs), _) => {
            pairs.iter().filter_map(|it| pair(it.field(b"key"), it.field(b"value"))).collect()
        }
        (_, Value::Map(map)) => map
            .iter()
            .filter_map(|(name, it)| pair(Bytes::clone(name).into(), it.clone()))
            .collect(),
        (_, _) => Vec::new(),
    };
    OwnedPublishProperties {
        payload_format_indicator: None,
        content_type: text(given.field(b"Content-Type")),
        response_topic: text(given.field(b"Response-Topic"))
            .filter(|it| TopicName::parse(it).is_ok()),
        correlation_data: bytes(given.field(b"Correlation-Data")),
        user_properties,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(section: &BridgeSection, topic: &str) -> Option<String> {
        let message = Message { topic: topic.into(), ..<_>::default() };
        let made = Mapping::new(section).unwrap().inward((message, QoS::AtLeastOnce));
        made.ok().map(|(it, _)| it.topic.as_str().to_owned())
    }

    #[test]
    fn a_filter_within_another_is_left_out() {
        let filters = ["a/+", "#", "b", "$aws/x", "$share/g/a"].map(String::from);
        assert_eq!(without_covered(&filters), ["#", "$aws/x", "$share/g/a"]);
    }

    #[test]
    fn only_topics_of_the_filters_come_in_and_none_is_reserved() {
        let subscribe = ["$share/g/road/#", "$aws/#", "$SYS/#"].map(String::from).into();
        let section = BridgeSection { subscribe, ..<_>::default() };
        let came = ["road/a", "$aws/a", "$SYS/a", "cmd/a"].map(|it| local(&section, it).is_some());
        assert_eq!(came, [true, true, false, false]);
        let section = BridgeSection { local_topic: "b/${topic}".into(), ..section };
        assert_eq!(local(&section, "$SYS/a").unwrap(), "b/$SYS/a");
    }

    #[test]
    fn a_message_ages_in_the_outbox_and_needs_its_topic() {
        let mapping = Mapping::new(&BridgeSection::default()).unwrap();
        let given = Value::object([("Message-Expiry-Interval", Value::Int(10))]);
        let row = Value::object([("topic", "t".into()), ("pub_props", given)]);
        let left = |made: UnixMillis, age| {
            let message = mapping.outward(&row, made).unwrap().at(UnixMillis(CLOCK_SET.0 + age));
            message.map(|it| it.expiry_secs.unwrap())
        };
        assert_eq!([0, 9_999, 10_000].map(|age| left(CLOCK_SET, age)), [Some(10), Some(1), None]);
        assert_eq!(left(UnixMillis(5), 0), Some(10));
        assert!(mapping.outward(&Value::object([]), CLOCK_SET).is_err());
    }
}
