//! What a source asks of its Kafka consumer.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use rdkafka::client::DefaultClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{
    BaseConsumer, CommitMode, Consumer as _, ConsumerContext, Rebalance, StreamConsumer,
};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Header, Headers as _};
use rdkafka::{ClientConfig, ClientContext, Message as _, Offset, TopicPartitionList};
use verge_model::UnixMillis;
use verge_rules::{Map, Value};
use verge_runtime::clock::wall;

use super::CHECK_TIMEOUT;
use super::offsets::{Positions, Taken};

pub(super) type Consumer = StreamConsumer<Changes>;

/// The headers that become properties of MQTT 5.0. All others become User Properties.
const PROPERTIES: [(&str, &str); 5] = [
    ("content-type", "Content-Type"),
    ("response-topic", "Response-Topic"),
    ("correlation-data", "Correlation-Data"),
    ("correlation-id", "Correlation-Data"),
    ("kafka-correlationid", "Correlation-Data"),
];

/// Notes what makes the consumer's position or its open records invalid.
#[derive(Default)]
pub(super) struct Changes {
    is_revoked: AtomicBool,
    remade: Mutex<BTreeSet<String>>,
}

impl Changes {
    /// Whether the group has taken partitions back. Their next owner starts at the committed offsets.
    pub(super) fn take_revoked(&self) -> bool {
        self.is_revoked.swap(false, Ordering::Relaxed)
    }

    /// The topics that were deleted and created again.
    pub(super) fn take_remade(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.remade.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ClientContext for Changes {
    /// librdkafka reads on at its old offset in a topic with a new id, and says so only in its debug log. That
    /// shares a queue with the records, so it is heard before the first of the new topic.
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        if let Some(topic) = remade_topic(message) {
            self.remade.lock().unwrap_or_else(PoisonError::into_inner).insert(topic.to_owned());
        } else if !matches!(level, RDKafkaLogLevel::Debug) {
            DefaultClientContext.log(level, facility, message);
        }
    }
}

impl ConsumerContext for Changes {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if let Rebalance::Revoke(_) = rebalance {
            self.is_revoked.store(true, Ordering::Relaxed);
        }
    }
}

pub(super) fn create(client: &ClientConfig) -> Result<Consumer, KafkaError> {
    let debug = client.get("debug").map_or("topic".to_owned(), |it| format!("{it},topic"));
    client
        .clone()
        .set("debug", debug)
        .set_log_level(RDKafkaLogLevel::Debug)
        .create_with_context(Changes::default())
}

fn remade_topic(message: &str) -> Option<&str> {
    /// The id before a topic has been seen.
    const NO_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";
    let (head, ids) = message.split_once(" changed id from ")?;
    head.rsplit_once("Topic ").map(|(_, topic)| topic).filter(|_| !ids.contains(NO_ID))
}

/// Commits the start of this consumer's partitions of some topics.
pub(super) fn commit_start(
    consumer: &Consumer,
    topics: &BTreeSet<String>,
) -> Result<(), KafkaError> {
    let mut start = TopicPartitionList::new();
    for it in consumer.assignment()?.elements().iter().filter(|it| topics.contains(it.topic())) {
        start.add_partition_offset(it.topic(), it.partition(), Offset::Offset(0))?;
    }
    if start.count() == 0 {
        return Ok(());
    }
    // Closing commits what is stored.
    consumer.store_offsets(&start)?;
    consumer.commit(&start, CommitMode::Sync)
}

/// A record's headers as the `pub_props` of a row.
fn properties(headers: &[Header<'_, &[u8]>]) -> Value {
    let (mut properties, mut pairs) = (Map::new(), Vec::new());
    for (name, value) in headers.iter().filter_map(|it| Some((it.key, it.value?))) {
        let plain = name.to_ascii_lowercase().replace('_', "-");
        match PROPERTIES.iter().find(|(header, _)| *header == plain) {
            Some((_, property)) => _ = properties.insert((*property).into(), value.into()),
            None => pairs.push(Value::object([("key", name.into()), ("value", value.into())])),
        }
    }
    properties.insert("User-Property-Pairs".into(), pairs.into_iter().collect());
    properties.into()
}

impl Taken {
    /// Its row has the fields that the bridge's templates can read.
    pub(super) fn of(record: &BorrowedMessage<'_>) -> Self {
        let headers = record.headers().into_iter().flat_map(|all| {
            // rdkafka panics at a name that is not UTF-8.
            (0..all.count())
                .filter_map(move |at| catch_unwind(AssertUnwindSafe(|| all.try_get(at))).ok()?)
        });
        let headers = Vec::from_iter(headers);
        let named: Map =
            headers.iter().map(|it| (it.key.to_owned().into(), it.value.into())).collect();
        let made_at = record.timestamp().to_millis().and_then(|it| u64::try_from(it).ok());
        let made_at = made_at.map_or_else(wall, UnixMillis);
        let row = Value::object([
            ("topic", record.topic().into()),
            ("key", record.key().into()),
            ("payload", record.payload().unwrap_or_default().into()),
            ("headers", named.into()),
            ("pub_props", properties(&headers)),
            ("partition", Value::Int(record.partition().into())),
            ("offset", Value::Int(record.offset().into())),
            ("timestamp", made_at.0.into()),
        ]);
        Self {
            place: ((record.topic().to_owned(), record.partition()), record.offset()),
            made_at,
            row,
        }
    }
}

pub(super) fn seek(consumer: &Consumer, to: Positions) -> Result<(), KafkaError> {
    // librdkafka answers without asking a broker.
    to.into_iter().try_for_each(|((topic, partition), at)| {
        consumer.seek(&topic, partition, Offset::Offset(at), CHECK_TIMEOUT)
    })
}

/// Seeks those of the partitions that the consumer still has.
pub(super) fn seek_assigned(consumer: &Consumer, mut to: Positions) -> Result<(), KafkaError> {
    let assigned = consumer.assignment()?;
    to.retain(|(topic, partition), _| assigned.find_partition(topic, *partition).is_some());
    seek(consumer, to)
}

/// Stores offsets for the next commit.
pub(super) fn store(consumer: &Consumer, settled: Positions) -> Result<(), KafkaError> {
    for ((topic, partition), next) in settled {
        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset(&topic, partition, Offset::Offset(next))?;
        // A partition that has gone to another process is read there again.
        let _ = consumer.store_offsets(&offsets);
    }
    Ok(())
}
