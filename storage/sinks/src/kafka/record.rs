//! Turns rows into records.

use std::sync::Arc;

use bytes::Bytes;
use rdkafka::message::{Header, Headers as _, OwnedHeaders};
use verge_broker_types::spans::TRACEPARENT;
use verge_config::dataflow::{RecordTime, SinkSection};
use verge_rules::template::Part;
use verge_rules::{Template, Value};

use crate::sink::{Failure, PROGRESS, Row, templates};

/// Longest name of a topic.
const TOPIC_BYTES_MAX: usize = 249;

/// librdkafka's default of `message.max.bytes`.
const RECORD_BYTES_MAX: usize = 1_000_000;

/// A time before 2020, or more than ten minutes ahead, is from a wrong clock. Kafka would delete such a
/// record at once, or refuse it.
const PLAUSIBLE_MILLIS: (u64, u64) = (1_577_836_800_000, 600_000);

pub(super) struct Record {
    pub(super) topic: Arc<str>,
    pub(super) key: Option<Bytes>,
    /// `None` is a tombstone.
    pub(super) value: Option<Bytes>,
    pub(super) headers: Option<OwnedHeaders>,
    /// In milliseconds since 1970; the time of sending if `None`.
    pub(super) time: Option<i64>,
}

impl Record {
    /// Those of its key, value and headers.
    pub(super) fn bytes(&self) -> usize {
        let headers = self.headers.iter().flat_map(|all| all.iter());
        let headers = headers.map(|it| it.key.len() + it.value.map_or(0, <[u8]>::len));
        headers.chain(self.key.iter().chain(&self.value).map(Bytes::len)).sum()
    }
}

/// The templates of a sink.
pub(super) struct Layout {
    topic: Template,
    /// The topic, unless rows name it.
    pub(super) fixed_topic: Option<Arc<str>>,
    key: Option<Template>,
    value: Template,
    headers: Vec<(String, Template)>,
    bytes_max: usize,
    /// What precedes each value.
    framing: Vec<u8>,
    time: RecordTime,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error("{0}")]
    Template(String),
    #[error(transparent)]
    Row(#[from] Failure),
    #[error("the topic's name is not allowed, or the row lacks a field of it")]
    Topic,
    #[error("the record is larger than message.max.bytes")]
    TooLarge,
    #[error("the record is larger than the topic's max.message.bytes")]
    TooLargeForTopic,
    #[error("the record has no key, which a compacted topic needs")]
    NoKey,
    #[error("value: the row lacks the field that it names")]
    NoValue,
}

impl From<String> for RecordError {
    fn from(cause: String) -> Self {
        Self::Template(cause)
    }
}

impl Layout {
    pub(super) fn of(section: &SinkSection) -> Result<Self, RecordError> {
        let topic = Template::parse(section.topic.as_deref().unwrap_or_default())?;
        let is_fixed = topic.parts().iter().all(|part| matches!(part, Part::Text(_)));
        let bytes_max = section.options.get("message.max.bytes").and_then(|it| it.parse().ok());
        Ok(Self {
            fixed_topic: is_fixed.then(|| topic_of(&topic, &Value::Undefined)).transpose()?,
            topic,
            key: section.key.as_deref().map(Template::parse).transpose()?,
            value: Template::parse(&section.value)?,
            headers: templates(&section.headers)?,
            bytes_max: bytes_max.unwrap_or(RECORD_BYTES_MAX),
            framing: section
                .schema_id
                .map(|id| framing(id, &section.message_indexes))
                .unwrap_or_default(),
            time: section.record_time,
        })
    }

    pub(super) fn record(&self, row: &Row, now_millis: u64) -> Result<Record, RecordError> {
        let fields = row.value()?;
        let topic = self.fixed_topic.clone().map_or_else(|| topic_of(&self.topic, &fields), Ok)?;
        let mut headers = None::<OwnedHeaders>;
        for (key, template) in &self.headers {
            if !matches!(template.value(&fields)?, Value::Undefined | Value::Null) {
                let header = Header { key, value: Some(&template.render(&fields)?[..]) };
                headers = Some(headers.unwrap_or_default().insert(header));
            }
        }
        if let Some(trace) = row.trace.filter(|_| self.headers.iter().all(|it| it.0 != TRACEPARENT))
        {
            let header = Header { key: TRACEPARENT, value: Some(&trace.to_string()) };
            headers = Some(headers.unwrap_or_default().insert(header));
        }
        let key = self.key.as_ref().map(|key| key.value(&fields)).transpose()?;
        let key =
            key.filter(|it| !matches!(it, Value::Undefined | Value::Null)).map(|it| it.text());
        let value = match self.value.value(&fields)? {
            Value::Undefined => return Err(RecordError::NoValue),
            Value::Null => None,
            value @ (Value::Bool(_)
            | Value::Int(_)
            | Value::Float(_)
            | Value::Str(_)
            | Value::Array(_)
            | Value::Map(_)) => Some(self.framed(value.text())),
        };
        if key.iter().chain(&value).map(Bytes::len).sum::<usize>() > self.bytes_max {
            return Err(RecordError::TooLarge);
        }
        let plausible = PLAUSIBLE_MILLIS.0..now_millis + PLAUSIBLE_MILLIS.1;
        let time = Some(row.nanos / 1_000_000)
            .filter(|it| self.time == RecordTime::Rule && plausible.contains(it));
        Ok(Record { topic, key, value, headers, time: time.map(u64::cast_signed) })
    }

    fn framed(&self, value: Bytes) -> Bytes {
        if self.framing.is_empty() { value } else { [&self.framing[..], &value].concat().into() }
    }
}

/// The wire format of Confluent's Schema Registry: a zero, the id, and for Protobuf a list of zigzag varints.
fn framing(id: u32, message_indexes: &[u32]) -> Vec<u8> {
    let mut bytes = [&[0][..], &id.to_be_bytes()].concat();
    let numbers = match message_indexes {
        [] | [0] => message_indexes.to_vec(),
        _ => [&[message_indexes.len() as u32], message_indexes].concat(),
    };
    for mut zigzag in numbers.into_iter().map(|it| u64::from(it) * 2) {
        while zigzag >= 0x80 {
            bytes.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        bytes.push(zigzag as u8);
    }
    bytes
}

fn topic_of(template: &Template, row: &Value) -> Result<Arc<str>, RecordError> {
    let topic = template.render(row)?;
    let is_missing = |part: &Part| matches!(part, Part::Field(it) if matches!(it.get(row), Value::Undefined | Value::Null));
    let is_legal = !template.parts().iter().any(is_missing)
        && (1..=TOPIC_BYTES_MAX).contains(&topic.len())
        && topic.iter().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte))
        && !matches!(&topic[..], b"." | b"..")
        && !topic.starts_with(PROGRESS.as_bytes());
    is_legal.then(|| String::from_utf8_lossy(&topic).into()).ok_or(RecordError::Topic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_a_legal_topic_and_no_time_of_a_wrong_clock() {
        let layout =
            Layout::of(&SinkSection { topic: Some("${t}".into()), ..<_>::default() }).unwrap();
        let now = 1_800_000_000_000;
        let time = |topic: &str, millis: u64| {
            let row = Row::new(
                (0, "".into()),
                1,
                millis * 1_000_000,
                verge_rules::codec::to_msgpack(&Value::object([("t", topic.into())])).into(),
            );
            layout.record(&row, now).ok().map(|it| it.time)
        };
        assert_eq!(time("a.b", now - 5), Some(Some(1_799_999_999_995)));
        assert_eq!([time("a", 7), time("a", now + 3_600_000)], [Some(None); 2]);
        assert_eq!(["", "..", "a b", "verge_progress_x"].map(|it| time(it, now)), [None; 4]);
    }

    #[test]
    fn the_framing_is_that_of_schema_registry() {
        assert_eq!(framing(258, &[]), [0, 0, 0, 1, 2]);
        assert_eq!(framing(1, &[0])[5..], [0]);
        assert_eq!(framing(1, &[1, 64])[5..], [4, 2, 0x80, 1]);
    }
}
