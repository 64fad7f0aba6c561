//! Kafka, exactly once for consumers with `isolation.level=read_committed`.
//!
//! One transaction holds the records and, in a compacted topic, the progress of their logs. A new
//! producer fences the earlier one with the same `transactional.id`, and then reads that topic.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{
    BaseRecord, DeliveryResult, Producer as _, ProducerContext, ThreadedProducer,
};
use rdkafka::{ClientConfig, ClientContext, Message as _, Offset, TopicPartitionList};
use verge_broker_core::spans::TRACEPARENT;
use verge_config::dataflow::SinkSection;
use verge_connect::kafka::{client_config, reach};
use verge_rules::template::Part;
use verge_rules::{Template, Value};

use crate::sink::{Failure, PROGRESS, Progress, Row, Sink, templates};

/// Longest name of a topic.
const TOPIC_BYTES_MAX: usize = 249;

struct Kafka {
    client: ClientConfig,
    transactional_id: String,
    progress_topic: String,
    timeout: Duration,
    topic: Template,
    key: Option<Template>,
    value: Template,
    headers: Vec<(String, Template)>,
    session: Option<Session>,
}

/// A producer that has fenced its predecessors, and the progress that they had committed.
struct Session {
    producer: Arc<ThreadedProducer<Deliveries>>,
    progress: BTreeMap<String, u64>,
}

struct Record {
    topic: String,
    key: Option<Bytes>,
    value: Bytes,
    headers: Option<OwnedHeaders>,
    /// In milliseconds since 1970; the time of sending if `None`.
    time: Option<i64>,
}

/// Keeps the first error among the deliveries of a transaction.
#[derive(Default)]
struct Deliveries(Mutex<Option<KafkaError>>);

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if let Err((error, _)) = result {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error.clone());
        }
    }
}

/// Prepares the sink of an entry of `[[sinks]]`, without connecting.
pub fn open(section: &SinkSection, password: Option<&str>) -> Result<Box<dyn Sink>, String> {
    let mut options = section.options.clone();
    let transactional_id =
        options.remove("transactional.id").unwrap_or(format!("verge-{}", section.name));
    if let Some((key, acks)) =
        options.iter().find(|(key, _)| ["acks", "request.required.acks"].contains(&key.as_str()))
        && !["all", "-1"].contains(&acks.as_str())
    {
        return Err(format!("options: {key}: transactions need all"));
    }
    let account = (section.username.as_deref(), password);
    Ok(Box::new(Kafka {
        client: client_config(&section.brokers, account, section.ca_file.as_deref(), &options)?,
        transactional_id,
        progress_topic: format!("{PROGRESS}_{}", section.name),
        timeout: section.timeout.0.0,
        topic: Template::parse(section.topic.as_deref().unwrap_or_default())?,
        key: section.key.as_deref().map(Template::parse).transpose()?,
        value: Template::parse(&section.value)?,
        headers: templates(&section.headers)?,
        session: None,
    }))
}

impl Kafka {
    async fn session(&mut self) -> Result<&mut Session, Failure> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.connect().await?,
        };
        Ok(self.session.insert(session))
    }

    async fn reach(&self) -> Result<(), Failure> {
        let (client, timeout) = (self.client.clone(), self.timeout);
        blocking(move || reach(&client, timeout).map(drop).map_err(Failure::Unavailable)).await
    }

    async fn connect(&self) -> Result<Session, Failure> {
        // The steps below would only time out, without naming the cause.
        self.reach().await?;
        let admin: AdminClient<DefaultClientContext> = self.client.create()?;
        let topic = NewTopic::new(&self.progress_topic, 1, TopicReplication::Fixed(-1))
            .set("cleanup.policy", "compact")
            // Kafka never compacts the active segment, and each new producer reads all of it.
            .set("segment.bytes", "4194304")
            .set("segment.ms", "3600000");
        // It may exist already, or be the operator's to create. Reading it tells.
        let _ = admin
            .create_topics([&topic], &AdminOptions::new().request_timeout(Some(self.timeout / 2)))
            .await;
        let (mut producing, client) = (self.client.clone(), self.client.clone());
        producing
            .set("transactional.id", &self.transactional_id)
            .set("queue.buffering.max.messages", "0");
        let (topic, timeout) = (self.progress_topic.clone(), self.timeout);
        blocking(move || {
            drop(admin);
            let producer: ThreadedProducer<_> =
                producing.create_with_context(Deliveries::default())?;
            producer.init_transactions(timeout)?;
            Ok(Session {
                producer: Arc::new(producer),
                progress: read_progress(client, &topic, timeout)?,
            })
        })
        .await
    }

    fn record(&self, row: &Row) -> Result<Record, String> {
        let topic = String::from_utf8_lossy(&self.topic.render(&row.value)?).into_owned();
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if !(1..=TOPIC_BYTES_MAX).contains(&topic.len())
            || !topic.bytes().all(is_legal)
            || topic.starts_with(PROGRESS)
        {
            return Err("the topic's name is not allowed".to_owned());
        }
        let mut headers = (!self.headers.is_empty()).then(OwnedHeaders::new);
        for (key, template) in &self.headers {
            let value = template.render(&row.value)?;
            headers = headers.map(|all| all.insert(Header { key, value: Some(&value[..]) }));
        }
        if let Some(trace) = row.trace.filter(|_| self.headers.iter().all(|it| it.0 != TRACEPARENT))
        {
            let header = Header { key: TRACEPARENT, value: Some(&trace.to_string()) };
            headers = Some(headers.unwrap_or_default().insert(header));
        }
        let key = self.key.as_ref().map(|key| key.value(&row.value)).transpose()?;
        let key =
            key.filter(|it| !matches!(it, Value::Undefined | Value::Null)).map(|it| it.text());
        let time = i64::try_from(row.nanos / 1_000_000).ok();
        Ok(Record { topic, key, value: self.value.value(&row.value)?.text(), headers, time })
    }
}

#[async_trait]
impl Sink for Kafka {
    async fn check(&mut self) -> Result<(), Failure> {
        self.reach().await?;
        let constant = self.topic.parts().iter().all(|part| matches!(part, Part::Text(_)));
        let row = Row::new((0, "".into()), 0, 0, Value::Undefined);
        if constant { self.record(&row).map(drop).map_err(Failure::Unavailable) } else { Ok(()) }
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.write(rows, &[]).await
    }

    async fn progress(&mut self, log: &str) -> Result<Option<u64>, Failure> {
        Ok(Some(self.session().await?.progress.get(log).copied().unwrap_or(0)))
    }

    async fn write(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure> {
        let records = rows.iter().map(|row| self.record(row)).collect::<Result<Vec<_>, _>>();
        let (mut records, timeout) = (records.map_err(Failure::Rejected)?, self.timeout);
        records.extend(progress.iter().map(|step| Record {
            topic: self.progress_topic.clone(),
            key: Some(step.log.clone().into()),
            value: step.last.to_string().into(),
            headers: None,
            time: None,
        }));
        let is_named_by_rows =
            !rows.is_empty() && self.topic.parts().iter().any(|it| matches!(it, Part::Field(_)));
        let session = self.session().await?;
        if progress
            .iter()
            .any(|step| session.progress.get(&step.log).copied().unwrap_or(0) != step.after)
        {
            return Err(Failure::overtaken());
        }
        let producer = Arc::clone(&session.producer);
        let commits = !progress.is_empty();
        blocking(move || transact(&producer, records, timeout, (is_named_by_rows, commits)))
            .await?;
        session.progress.extend(progress.iter().map(|step| (step.log.clone(), step.last)));
        Ok(())
    }

    fn disconnect(&mut self) {
        // Dropping a producer waits for its threads.
        let session = self.session.take();
        tokio::task::spawn_blocking(move || drop(session));
    }
}

/// Without `commits`, the transaction is aborted once the brokers have taken its records.
fn transact(
    producer: &ThreadedProducer<Deliveries>,
    records: Vec<Record>,
    timeout: Duration,
    (is_named_by_rows, commits): (bool, bool),
) -> Result<(), Failure> {
    let first_failure =
        || producer.context().0.lock().unwrap_or_else(PoisonError::into_inner).take();
    first_failure();
    producer.begin_transaction()?;
    let sent = records.into_iter().try_for_each(|Record { topic, key, value, headers, time }| {
        let mut record = BaseRecord::<[u8], [u8]>::to(&topic).payload(&value);
        (record.key, record.headers, record.timestamp) = (key.as_deref(), headers, time);
        producer.send(record).map_err(|(error, _)| error)
    });
    let end = |()| match commits {
        true => producer.commit_transaction(timeout),
        false => producer.flush(timeout).and_then(|()| {
            first_failure().map_or_else(|| producer.abort_transaction(timeout), Err)
        }),
    };
    let Err(error) = sent.and_then(end) else {
        return Ok(());
    };
    let error = first_failure().unwrap_or(error);
    let code = error.rdkafka_error_code();
    let is_rejected = matches!(
        code,
        Some(Code::MessageSizeTooLarge | Code::InvalidRecord | Code::MessageBatchTooLarge)
    ) || is_named_by_rows
        && matches!(
            code,
            Some(Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::InvalidTopic)
        );
    let is_refused = matches!(
        code,
        Some(Code::TopicAuthorizationFailed | Code::InvalidTimestamp | Code::PolicyViolation)
    );
    if !is_rejected && !is_refused {
        // The next producer ends the transaction.
        return Err(error.into());
    }
    producer.abort_transaction(timeout)?;
    Err(Failure::of_answer(is_rejected, error.to_string()))
}

/// Reads the committed records of the progress topic, which has one partition.
fn read_progress(
    mut client: ClientConfig,
    topic: &str,
    timeout: Duration,
) -> Result<BTreeMap<String, u64>, Failure> {
    client.set("group.id", PROGRESS).set("enable.auto.commit", "false");
    let consumer: BaseConsumer = client
        .set("isolation.level", "read_committed")
        .set("enable.partition.eof", "true")
        .create()?;
    if consumer
        .fetch_metadata(Some(topic), timeout)?
        .topics()
        .iter()
        .any(|it| it.partitions().len() != 1)
    {
        return Err(Failure::Unavailable(format!(
            "the topic {topic} must exist, compacted, with one partition"
        )));
    }
    let mut partition = TopicPartitionList::new();
    partition.add_partition_offset(topic, 0, Offset::Beginning)?;
    consumer.assign(&partition)?;
    let mut progress = BTreeMap::new();
    loop {
        let message = match consumer.poll(timeout) {
            Some(Err(KafkaError::PartitionEOF(_))) => return Ok(progress),
            Some(message) => message?,
            None => return Err(Failure::Unavailable(format!("the topic {topic} cannot be read"))),
        };
        let text =
            |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned();
        progress.insert(text(message.key()), text(message.payload()).parse().unwrap_or(0));
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(|it| Failure::Unavailable(it.to_string()))?
}

impl From<KafkaError> for Failure {
    fn from(error: KafkaError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
