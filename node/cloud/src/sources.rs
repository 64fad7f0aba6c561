//! Kafka sources: publishes records as MQTT messages, at least once.
//!
//! A source is an MQTT client of a node, through an entry of `[[bridges]]`, so the node's
//! permissions apply to it. It commits an offset only after the PUBACK of its message.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use rdkafka::consumer::{CommitMode, Consumer as _, StreamConsumer};
use rdkafka::message::{BorrowedMessage, Headers as _};
use rdkafka::{ClientConfig, Message as _};
use tokio::task::JoinSet;
use verge_config::Config;
use verge_config::dataflow::SourceSection;
use verge_connect::kafka::{client_config, reach};
use verge_rules::{Map, Value};
use verge_runtime::files::Secret;
use verge_service::admin::metrics::family;
use verge_service::bridge::Bridge;

/// Most records that are published before their acknowledgements are awaited.
const BATCH_MAX: usize = 256;

/// The pause before a source that has failed starts again, from its committed offsets.
const RESTART_AFTER: Duration = Duration::from_secs(2);

/// How long a check waits for Kafka.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

struct Source {
    section: SourceSection,
    client: ClientConfig,
    bridge: Bridge,
    /// Records that were published, records that were rejected, and failures.
    counts: [AtomicU64; 3],
}

/// The running sources. Dropping it ends them.
pub(crate) struct Sources {
    all: Vec<Arc<Source>>,
    _tasks: JoinSet<()>,
}

impl Sources {
    pub(crate) fn start(config: &Config) -> Result<Self, String> {
        let sections = config.sources.iter().enumerate();
        let all = sections
            .map(|(index, it)| Source::new(&format!("sources[{index}]"), it, config).map(Arc::new));
        let all: Vec<Arc<Source>> = all.collect::<Result<_, _>>()?;
        Ok(Self { _tasks: all.iter().map(|source| Arc::clone(source).run()).collect(), all })
    }

    pub(crate) fn metrics(&self) -> String {
        let samples = self.all.iter().flat_map(|source| {
            ["published", "rejected", "failed"].into_iter().zip(&source.counts).map(
                |(result, count)| {
                    (
                        vec![("source", source.section.name.as_str()), ("result", result)],
                        count.load(Ordering::Relaxed),
                    )
                },
            )
        });
        family("source_results_total", "Records of each Kafka source, and its failures", samples)
    }
}

/// Tries both connections of the source with this index. It joins no consumer group.
///
/// # Errors
/// One line with the cause.
pub async fn check(index: usize, config: &Config) -> Result<(), String> {
    let source = Source::new(&format!("sources[{index}]"), &config.sources[index], config)?;
    let mut session = source.bridge.session("check");
    source.bridge.connect(&mut session).await.map_err(|cause| format!("bridge: {cause}"))?;
    let topics = tokio::task::spawn_blocking(move || source.check_topics()).await;
    topics.map_err(|error| error.to_string())?
}

impl Source {
    fn new(key: &str, section: &SourceSection, config: &Config) -> Result<Self, String> {
        let secret =
            Secret::load(key, section.secret_file.as_deref(), section.secret_env.as_deref())?;
        let account = (section.username.as_deref(), secret.as_ref().map(Secret::expose));
        let mut options = section.options.clone();
        options.entry("group.id".to_owned()).or_insert(format!("verge-{}", section.name));
        options.entry("auto.offset.reset".to_owned()).or_insert("earliest".to_owned());
        for name in ["enable.auto.commit", "enable.auto.offset.store"] {
            options.insert(name.to_owned(), "false".to_owned());
        }
        let client = client_config(&section.brokers, account, section.ca_file.as_deref(), &options);
        let mut bridges = config.bridges.iter().enumerate();
        let (index, bridge) =
            bridges.find(|(_, it)| it.name == section.bridge).ok_or("no such bridge")?;
        Ok(Self {
            section: section.clone(),
            client: client.map_err(|cause| format!("{key}.{cause}"))?,
            bridge: Bridge::new(&format!("bridges[{index}]"), bridge, config.node.id.as_str())?,
            counts: <_>::default(),
        })
    }

    fn check_topics(&self) -> Result<(), String> {
        let all = reach(&self.client, CHECK_TIMEOUT)?;
        // A name that starts with ^ is a pattern.
        let mut names = self.section.topics.iter().filter(|name| !name.starts_with('^'));
        let missing = names.find(|name| !all.topics().iter().any(|topic| topic.name() == *name));
        missing.map_or(Ok(()), |name| Err(format!("Kafka shows no topic {name:?}")))
    }

    async fn run(self: Arc<Self>) {
        loop {
            let Err(error) = self.forward().await;
            tracing::error!(
                source = self.section.name,
                error,
                "a source has failed; it starts again"
            );
            self.counts[2].fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(RESTART_AFTER).await;
        }
    }

    async fn forward(&self) -> Result<Infallible, String> {
        let failed = |error: rdkafka::error::KafkaError| error.to_string();
        let mut session = self.bridge.session(&self.section.name);
        let mut connection = self.bridge.connect(&mut session).await?;
        let consumer: StreamConsumer = self.client.create().map_err(failed)?;
        let topics: Vec<&str> = self.section.topics.iter().map(String::as_str).collect();
        consumer.subscribe(&topics).map_err(failed)?;
        let mut stream = consumer.stream();
        loop {
            let first = tokio::select! {
                record = stream.next() => record,
                // It serves the keep alive meanwhile, and reports only the connection's end.
                _ = connection.next() => return Err("the node closed the connection".to_owned()),
            };
            let ready = std::iter::from_fn(|| stream.next().now_or_never().flatten());
            let records: Vec<_> = first
                .into_iter()
                .chain(ready)
                .take(BATCH_MAX)
                .collect::<Result<_, _>>()
                .map_err(failed)?;
            let rows: Vec<Value> = records.iter().map(row_of).collect();
            let rejections = self.bridge.publish(&mut connection, &rows).await?;
            for cause in &rejections {
                tracing::warn!(
                    source = self.section.name,
                    cause,
                    "a record was rejected and is skipped"
                );
            }
            self.counts[0].fetch_add((rows.len() - rejections.len()) as u64, Ordering::Relaxed);
            self.counts[1].fetch_add(rejections.len() as u64, Ordering::Relaxed);
            records
                .iter()
                .try_for_each(|record| consumer.store_offset_from_message(record))
                .map_err(failed)?;
            consumer.commit_consumer_state(CommitMode::Async).map_err(failed)?;
        }
    }
}

/// The fields that the bridge's templates can read.
fn row_of(record: &BorrowedMessage<'_>) -> Value {
    let headers = record.headers().into_iter().flat_map(|headers| headers.iter());
    let headers: Map = headers.map(|it| (it.key.to_owned().into(), it.value.into())).collect();
    Value::object([
        ("topic", record.topic().into()),
        ("key", record.key().into()),
        ("payload", record.payload().unwrap_or_default().into()),
        ("headers", headers.into()),
        ("partition", Value::Int(record.partition().into())),
        ("offset", Value::Int(record.offset().into())),
    ])
}
