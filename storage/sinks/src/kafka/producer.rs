//! A transactional producer. Every call blocks, until a deadline at most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer as _, ProducerContext};
use rdkafka::{ClientConfig, ClientContext};
use verge_rules::delivery::Faults;
use verge_runtime::clock::instant;

use super::record::Record;
use crate::sink::Failure;

/// How long brokers have to create a topic on its first use. librdkafka would hold its records, and so
/// the transaction, for 30 s.
const CREATION_TIME: Duration = Duration::from_secs(2);

/// Topics of which it is remembered whether they exist.
const TOPICS_MAX: usize = 65_536;

pub(super) struct Producer {
    inner: BaseProducer<Deliveries>,
    /// Whether each topic existed when it was last asked for.
    topics: BTreeMap<Arc<str>, bool>,
}

/// Keeps the first error among the deliveries of a transaction.
#[derive(Default)]
struct Deliveries(Mutex<Option<KafkaError>>);

impl Deliveries {
    fn first_error(&self) -> MutexGuard<'_, Option<KafkaError>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let Err((error, _)) = result else { return };
        // Those behind the record that has failed are purged, and can be reported before it.
        let mut first = self.first_error();
        first.take_if(|it| it.rdkafka_error_code() == Some(Code::PurgeQueue));
        first.get_or_insert_with(|| error.clone());
    }
}

impl Producer {
    /// Fences the earlier producer with this id, and ends its transaction.
    pub(super) fn open(
        mut client: ClientConfig,
        id: &str,
        batch_bytes: usize,
        end: Instant,
    ) -> Result<Self, Failure> {
        client.set("batch.size", batch_bytes.to_string());
        client.set("transactional.id", id).set("queue.buffering.max.messages", "0");
        client.set("delivery.report.only.error", "true");
        let inner: BaseProducer<_> = client.create_with_context(Deliveries::default())?;
        inner.init_transactions(left(end))?;
        Ok(Self { inner, topics: BTreeMap::new() })
    }

    /// Fails for records whose topic does not exist, or may not be seen.
    pub(super) fn require_topics(
        &mut self,
        records: &[Record],
        end: Instant,
    ) -> Result<(), Failure> {
        if self.topics.len() > TOPICS_MAX {
            self.topics.clear();
        }
        let all = records.chunk_by(|a, b| a.topic == b.topic).map(|same| &same[0].topic);
        let mut missing: BTreeSet<_> =
            all.filter(|it| self.topics.get(*it) != Some(&true)).collect();
        let created_by = (instant() + CREATION_TIME).min(end);
        while !missing.is_empty() {
            let is_last = instant() >= created_by;
            for topic in missing.clone() {
                if self.exists(topic, end)? {
                    missing.remove(topic);
                    self.topics.insert(Arc::clone(topic), true);
                }
            }
            if is_last || missing.iter().all(|it| self.topics.contains_key(*it)) {
                break;
            }
            self.inner.poll(CREATION_TIME / 10);
        }
        self.topics.extend(missing.iter().map(|it| (Arc::clone(it), false)));
        let faults = records.iter().enumerate().filter(|(_, it)| missing.contains(&it.topic));
        let faults: Vec<_> =
            faults.map(|(at, it)| (at, format!("Kafka shows no topic {:?}", it.topic))).collect();
        if faults.is_empty() { Ok(()) } else { Err(Failure::At(Faults::all(faults))) }
    }

    /// Without `commits`, the transaction is aborted once the brokers have taken its records.
    pub(super) fn transact(
        &self,
        records: &[Record],
        commits: bool,
        end: Instant,
    ) -> Result<(), Failure> {
        let mut ended = self.attempt(records, commits, end);
        // A batch that a broker has rejected leaves a gap in the sequence numbers. This abort begins a new epoch.
        if ended
            .as_ref()
            .is_err_and(|it| it.rdkafka_error_code() == Some(Code::OutOfOrderSequenceNumber))
        {
            self.inner.abort_transaction(left(end))?;
            ended = self.attempt(records, commits, end);
        }
        let Err(error) = ended else { return Ok(()) };
        let is_rejected = matches!(
            error.rdkafka_error_code(),
            Some(
                Code::MessageSizeTooLarge
                    | Code::InvalidRecord
                    | Code::InvalidDifferentRecord
                    | Code::MessageBatchTooLarge
            )
        );
        let is_refused = matches!(
            error.rdkafka_error_code(),
            Some(
                Code::TopicAuthorizationFailed
                    | Code::InvalidTimestamp
                    | Code::PolicyViolation
                    | Code::InvalidTopic
            )
        );
        if !is_rejected && !is_refused {
            // The next producer ends the transaction.
            return Err(error.into());
        }
        // A transaction without any partition cannot be aborted, and that ends the producer.
        self.inner.abort_transaction(left(end)).map_err(|_| Failure::Broken(error.to_string()))?;
        Err(Failure::of_answer(is_rejected, error.to_string()))
    }

    fn attempt(&self, records: &[Record], commits: bool, end: Instant) -> Result<(), KafkaError> {
        let first_error = || self.inner.context().first_error().take();
        first_error();
        self.inner.begin_transaction()?;
        let sent = records.iter().try_for_each(|Record { topic, key, value, headers, time }| {
            let mut record = BaseRecord::<[u8], [u8]>::to(topic);
            record.payload = value.as_deref();
            (record.key, record.headers, record.timestamp) =
                (key.as_deref(), headers.clone(), *time);
            self.inner.send(record).map_err(|(error, _)| error)
        });
        self.flush(end)?;
        let ended = sent.and(first_error().map_or(Ok(()), Err)).and_then(|()| match commits {
            true => self.inner.commit_transaction(left(end)),
            false => self.inner.abort_transaction(left(end)),
        });
        let Err(error) = ended else { return Ok(()) };
        // When the coordinator refuses a partition, records are purged, and only the transaction has the cause.
        Err(match error.rdkafka_error_code() {
            Some(Code::PurgeQueue | Code::State) => {
                self.inner.begin_transaction().err().unwrap_or(error)
            }
            Some(_) | None => error,
        })
    }

    /// The next offset of a topic's first partition, if a broker says so within half of the time.
    pub(super) fn end_of(&self, topic: &str, end: Instant) -> Option<i64> {
        self.inner.client().fetch_watermarks(topic, 0, left(end) / 2).ok().map(|(_, high)| high)
    }

    fn exists(&self, topic: &str, end: Instant) -> Result<bool, Failure> {
        let metadata = self.inner.client().fetch_metadata(Some(topic), left(end))?;
        match metadata.topics().first().and_then(|it| it.error()).map(Code::from) {
            Some(Code::UnknownTopicOrPartition | Code::InvalidTopic) => Ok(false),
            Some(Code::TopicAuthorizationFailed) => {
                Err(Failure::Refused(format!("topic authorization failed for {topic:?}")))
            }
            Some(_) | None => Ok(true),
        }
    }

    /// rdkafka's own flush waits in whole steps of 100 ms.
    fn flush(&self, end: Instant) -> Result<(), KafkaError> {
        loop {
            match self.inner.flush(Duration::from_millis(2)) {
                Err(KafkaError::Flush(Code::OperationTimedOut)) if instant() < end => {}
                flushed => return flushed,
            }
        }
    }
}

/// The time until `end`.
pub(super) fn left(end: Instant) -> Duration {
    end.saturating_duration_since(instant()).max(Duration::from_millis(1))
}
