//! What a source asks of its Kafka consumer.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};

use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext, Rebalance, StreamConsumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Headers as _};
use rdkafka::{ClientContext, Message as _, Offset, TopicPartitionList};
use verge_model::UnixMillis;
use verge_rules::{Map, Value};
use verge_runtime::clock::wall;

use super::CHECK_TIMEOUT;
use super::offsets::{Positions, Taken};

pub(super) type Consumer = StreamConsumer<Revocation>;

/// Notes that the group has taken partitions back. Their next owner starts at the committed offsets.
#[derive(Default)]
pub(super) struct Revocation(AtomicBool);

impl Revocation {
    pub(super) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

impl ClientContext for Revocation {}

impl ConsumerContext for Revocation {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if let Rebalance::Revoke(_) = rebalance {
            self.0.store(true, Ordering::Relaxed);
        }
    }
}

impl Taken {
    /// Its row has the fields that the bridge's templates can read.
    pub(super) fn of(record: &BorrowedMessage<'_>) -> Self {
        let headers = record.headers().into_iter().flat_map(|all| {
            // rdkafka panics at a name that is not UTF-8.
            (0..all.count())
                .filter_map(move |at| catch_unwind(AssertUnwindSafe(|| all.try_get(at))).ok()?)
        });
        let headers: Map = headers.map(|it| (it.key.to_owned().into(), it.value.into())).collect();
        let made_at = record.timestamp().to_millis().and_then(|it| u64::try_from(it).ok());
        let made_at = made_at.map_or_else(wall, UnixMillis);
        let row = Value::object([
            ("topic", record.topic().into()),
            ("key", record.key().into()),
            ("payload", record.payload().unwrap_or_default().into()),
            ("headers", headers.into()),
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
