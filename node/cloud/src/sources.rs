//! Kafka sources: publishes records as MQTT messages, at least once.
//!
//! A source is an MQTT client of a node, through an entry of `[[bridges]]`, so the node's
//! permissions apply to it. It commits an offset only after the PUBACK of its message, or
//! once the record is a dead letter. Processes share a source by its consumer group.

mod assignment;
mod consumer;
mod offsets;
mod saved_offsets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use rdkafka::consumer::Consumer as _;
use rdkafka::error::KafkaError;
use rdkafka::{ClientConfig, Message as _};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use verge_config::Config;
use verge_config::dataflow::SourceSection;
use verge_connect::kafka::{client_config, reach};
use verge_connect::web::blocking;
use verge_lake::delta::DeltaSink;
use verge_model::NodeId;
use verge_rules::delivery::{Reading, pause_after};
use verge_runtime::clock::instant;
use verge_runtime::files::Secret;
use verge_runtime::stall::Stall;
use verge_runtime::supervise::supervise;
use verge_service::admin::metrics::family;
use verge_service::bridge::{Bridge, Exchange, Report};

use self::assignment::Assignment;
use self::consumer::{Consumer, commit_start, seek, seek_assigned, store};
use self::offsets::{Offsets, Positions, Taken};
use self::saved_offsets::SavedOffsets;
use crate::admin::SourceViews;
use crate::dead_letters::{self, Letter};
use crate::replay::{REPLAY_TIME, Replayers, Request};

/// Most records that are taken from the consumer at once.
const BATCH_MAX: usize = 256;

/// Most records that are read beyond a dead letter that is not stored yet.
const UNSTORED_MAX: u64 = 4_096;

/// How long a dead letter waits for others, since each commit to the lake is costly.
const LETTERS_LINGER: Duration = Duration::from_millis(250);

/// How long a check waits for Kafka.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a running source checks its topics.
const WATCH_EVERY: Duration = Duration::from_secs(10);

/// The labels of [`Count`].
const RESULTS: [&str; 5] = ["published", "rejected", "failed", "expired", "skipped"];

#[derive(Clone, Copy)]
enum Count {
    Published,
    Rejected,
    Failed,
    Expired,
    Skipped,
}

/// The places in [`Source::is_failing`].
#[derive(Clone, Copy)]
enum Side {
    Delivery,
    Kafka,
}

struct Source {
    section: SourceSection,
    node: NodeId,
    client: ClientConfig,
    bridge: Arc<Bridge>,
    /// Whether a record without a value clears a retained message.
    is_retained: bool,
    counts: [AtomicU64; RESULTS.len()],
    /// Whether the last attempt has failed at the node or the lake, and at Kafka.
    is_failing: [AtomicBool; 2],
    /// The offsets that the copy in the lake lacks.
    unsaved: parking_lot::Mutex<Positions>,
    stall: Stall,
}

/// The state of the sources, and the tasks that replay their dead letters.
pub(crate) struct Sources {
    all: Vec<Arc<Source>>,
    _tasks: JoinSet<()>,
}

impl Sources {
    pub(crate) fn start(
        config: &Config,
        lake: &DeltaSink,
        (replayers, stop): (&mut Replayers, &watch::Receiver<bool>),
        consumers: &mut JoinSet<()>,
    ) -> Result<Self, String> {
        let (mut all, mut tasks) = (Vec::new(), JoinSet::new());
        for (index, section) in config.sources.iter().enumerate() {
            let source = Arc::new(Source::new(&format!("sources[{index}]"), section, config)?);
            let (running, failing, lake) = (Arc::clone(&source), Arc::clone(&source), lake.clone());
            let saved = SavedOffsets::new(lake.tables().lake(), &source.client);
            let (saved, stop) = (saved.map_err(|error| error.to_string())?, stop.clone());
            tasks.spawn(Arc::clone(&source).keep_saving(saved.clone()));
            let start = move || Arc::clone(&running).run(lake.clone(), saved.clone(), stop.clone());
            consumers
                .spawn(supervise(start, move |cause| failing.note_failure(Side::Kafka, &cause)));
            tasks.spawn(Arc::clone(&source).watch_topics());
            tasks.spawn(Arc::clone(&source).replay(replayers.add(source.destination())));
            all.push(source);
        }
        Ok(Self { all, _tasks: tasks })
    }
}

impl SourceViews for Sources {
    fn metrics(&self) -> String {
        let sources = self.all.iter().map(|it| (("source", it.section.name.as_str()), it));
        let up = sources.clone().map(|(name, it)| (vec![name], (!it.fails()).into()));
        let stalled =
            sources.clone().map(|(name, it)| (vec![name], it.stall.time(instant()).as_secs()));
        let results = sources.flat_map(|(name, it)| {
            let counts = RESULTS.into_iter().zip(&it.counts);
            counts.map(move |(result, count)| {
                (vec![name, ("result", result)], count.load(Ordering::Relaxed))
            })
        });
        family("source_results_total", "Records of each Kafka source, and its failures", results)
            + &family("source_up", "Whether the source's last attempt succeeded", up)
            + &family(
                "source_stalled_seconds",
                "Time for which the oldest record has waited",
                stalled,
            )
    }

    fn warnings(&self) -> Vec<String> {
        let of = |it: &Arc<Source>| {
            it.stall.warning(&format!("source {}", it.section.name), it.fails(), instant())
        };
        self.all.iter().filter_map(of).collect()
    }
}

/// What a source cannot use.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("{0}")]
    Setup(String),
    #[error("bridge: {0}")]
    Bridge(#[from] verge_service::bridge::CheckError),
    #[error("{0}")]
    Kafka(String),
}

/// Tries Kafka and each address of the bridge, for the source with this index. It joins no consumer group.
pub async fn check(index: usize, config: &Config) -> Result<(), CheckError> {
    let source = Source::new(&format!("sources[{index}]"), &config.sources[index], config)
        .map_err(CheckError::Setup)?;
    source.bridge.check("check").await?;
    blocking(move || source.check_topics()).await.map_err(CheckError::Kafka)
}

impl Source {
    fn new(key: &str, section: &SourceSection, config: &Config) -> Result<Self, String> {
        let secret =
            Secret::load(key, section.secret_file.as_deref(), section.secret_env.as_deref())?;
        let account = (section.username.as_deref(), secret.as_ref().map(Secret::expose));
        let mut options = section.options.clone();
        options.entry("group.id".to_owned()).or_insert(format!("verge-{}", section.name));
        options.entry("auto.offset.reset".to_owned()).or_insert("earliest".to_owned());
        // Another process takes over this one's partitions after that time.
        if options.get("group.protocol").is_none_or(|it| it == "classic") {
            options.entry("session.timeout.ms".to_owned()).or_insert("10000".to_owned());
        }
        // This finds added partitions.
        let refresh = WATCH_EVERY.as_millis().to_string();
        options.entry("topic.metadata.refresh.interval.ms".to_owned()).or_insert(refresh);
        // librdkafka commits the offsets that the source has stored, also before it gives up a partition.
        options.entry("auto.commit.interval.ms".to_owned()).or_insert("100".to_owned());
        options.insert("enable.auto.commit".to_owned(), "true".to_owned());
        options.insert("enable.auto.offset.store".to_owned(), "false".to_owned());
        let client = client_config(&section.brokers, account, section.ca_file.as_deref(), &options);
        let mut bridges = config.bridges.iter().enumerate();
        let (index, bridge) =
            bridges.find(|(_, it)| it.name == section.bridge).ok_or("no such bridge")?;
        Ok(Self {
            section: section.clone(),
            client: client.map_err(|cause| format!("{key}.{cause}"))?,
            node: config.node.id.clone(),
            bridge: Bridge::new(&format!("bridges[{index}]"), bridge, config.node.id.as_str())?
                .into(),
            is_retained: bridge.retain == "true",
            counts: <_>::default(),
            is_failing: <_>::default(),
            unsaved: <_>::default(),
            stall: Stall::default(),
        })
    }

    fn check_topics(&self) -> Result<(), String> {
        let all = reach(&self.client, CHECK_TIMEOUT)?;
        // A name that starts with ^ is a pattern.
        let mut names = self.section.topics.iter().filter(|name| !name.starts_with('^'));
        let missing = names.find(|name| !all.topics().iter().any(|topic| topic.name() == *name));
        missing.map_or(Ok(()), |name| Err(format!("Kafka shows no topic {name:?}")))
    }

    /// A consumer is silent both without records and without an answer, so this asks Kafka itself.
    async fn watch_topics(self: Arc<Self>) {
        loop {
            let (this, failed) = (Arc::clone(&self), &self.counts[Count::Failed as usize]);
            let before = failed.load(Ordering::Relaxed);
            sleep(WATCH_EVERY).await;
            match blocking(move || this.check_topics()).await {
                Ok(()) if failed.load(Ordering::Relaxed) > before => {}
                Ok(()) => self.is_failing[Side::Kafka as usize].store(false, Ordering::Relaxed),
                Err(cause) => self.note_failure(Side::Kafka, &cause),
            }
        }
    }

    async fn keep_saving(self: Arc<Self>, saved: SavedOffsets) {
        loop {
            sleep(WATCH_EVERY).await;
            self.save(&saved).await;
        }
    }

    async fn save(&self, saved: &SavedOffsets) {
        let settled = std::mem::take(&mut *self.unsaved.lock());
        if !settled.is_empty()
            && let Err(error) = saved.save(settled.clone()).await
        {
            tracing::warn!(source = self.section.name, %error, "offsets were not copied to the lake");
            let mut unsaved = self.unsaved.lock();
            *unsaved = settled.into_iter().chain(std::mem::take(&mut *unsaved)).collect();
        }
    }

    /// Ends at `stop`, and leaves its group, or with an error that the consumer does not recover from.
    async fn run(
        self: Arc<Self>,
        lake: DeltaSink,
        saved: SavedOffsets,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), String> {
        tokio::select! {
            restored = saved.restore() => restored.map_err(|error| error.to_string())?,
            _ = stop.wait_for(|stop| *stop) => {}
        }
        let (source, failed) = (&self.section.name, |error: KafkaError| error.to_string());
        while !*stop.borrow() {
            let consumer = consumer::create(&self.client).map_err(failed)?;
            let topics: Vec<&str> = self.section.topics.iter().map(String::as_str).collect();
            consumer.subscribe(&topics).map_err(failed)?;
            let mut assignment = Assignment::new(&self.client);
            let ended =
                assignment.guard(&consumer, self.forward(&consumer, &lake, &mut stop)).await;
            let ended = ended.unwrap_or_else(|| {
                tracing::warn!(
                    source,
                    "a source may have lost its partitions, and joins its group again"
                );
                Ok(BTreeSet::new())
            });
            let close =
                move || ended.and_then(|remade| commit_start(&consumer, &remade).map_err(failed));
            blocking(close).await?;
        }
        self.save(&saved).await;
        Ok(())
    }

    /// Publishes records until `stop`, or until it has topics to return that must be read from their start.
    async fn forward(
        self: &Arc<Self>,
        consumer: &Consumer,
        lake: &DeltaSink,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<BTreeSet<String>, String> {
        let failed = |error: KafkaError| error.to_string();
        let mut records = consumer.stream();
        let new_exchange = || Exchange::of_source(Arc::clone(&self.bridge), &self.section.name);
        let mut exchange = new_exchange();
        let (mut taken, mut last, log_id) = (Offsets::default(), 0, rand::random());
        let (mut letters, mut store_at) = (Vec::<Letter>::new(), Instant::now());
        // The commit of letters that is under way, and the first of them.
        let (mut storing, mut unstored) = (JoinSet::new(), None::<u64>);
        loop {
            let mut reports = Vec::new();
            let (reading, mut batch) = (exchange.reading(), Vec::new());
            let is_ahead = reading == Reading::Ahead;
            if !is_ahead {
                seek(consumer, taken.rewind()).map_err(failed)?;
            }
            let takes = reading != Reading::Paused
                && (exchange.is_connected() || taken.first().is_none())
                && letters.len() < BATCH_MAX
                && unstored.is_none_or(|first| last < first + UNSTORED_MAX);
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return Ok(BTreeSet::new()),
                // A new topic that is shorter than the old position may give no record.
                () = sleep(Duration::from_secs(1)) => {}
                () = sleep_until(store_at), if !letters.is_empty() && unstored.is_none() => {}
                Some(stored) = storing.join_next() => unstored = stored.map(|()| None).map_err(|it| it.to_string())?,
                some = exchange.next() => reports = some,
                first = records.next(), if takes => {
                    let ready = std::iter::from_fn(|| records.next().now_or_never().flatten());
                    for record in first.into_iter().chain(ready).take(BATCH_MAX) {
                        match record {
                            Ok(record) => batch.push((Taken::of(&record), record.payload().is_some())),
                            Err(error @ KafkaError::MessageConsumptionFatal(_)) => return Err(failed(error)),
                            Err(error) => self.note_failure(Side::Kafka, &failed(error)),
                        }
                    }
                }
            }
            let remade = consumer.context().take_remade();
            if let Some(topic) = remade.first() {
                let source = &self.section.name;
                tracing::warn!(
                    source,
                    topic,
                    "a topic was created again, and is read from its start"
                );
                return Ok(remade);
            }
            // Published beside their next owner, the open records could follow later ones.
            if consumer.context().take_revoked() {
                seek_assigned(consumer, taken.restart(batch.drain(..).map(|(record, _)| record)))
                    .map_err(failed)?;
                (exchange, letters, reports) = (new_exchange(), Vec::new(), Vec::new());
            }
            for (record, has_value) in batch {
                last += 1;
                taken.read((last, record), is_ahead, |it| {
                    if !has_value && !self.is_retained {
                        self.count(Count::Skipped);
                        return true;
                    }
                    let pushed = exchange.push(last, &it.row, it.made_at);
                    pushed
                        .map_err(|it| reports.push(Report::Dead(last, it.to_string())))
                        .unwrap_or(true)
                });
            }
            self.stall.note(taken.first(), instant());
            if letters.is_empty() {
                store_at = Instant::now() + LETTERS_LINGER;
            }
            letters
                .extend(reports.into_iter().filter_map(|it| self.handle(it, &mut taken, log_id)));
            if unstored.is_none()
                && !letters.is_empty()
                && (letters.len() >= BATCH_MAX || store_at <= Instant::now())
            {
                unstored = letters.iter().map(|it| it.seq).min();
                storing
                    .spawn(Arc::clone(self).set_aside(std::mem::take(&mut letters), lake.clone()));
            }
            let open =
                letters.iter().map(|it| it.seq).chain(unstored).chain(exchange.first()).min();
            self.stall.note(open, instant());
            let settled = taken.settle(open);
            self.unsaved.lock().extend(settled.clone());
            store(consumer, settled).map_err(failed)?;
        }
    }

    /// Counts a report, and returns the dead letter that it makes.
    fn handle(&self, report: Report, taken: &mut Offsets, log_id: u64) -> Option<Letter> {
        let (id, count) = match &report {
            Report::Delivered(id) => (id, Count::Published),
            Report::Expired(id) => (id, Count::Expired),
            Report::Dead(id, _) => (id, Count::Rejected),
            Report::Failing(cause) => {
                self.note_failure(Side::Delivery, cause);
                return None;
            }
            Report::Working
            | Report::Received(..)
            | Report::Unsubscribed
            | Report::Subscribed
            | Report::Retired(_) => {
                self.is_failing[Side::Delivery as usize].store(false, Ordering::Relaxed);
                return None;
            }
        };
        self.count(count);
        let (seq, it) = (*id, taken.get_mut(*id)?);
        let (row, made_at) = (std::mem::take(&mut it.row), it.made_at);
        let Report::Dead(_, reason) = report else { return None };
        let (to, origin, rule) = (self.destination(), self.node.clone(), String::new());
        Some(Letter {
            to,
            origin,
            log_id,
            seq,
            stream: 0,
            rule,
            made_at,
            reason,
            row,
            message: None,
        })
    }

    /// Returns once the lake has the letters.
    async fn set_aside(self: Arc<Self>, letters: Vec<Letter>, mut lake: DeltaSink) {
        let Some(Letter { reason, .. }) = letters.first() else { return };
        let mut failures = 0_u32;
        while let Err(error) = dead_letters::store(&mut lake, &letters).await {
            self.note_failure(Side::Delivery, &error.to_string());
            failures = failures.saturating_add(1);
            sleep(pause_after(failures)).await;
        }
        let (source, rows) = (&self.section.name, letters.len());
        tracing::warn!(source, rows, reason, "records went to dead_letters");
    }

    /// Publishes dead letters again, over a connection of their own. One that has expired is settled.
    async fn replay(self: Arc<Self>, mut requests: mpsc::Receiver<Request>) {
        while let Some((letters, answer)) = requests.recv().await {
            let role = format!("{}-replay", self.section.name);
            let mut exchange = Exchange::of_source(Arc::clone(&self.bridge), &role);
            let (mut waiting, end) = ((0..).zip(&letters), Instant::now() + REPLAY_TIME);
            let (mut settled, mut error) = (Vec::new(), None);
            loop {
                while exchange.has_room()
                    && let Some((id, it)) = waiting.next()
                {
                    error = exchange
                        .push(id, &it.row, it.made_at)
                        .err()
                        .map(|it| it.to_string())
                        .or(error);
                }
                if exchange.first().is_none() {
                    break;
                }
                let Ok(reports) = timeout_at(end, exchange.next()).await else { break };
                for report in reports {
                    if let Report::Delivered(id) | Report::Expired(id) = report {
                        settled.extend(usize::try_from(id).ok().map(|at| letters[at].clone()));
                    } else if let Report::Dead(_, cause) | Report::Failing(cause) = report {
                        error = Some(cause);
                    }
                }
            }
            drop(answer.send((settled, error)));
        }
    }

    fn fails(&self) -> bool {
        self.is_failing.iter().any(|it| it.load(Ordering::Relaxed))
    }

    fn destination(&self) -> String {
        format!("source:{}", self.section.name)
    }

    fn count(&self, count: Count) -> u64 {
        self.counts[count as usize].fetch_add(1, Ordering::Relaxed) + 1
    }

    /// It logs the first of the failures in a row, and ever fewer of the others.
    fn note_failure(&self, side: Side, error: &str) {
        let was_failing = self.is_failing[side as usize].swap(true, Ordering::Relaxed);
        if self.count(Count::Failed).is_power_of_two() || !was_failing {
            tracing::error!(
                source = self.section.name,
                error,
                "a source has failed; it tries again"
            );
        }
    }
}
