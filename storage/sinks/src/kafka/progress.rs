//! Reads the progress topic: one partition, whose keys are logs and whose values are their last rows.
//!
//! A new producer commits a *marker* there, and the topic is read up to that. Its apparent end would not
//! do, because a broker that has just become the leader can show an earlier one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use verge_runtime::clock::instant;

use super::producer::{Producer, left};
use super::record::Record;
use crate::sink::{Failure, PROGRESS};

/// The key of markers. That of a log has a `/`.
const MARKER: &str = "marker";

/// How long the topic is trusted not to have been replaced.
const TRUSTED_FOR: Duration = Duration::from_millis(200);

/// How long the topic was when it was last asked.
#[derive(Default)]
pub(super) struct Extent {
    end: i64,
    asked_at: Option<Instant>,
}

impl Extent {
    /// False if the topic has been cut short or created again, so that what was read of it is void.
    /// A producer writes on in that case, without an error.
    pub(super) fn holds(&mut self, producer: &Producer, topic: &str, until: Instant) -> bool {
        if self.asked_at.is_some_and(|at| instant().duration_since(at) < TRUSTED_FOR) {
            return true;
        }
        // It has at least this producer's marker.
        let Some(end) = producer.end_of(topic, until).filter(|it| *it >= self.end.max(1)) else {
            return false;
        };
        *self = Self { end, asked_at: Some(instant()) };
        true
    }
}

/// What has been read. An attempt that runs out of time leaves its part to the next.
#[derive(Default)]
pub(super) struct Reader {
    logs: BTreeMap<Vec<u8>, u64>,
    next: Option<i64>,
}

/// The record that sets a key.
pub(super) fn record(topic: &Arc<str>, key: &str, number: u64) -> Record {
    let (key, value) = (Some(key.to_owned().into()), Some(number.to_string().into()));
    Record { topic: Arc::clone(topic), key, value, headers: None, time: None }
}

impl Reader {
    /// All that was committed before `producer` began.
    pub(super) fn read(
        &mut self,
        (mut client, topic): (ClientConfig, &Arc<str>),
        producer: &Producer,
        end: Instant,
    ) -> Result<BTreeMap<Vec<u8>, u64>, Failure> {
        client.set("group.id", PROGRESS).set("enable.auto.commit", "false");
        client.set("isolation.level", "read_committed").set("auto.offset.reset", "earliest");
        // By default a consumer whose queue is full fetches nothing for a second.
        client.set("fetch.queue.backoff.ms", "10").set("fetch.wait.max.ms", "20");
        let consumer: BaseConsumer = client.create()?;
        let metadata = consumer.fetch_metadata(Some(topic), left(end))?;
        if metadata.topics().iter().any(|it| it.partitions().len() != 1) {
            return Err(Failure::Unavailable(format!(
                "the topic {topic} must exist, compacted, with one partition"
            )));
        }
        let marker = rand::random();
        producer.transact(&[record(topic, MARKER, marker)], true, end)?;
        let mut partition = TopicPartitionList::new();
        partition.add_partition_offset(
            topic,
            0,
            self.next.map_or(Offset::Beginning, Offset::Offset),
        )?;
        consumer.assign(&partition)?;
        let mut cause = "it is long".to_owned();
        while instant() < end {
            // The consumer recovers from most errors, such as one broker being down.
            let polled = consumer.poll(left(end));
            let Some(Ok(message)) = polled.map(|it| it.map_err(|error| cause = error.to_string()))
            else {
                continue;
            };
            let number = message.payload().and_then(|it| str::from_utf8(it).ok()?.parse().ok());
            let key = message.key().unwrap_or_default();
            if key == MARKER.as_bytes() && number == Some(marker) {
                return Ok(std::mem::take(self).logs);
            }
            self.logs.insert(key.to_owned(), number.unwrap_or(0));
            self.next = Some(message.offset() + 1);
        }
        let offset = self.next.unwrap_or(0);
        Err(Failure::Unavailable(format!(
            "the topic {topic} is read only up to offset {offset}: {cause}"
        )))
    }
}
