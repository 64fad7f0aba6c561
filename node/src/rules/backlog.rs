//! The outbox streams of rules: their bound, their counts, and a reader for local destinations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use utoipa::ToSchema;
use verge_broker_core::rules::RowSource;
use verge_broker_core::spans::TraceParent;
use verge_broker_core::topic_policy::UPLINK_STREAM;
use verge_connect::web::blocking;
use verge_rules::{Destination, RuleSet, Value, codec};
use verge_storage::record::{OutboxRecord, Record as _};
use verge_storage::{Batch, LogKey, Promise, Store, StoreError};
use verge_storage_rocksdb::WriterHandle;

/// How often the streams are measured.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// How often a reader looks at its empty stream.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// First and longest pause after a destination has failed.
const RETRY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(15));

/// Most rows and bytes that are read at once.
const PAGE: (usize, usize) = (256, 1 << 20);

/// The node's outbox.
#[derive(Clone)]
pub struct Outbox {
    /// Where it is read.
    pub store: Arc<dyn Store>,
    /// Where it is trimmed.
    pub writer: WriterHandle,
}

/// One destination's stream. Counts are since the node started.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub struct Backlog {
    /// `sink:NAME`, `webhook:NAME` or `bridge:NAME`.
    pub destination: String,
    /// Rows that wait.
    pub rows: u64,
    /// An estimate of their bytes.
    pub bytes: u64,
    /// Rows that were dropped at the bound.
    pub dropped: u64,
    /// Rows that a webhook or bridge refused for good.
    pub rejected: u64,
    /// Attempts at a webhook or bridge that failed, and were repeated.
    pub failures: u64,
    /// Why the last attempt failed, unless one has succeeded since.
    pub error: Option<String>,
}

/// The state of all streams, by their numbers.
#[derive(Clone)]
pub(super) struct Backlogs {
    bytes_max: u64,
    all: Arc<Mutex<BTreeMap<u16, Backlog>>>,
}

/// Reads the stream of a webhook or a bridge.
pub(super) struct Reader {
    backlogs: Backlogs,
    outbox: Outbox,
    destination: Destination,
    /// The first row that is not done.
    next: u64,
    pause: Duration,
}

impl Outbox {
    async fn trim(&self, stream: u16, upto: u64) -> Result<(), String> {
        let (mut batch, (done, outcome)) = (Batch::new(), oneshot::channel());
        batch.trim(LogKey::Outbox { stream }, upto);
        let completion = Box::new(move |result| drop(done.send(result)));
        self.writer
            .submit(batch, Promise::Buffered, completion)
            .map_err(|it| it.reason.to_string())?;
        outcome.await.map_err(|it| it.to_string())?.map(drop).map_err(|it| it.to_string())
    }
}

impl Backlogs {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, all: Arc::default() }
    }

    pub(super) fn snapshot(&self) -> Vec<Backlog> {
        self.all.lock().values().filter(|it| !it.destination.is_empty()).cloned().collect()
    }

    pub(super) fn reader(&self, outbox: Outbox, destination: Destination) -> Reader {
        self.change(destination.stream(), |it| it.destination = destination.to_string());
        Reader { backlogs: self.clone(), outbox, destination, next: 0, pause: RETRY.0 }
    }

    /// Measures the streams, and drops the oldest rows of one that is beyond the bound.
    pub(super) async fn keep(self, outbox: Outbox, mut rules: watch::Receiver<RuleSet>) {
        loop {
            let (this, store) = (self.clone(), Arc::clone(&outbox.store));
            let measured =
                blocking(move || this.measure(&*store).map_err(|it| it.to_string())).await;
            let measured =
                measured.inspect_err(|error| tracing::warn!(error, "outbox cannot be read"));
            for (stream, upto, rows) in measured.unwrap_or_default() {
                if outbox.trim(stream, upto).await.is_ok() {
                    self.change(stream, |backlog| {
                        backlog.dropped += rows;
                        tracing::warn!(
                            to = backlog.destination,
                            rows,
                            "uplink.backlog_bytes_max is reached; the oldest rows were dropped"
                        );
                    });
                }
            }
            let is_fed = rules.borrow_and_update().has_destinations();
            let is_idle = !is_fed && self.all.lock().values().all(|backlog| backlog.rows == 0);
            if is_idle && rules.changed().await.is_err() {
                return;
            }
            sleep(MEASURE_EVERY).await;
        }
    }

    /// Returns, for each stream that is too long, the last row to drop and the number of such rows.
    fn measure(&self, store: &dyn Store) -> Result<Vec<(u16, u64, u64)>, StoreError> {
        let mut excess = Vec::new();
        for log in store.logs()? {
            let LogKey::Outbox { stream } = log else { continue };
            if stream == UPLINK_STREAM {
                continue;
            }
            let bounds = store.log_bounds(log)?;
            // Eight rows, evenly spread, stand for the size of all.
            let mut sample = Vec::new();
            for eighth in 0..8 {
                sample.extend(store.read_log(
                    log,
                    bounds.first + bounds.len() * eighth / 8,
                    1,
                    1,
                )?);
            }
            let row_bytes = sample.iter().map(|(_, row)| row.len() as u64).sum::<u64>()
                / sample.len().max(1) as u64;
            let record = sample.first().and_then(|(_, row)| OutboxRecord::decode(row).ok());
            let rows = bounds.len().min(self.bytes_max / row_bytes.max(1));
            self.change(stream, |backlog| {
                (backlog.rows, backlog.bytes) = (rows, rows * row_bytes);
                if let Some(record) = record {
                    backlog.destination = record.topic.to_string();
                }
            });
            if rows < bounds.len() {
                excess.push((stream, bounds.next - 1 - rows, bounds.len() - rows));
            }
        }
        Ok(excess)
    }

    fn change(&self, stream: u16, change: impl FnOnce(&mut Backlog)) {
        change(self.all.lock().entry(stream).or_default());
    }
}

/// One row of a stream.
pub(super) struct Row {
    pub(super) seq: u64,
    pub(super) value: Value,
    pub(super) trace: Option<TraceParent>,
}

impl Reader {
    /// The next rows with their numbers, without waiting for any. They are synced first, so that
    /// no number is given again after a power failure.
    pub(super) async fn page(&mut self) -> Result<Vec<Row>, String> {
        let (store, from) = (Arc::clone(&self.outbox.store), self.next);
        let log = LogKey::Outbox { stream: self.destination.stream() };
        let read = move || {
            let rows =
                store.read_log(log, from.max(store.log_bounds(log)?.first), PAGE.0, PAGE.1)?;
            if rows.is_empty() { Ok(rows) } else { store.sync().map(|()| rows) }
        };
        let mut rows = Vec::new();
        for (seq, bytes) in blocking(move || read().map_err(|error| error.to_string())).await? {
            let record = OutboxRecord::decode(&bytes).map_err(|error| error.to_string());
            let trace = record.as_ref().ok().and_then(|it| RowSource::parse(&it.client_id).trace);
            match record.and_then(|record| codec::from_msgpack(&record.payload)) {
                Ok(value) => rows.push(Row { seq, value, trace }),
                Err(cause) if rows.is_empty() => {
                    self.reject(&cause);
                    self.done(seq).await;
                }
                Err(_) => break,
            }
        }
        Ok(rows)
    }

    /// Waits before the next look at an empty stream.
    pub(super) async fn rest() {
        sleep(POLL_EVERY).await;
    }

    /// A row's id, which is the same whenever it is sent.
    pub(super) fn id_of(&self, seq: u64) -> String {
        let identity = self.outbox.store.identity();
        format!("{}/{:016x}/{}/{seq}", identity.node_id, identity.log_id, self.destination.stream())
    }

    /// The destination has dealt with all rows up to this one.
    pub(super) async fn done(&mut self, upto: u64) {
        (self.next, self.pause) = (upto + 1, RETRY.0);
        self.backlogs.change(self.destination.stream(), |backlog| backlog.error = None);
        // After a failure, the next trim covers these rows too.
        let _ = self.outbox.trim(self.destination.stream(), upto).await;
    }

    /// Counts a row that the destination refuses for good.
    pub(super) fn reject(&self, cause: &str) {
        tracing::warn!(to = %self.destination, cause, "a row was rejected and is dropped");
        self.backlogs.change(self.destination.stream(), |backlog| backlog.rejected += 1);
    }

    /// Counts a failed attempt, and waits for the next.
    pub(super) async fn back_off(&mut self, cause: String) {
        tracing::warn!(to = %self.destination, cause, "rows were not delivered; they wait in the outbox");
        self.backlogs.change(self.destination.stream(), |backlog| {
            (backlog.failures, backlog.error) = (backlog.failures + 1, Some(cause));
        });
        sleep(self.pause).await;
        self.pause = RETRY.1.min(self.pause * 2);
    }
}
