//! Kafka, exactly once for consumers with `isolation.level=read_committed`.
//!
//! One transaction holds the records and, in a compacted topic, the progress of their logs. A new
//! producer fences the earlier one with the same `transactional.id`, and then reads that topic.

mod producer;
mod progress;
mod record;
mod topics;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::KafkaError;
use rdkafka::metadata::Metadata;
use verge_config::dataflow::SinkSection;
use verge_connect::kafka::{client_config, reach};
use verge_rules::delivery::Faults;
use verge_runtime::clock::{instant, wall};

use self::producer::Producer;
use self::progress::Extent;
use self::record::Layout;
use self::topics::{BATCH_OVERHEAD, Topics};
use crate::sink::{Failure, PROGRESS, Progress, Row, Sink, each};

/// librdkafka's default of `batch.size`.
const BATCH_BYTES: usize = 1_000_000;

struct Kafka {
    client: ClientConfig,
    transactional_id: String,
    progress_topic: Arc<str>,
    timeout: Duration,
    layout: Layout,
    topics: Topics,
    /// The producer's `batch.size`.
    batch_bytes: usize,
    /// Locked by the thread that connects, which can outlive its attempt.
    reader: Arc<Mutex<progress::Reader>>,
    session: Option<Session>,
}

/// A producer that has fenced its predecessors, and the progress that they had committed.
struct Session {
    producer: Producer,
    progress: BTreeMap<Vec<u8>, u64>,
    extent: Extent,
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
    let client = client_config(&section.brokers, account, section.ca_file.as_deref(), &options)?;
    Ok(Box::new(Kafka {
        topics: Topics::new(client.clone(), section.timeout.0.0 / 8),
        batch_bytes: client.get("batch.size").and_then(|it| it.parse().ok()).unwrap_or(BATCH_BYTES),
        client,
        transactional_id,
        progress_topic: format!("{PROGRESS}_{}", section.name).into(),
        timeout: section.timeout.0.0,
        layout: Layout::of(section).map_err(|error| format!("topic: {error}"))?,
        reader: Arc::default(),
        session: None,
    }))
}

impl Session {
    fn last(&self, log: &str) -> u64 {
        self.progress.get(log.as_bytes()).copied().unwrap_or(0)
    }
}

impl Kafka {
    /// It is before the caller's, who would suspect the rows when a partition has no leader.
    fn deadline(&self) -> Instant {
        instant() + self.timeout.mul_f32(0.8)
    }

    async fn reach(&self) -> Result<Metadata, Failure> {
        let (client, timeout) = (self.client.clone(), self.timeout);
        blocking(move || reach(&client, timeout)).await?.map_err(Failure::Unavailable)
    }

    async fn take_session(&mut self, end: Instant) -> Result<Session, Failure> {
        if let Some(mut session) = self.session.take() {
            let topic = Arc::clone(&self.progress_topic);
            // Dropping a producer blocks too.
            let check =
                move || session.extent.holds(&session.producer, &topic, end).then_some(session);
            if let Some(session) = blocking(check).await? {
                return Ok(session);
            }
        }
        // The steps below would only time out, without naming the cause.
        if partitions(&self.reach().await?, &self.progress_topic).is_none() {
            self.create_progress_topic().await?;
        }
        let (client, id) = (self.client.clone(), self.transactional_id.clone());
        let batch_bytes = self.batch_bytes;
        let (topic, reader) = (Arc::clone(&self.progress_topic), Arc::clone(&self.reader));
        let connect = move || {
            let mut reader = reader.lock().unwrap_or_else(PoisonError::into_inner);
            let producer = Producer::open(client.clone(), &id, batch_bytes, end)?;
            let progress = reader.read((client, &topic), &producer, end)?;
            Ok(Session { progress, producer, extent: Extent::default() })
        };
        blocking(connect)
            .await?
            .map_err(|failure: Failure| Failure::Unavailable(failure.to_string()))
    }

    async fn create_progress_topic(&self) -> Result<(), Failure> {
        let admin: AdminClient<DefaultClientContext> = self.client.create()?;
        // A broker's default, -1, is one replica unless it was changed. It serves where three are refused.
        for replicas in [3, -1] {
            let topic = NewTopic::new(&self.progress_topic, 1, TopicReplication::Fixed(replicas))
                .set("cleanup.policy", "compact")
                // Kafka never compacts the active segment, and each new producer reads all of it.
                .set("segment.bytes", "4194304")
                .set("segment.ms", "3600000");
            // It may be the operator's to create. Reading it tells.
            let answer = admin.create_topics([&topic], &self.admin_options()).await;
            if !answer.is_ok_and(|topics| topics.iter().any(Result::is_err)) {
                break;
            }
        }
        blocking(move || drop(admin)).await
    }

    /// `None` if the account may not read it.
    async fn setting(&self, of: ResourceSpecifier<'_>, name: &str) -> Option<String> {
        let admin: AdminClient<DefaultClientContext> = self.client.create().ok()?;
        let described = admin.describe_configs([&of], &self.admin_options()).await;
        tokio::task::spawn_blocking(move || drop(admin));
        described.ok()?.pop()?.ok()?.get(name)?.value.clone()
    }

    fn admin_options(&self) -> AdminOptions {
        AdminOptions::new().request_timeout(Some(self.timeout / 4))
    }
}

#[async_trait]
impl Sink for Kafka {
    async fn check(&mut self) -> Result<(), Failure> {
        let (cluster, progress) = (self.reach().await?, &self.progress_topic);
        if let Some(topic) =
            self.layout.fixed_topic.as_ref().filter(|it| partitions(&cluster, it).is_none())
        {
            let broker =
                ResourceSpecifier::Broker(cluster.brokers().first().map_or(0, |it| it.id()));
            if self.setting(broker, "auto.create.topics.enable").await.is_none_or(|it| it != "true")
            {
                return Err(Failure::Unavailable(format!("Kafka shows no topic {topic:?}")));
            }
        }
        let Some(count) = partitions(&cluster, progress) else { return Ok(()) };
        let policy = self.setting(ResourceSpecifier::Topic(progress), "cleanup.policy").await;
        if count != 1 || policy.is_some_and(|it| it != "compact") {
            return Err(Failure::Unavailable(format!(
                "the topic {progress} must have cleanup.policy=compact and one partition"
            )));
        }
        Ok(())
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.write(rows, &[]).await
    }

    async fn progress(&mut self, log: &str) -> Result<Option<u64>, Failure> {
        let session = self.take_session(self.deadline()).await?;
        Ok(Some(self.session.insert(session).last(log)))
    }

    async fn write(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure> {
        let (end, now) = (self.deadline(), wall().0);
        let mut records = each(rows, |row| self.layout.record(row, now))?;
        let faults = self.topics.judge(&mut records, now).await;
        if !faults.is_empty() {
            return Err(Failure::At(Faults::all(faults)));
        }
        let batch_bytes =
            self.topics.batch_bytes_max().map(|it| it.saturating_sub(BATCH_OVERHEAD).max(1));
        if let Some(smaller) = batch_bytes.filter(|it| *it < self.batch_bytes) {
            self.batch_bytes = smaller;
            self.disconnect();
        }
        let mut session = self.take_session(end).await?;
        let (steps, topic) = (progress.to_vec(), Arc::clone(&self.progress_topic));
        let is_fixed = self.layout.fixed_topic.is_some();
        let write = move |session: &mut Session| {
            if steps.iter().any(|step| session.last(&step.log) != step.after) {
                return Err(Failure::overtaken());
            }
            match session.producer.require_topics(&records, end) {
                Err(failure) if is_fixed => return Err(Failure::Unavailable(failure.to_string())),
                outcome => outcome?,
            }
            // First, so that their partition joins the transaction in the same request as the others.
            records.splice(..0, steps.iter().map(|it| progress::record(&topic, &it.log, it.last)));
            session.producer.transact(&records, !steps.is_empty(), end)?;
            session.progress.extend(steps.into_iter().map(|it| (it.log.into(), it.last)));
            Ok(())
        };
        let (outcome, session) = blocking(move || (write(&mut session), session)).await?;
        self.session = Some(session);
        if outcome.is_err() {
            self.topics.doubt();
        }
        outcome
    }

    fn disconnect(&mut self) {
        // Dropping a producer waits for its threads.
        let session = self.session.take();
        tokio::task::spawn_blocking(move || drop(session));
    }
}

fn partitions(cluster: &Metadata, topic: &str) -> Option<usize> {
    cluster.topics().iter().find(|it| it.name() == topic).map(|it| it.partitions().len())
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(|it| Failure::Unavailable(it.to_string()))
}

impl From<KafkaError> for Failure {
    fn from(error: KafkaError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
