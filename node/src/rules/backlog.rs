//! The outbox streams of rules: their bound and their counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{oneshot, watch};
use utoipa::ToSchema;
use verge_broker_core::topic_policy::UPLINK_STREAM;
use verge_connect::web::blocking;
use verge_mesh_proto::uplink::SINK_PREFIX;
use verge_rules::{Destination, RuleSet};
use verge_runtime::clock::instant;
use verge_runtime::idle::Pace;
use verge_runtime::stall::Stall;
use verge_storage::record::{OutboxRecord, Record as _};
use verge_storage::{Batch, LogKey, Promise, Store, StoreError};
use verge_storage_rocksdb::WriterHandle;

use super::dead_letters::DeadLetters;
use super::tally::Tally;

/// How often the streams are measured.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// The node's outbox.
#[derive(Clone)]
pub(crate) struct Outbox {
    /// Where it is read.
    pub store: Arc<dyn Store>,
    /// Where it is trimmed.
    pub writer: WriterHandle,
}

/// One destination's stream. Counts are since the node started.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct Backlog {
    /// `sink:NAME`, `webhook:NAME` or `bridge:NAME`.
    pub destination: String,
    /// Rows that wait.
    pub rows: u64,
    /// Their bytes, as they are stored.
    pub bytes: u64,
    /// Rows that were dropped at `uplink.backlog_bytes_max`.
    pub dropped: u64,
    /// Rows of a webhook or bridge that became dead letters.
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
    tallies: Arc<Mutex<BTreeMap<u16, Tally>>>,
    /// By destination.
    stalls: Arc<Mutex<BTreeMap<String, Stall>>>,
    pub(super) dead_letters: DeadLetters,
    /// Moves after which a webhook's rows did not wait for earlier ones.
    order_given_up: Arc<AtomicU64>,
}

impl Outbox {
    /// Deletes all rows for a destination, and returns how many there were.
    pub(crate) async fn discard(&self, to: &Destination) -> Result<u64, String> {
        let (log, mut batch) = (LogKey::Outbox { stream: to.stream() }, Batch::new());
        let bounds = self.store.log_bounds(log).map_err(|error| error.to_string())?;
        batch.trim(log, bounds.next - 1);
        self.commit(batch).await.map(|()| bounds.len())
    }

    pub(super) async fn commit(&self, batch: Batch) -> Result<(), String> {
        let (done, outcome) = oneshot::channel();
        let completion = Box::new(move |result| drop(done.send(result)));
        self.writer
            .submit(batch, Promise::Buffered, completion)
            .map_err(|it| it.reason.to_string())?;
        outcome.await.map_err(|it| it.to_string())?.map(drop).map_err(|it| it.to_string())
    }
}

impl Backlogs {
    /// A `bytes_max` of 0 is no bound.
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max: if bytes_max == 0 { u64::MAX } else { bytes_max },
            all: Arc::default(),
            tallies: Arc::default(),
            stalls: Arc::default(),
            dead_letters: DeadLetters::default(),
            order_given_up: Arc::default(),
        }
    }

    pub(super) fn snapshot(&self) -> Vec<Backlog> {
        self.all.lock().values().filter(|it| !it.destination.is_empty()).cloned().collect()
    }

    /// The streams of sinks that have rows, each with its destination.
    pub(super) fn waiting_sinks(&self) -> Vec<(u16, String)> {
        let all = self.all.lock();
        let sinks =
            all.iter().filter(|(_, it)| it.rows > 0 && it.destination.starts_with(SINK_PREFIX));
        sinks.map(|(stream, it)| (*stream, it.destination.clone())).collect()
    }

    /// How long the first row of a stream has been the first.
    pub(super) fn stall(&self, of: &Backlog) -> Stall {
        self.stalls.lock().entry(of.destination.clone()).or_default().clone()
    }

    pub(super) fn note_order_given_up(&self, moves: u64) {
        self.order_given_up.fetch_add(moves, Ordering::Relaxed);
    }

    pub(super) fn order_given_up(&self) -> u64 {
        self.order_given_up.load(Ordering::Relaxed)
    }

    /// Lists a destination from now on.
    pub(super) fn name(&self, destination: &Destination) {
        self.change(destination.stream(), |it| it.destination = destination.to_string());
    }

    pub(super) fn note_failure(&self, destination: &Destination, cause: String) {
        self.change(destination.stream(), |it| {
            (it.failures, it.error) = (it.failures + 1, Some(cause))
        });
    }

    /// Measures the streams, and drops the oldest rows of one that is beyond the bound.
    pub(super) async fn keep(self, outbox: Outbox, mut rules: watch::Receiver<RuleSet>) {
        let mut looks = Pace::new(MEASURE_EVERY);
        loop {
            let (this, store) = (self.clone(), Arc::clone(&outbox.store));
            let measured =
                blocking(move || this.measure(&*store).map_err(|it| it.to_string())).await;
            let measured =
                measured.inspect_err(|error| tracing::warn!(error, "outbox cannot be read"));
            for (stream, upto, rows) in measured.unwrap_or_default() {
                let mut batch = Batch::new();
                batch.trim(LogKey::Outbox { stream }, upto);
                if outbox.commit(batch).await.is_ok() {
                    self.change(stream, |backlog| {
                        (backlog.dropped, backlog.rows) =
                            (backlog.dropped + rows, backlog.rows.saturating_sub(rows));
                        backlog.bytes = backlog.bytes.min(self.bytes_max);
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
            looks.stay_awake_if(self.all.lock().values().any(|backlog| backlog.rows > 0));
            looks.tick().await;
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
            let (mut tallies, bounds) = (self.tallies.lock(), store.log_bounds(log)?);
            let tally = tallies.entry(stream).or_default();
            tally.update(store, log, bounds)?;
            let is_named =
                self.all.lock().get(&stream).is_some_and(|it| !it.destination.is_empty());
            let rows =
                if is_named { Vec::new() } else { store.read_log(log, bounds.first, 1, 1)? };
            let record = rows.first().and_then(|(_, row)| OutboxRecord::decode(row).ok());
            self.change(stream, |backlog| {
                (backlog.rows, backlog.bytes) = (bounds.len(), tally.bytes());
                if let Some(record) = record {
                    backlog.destination = record.topic.to_string();
                }
                self.stall(backlog).note((backlog.rows > 0).then_some(bounds.first), instant());
            });
            let upto = tally.excess(store, log, self.bytes_max)?;
            excess.extend(upto.map(|upto| (stream, upto, upto + 1 - bounds.first)));
        }
        Ok(excess)
    }

    pub(super) fn change(&self, stream: u16, change: impl FnOnce(&mut Backlog)) {
        change(self.all.lock().entry(stream).or_default());
    }
}
