//! Writes the rows of logs to a store once each, and sets aside those that it rejects.

mod replay;
mod search;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use verge_broker_types::rules::RowSource;
use verge_broker_types::spans::{Span, Spans, Step};
use verge_config::dataflow::SinkSection;
use verge_lake::delta::DeltaSink;
use verge_lake::ingest::StreamRows;
use verge_mesh_proto::uplink::StreamKey;
use verge_model::{NodeId, UnixMillis};
use verge_runtime::clock::{instant, wall};
use verge_runtime::stall::Stall;
use verge_sinks::sink::{Failure, Progress, Row, Sink, within};
use verge_storage::record::OutboxRecord;

use super::SinkView;

/// Most memory that the rows of one write can take when they are decoded.
const DECODED_BYTES_MAX: usize = 512 << 20;

/// Why a commit is not stored, or not all of it.
pub(super) enum Unstored {
    /// The same rows are tried again.
    Outage,
    /// The sink answers, and every row beyond these marks fails.
    Undecided(Vec<(StreamKey, u64)>),
}

pub(super) struct Writer {
    store: Box<dyn Sink>,
    name: String,
    id_field: Option<String>,
    trace_field: Option<String>,
    spans: Arc<Spans>,
    timeout: Duration,
    lake: DeltaSink,
    view: watch::Sender<SinkView>,
    stall: Stall,
    /// Each log's last stored row, and whether the store must be asked again after a failure.
    stored: BTreeMap<String, (u64, bool)>,
    /// Rows beyond that which are dead letters, or were stored during a search.
    settled: BTreeSet<(u64, Arc<str>)>,
    /// The rows of one write: as configured, and at present. A timeout halves the latter.
    rows_max: usize,
    rows: usize,
}

impl Writer {
    pub(super) fn new(
        store: Box<dyn Sink>,
        section: &SinkSection,
        (lake, spans): (DeltaSink, Arc<Spans>),
        (view, stall): (watch::Sender<SinkView>, Stall),
    ) -> Self {
        let (name, id_field) = (section.name.clone(), section.id_field.clone());
        Self {
            store,
            name,
            id_field,
            trace_field: section.trace_field.clone(),
            spans,
            timeout: section.timeout.0.0,
            lake,
            view,
            stall,
            stored: BTreeMap::new(),
            settled: BTreeSet::new(),
            rows_max: section.batch_rows_max.max(1),
            rows: section.batch_rows_max.max(1),
        }
    }

    /// Tries the connection, so that the sink's health is known before its first row.
    pub(super) async fn probe(&mut self) {
        let outcome = within(self.timeout, self.store.check()).await;
        self.note(outcome);
    }

    /// The last stored row of a log; `None` after a failure.
    pub(super) async fn resume_point(&mut self, origin: &NodeId, stream: StreamKey) -> Option<u64> {
        self.note_busy();
        let last = self.last_stored(&self.log_name(origin, stream)).await;
        if last.is_ok() && self.view.borrow().error.is_none() {
            self.stall.note(None, instant());
        }
        // An answer may need no store, and so says nothing about its health.
        if last.is_ok() { last.ok() } else { self.note(last) }
    }

    /// Stores the rows that are not stored yet.
    pub(super) async fn commit(&mut self, group: &[StreamRows]) -> Result<(), Unstored> {
        self.note_busy();
        let outcome = self.try_commit(group).await;
        let is_undecided = matches!(outcome, Err(Failure::Refused(_)));
        let mark = |it: &StreamRows| {
            Some((it.stream, self.stored.get(&self.log_name(&it.origin, it.stream))?.0))
        };
        let unstored = match is_undecided {
            true => Unstored::Undecided(group.iter().filter_map(mark).collect()),
            false => Unstored::Outage,
        };
        self.note(outcome).ok_or(unstored)
    }

    async fn try_commit(&mut self, group: &[StreamRows]) -> Result<(), Failure> {
        let (mut logs, mut rows) = (Vec::new(), Vec::new());
        for (index, stream) in group.iter().enumerate() {
            let log = self.log_name(&stream.origin, stream.stream);
            let before = self.last_stored(&log).await?;
            let new = stream.rows.iter().filter(|(seq, _)| *seq > before);
            let log_id = format!("{}/{:016x}", stream.origin, stream.stream.log_id).into();
            rows.extend(new.map(|(seq, record)| self.row((index, stream, &log_id), *seq, record)));
            logs.push(log);
        }
        let mut rest = &rows[..];
        while !rest.is_empty() {
            let (size, began) = (fitting(&rest[..self.rows.min(rest.len())]), instant());
            match self.write(&rest[..size], &logs).await {
                Ok(()) => {
                    rest = &rest[size..];
                    self.note_busy();
                    if size == self.rows && instant().duration_since(began) < self.timeout / 4 {
                        self.rows = self.rows_max.min(size.saturating_mul(2));
                    }
                }
                // It may have been committed, so the next attempt begins by reading the progress.
                Err(failure @ Failure::Late(_)) if size > 1 => {
                    self.rows = size / 2;
                    return Err(failure);
                }
                Err(failure @ Failure::Unavailable(_)) => {
                    if instant().duration_since(began) > self.timeout / 2 {
                        self.rows = size.div_ceil(2);
                    }
                    return Err(failure);
                }
                Err(failure) => self.find_fault((group, &logs), (rest, size), failure).await?,
            }
        }
        Ok(())
    }

    /// Writes those of `covered` that are not settled, and moves the progress past all.
    async fn write(&mut self, covered: &[Row], logs: &[String]) -> Result<(), Failure> {
        let step = |of_log: &[Row]| {
            let last = of_log.last()?;
            let log = logs[last.log].clone();
            let after = self.stored.get(&log)?.0;
            Some(Progress::new(log, after, last.seq))
        };
        let progress: Vec<Progress> =
            covered.chunk_by(|a, b| a.log == b.log).filter_map(step).collect();
        let rows = self.unsettled(covered);
        within(self.timeout, self.store.write(&rows, &progress)).await?;
        self.note_stored(&rows);
        self.stored.extend(progress.into_iter().map(|step| (step.log, (step.last, false))));
        if !self.settled.is_empty() {
            for row in covered {
                self.settled.remove(&id_of(row));
            }
        }
        Ok(())
    }

    fn unsettled<'a>(&self, rows: &'a [Row]) -> Cow<'a, [Row]> {
        if self.settled.is_empty() {
            return rows.into();
        }
        rows.iter().filter(|row| !self.settled.contains(&id_of(row))).cloned().collect()
    }

    /// Work waits, and has come as far as the counts say.
    fn note_busy(&self) {
        let view = self.view.borrow();
        self.stall.note(Some(view.rows + view.rejected), instant());
    }

    fn note_stored(&self, rows: &[Row]) {
        self.view.send_modify(|view| view.rows += rows.len() as u64);
        self.record_spans(rows);
    }

    fn record_spans(&self, rows: &[Row]) {
        let end = wall();
        for (row, parent) in rows.iter().filter_map(|row| Some((row, row.trace?))) {
            let (destination, start) =
                (self.name.clone(), UnixMillis(row.nanos / 1_000_000).min(end));
            self.spans.record(Span {
                parent,
                id: rand::random(),
                step: Step::Sink,
                destination,
                start,
                end,
            });
        }
    }

    async fn last_stored(&mut self, log: &str) -> Result<u64, Failure> {
        let (mut last, is_stale) = self.stored.get(log).copied().unwrap_or((0, true));
        if is_stale {
            let kept = within(self.timeout, self.store.progress(log)).await?;
            // Only this process knows the progress of a store that keeps none.
            last = kept.unwrap_or(last);
            self.stored.insert(log.to_owned(), (last, false));
        }
        Ok(last)
    }

    fn row(
        &self,
        (log, stream, log_id): (usize, &StreamRows, &Arc<str>),
        seq: u64,
        record: &OutboxRecord,
    ) -> Row {
        let nanos = nanos_of(record.published_at, stream.stream.log_id, seq);
        let trace = RowSource::parse(&record.client_id).trace;
        let mut row = Row::new((log, Arc::clone(log_id)), seq, nanos, record.payload.clone());
        row.trace = trace;
        let id = self.id_field.clone().map(|name| (name, row.id()));
        let trace = trace.and_then(|trace| Some((self.trace_field.clone()?, trace.to_string())));
        row.extend(id.into_iter().chain(trace));
        row
    }

    fn log_name(&self, origin: &NodeId, stream: StreamKey) -> String {
        format!("{}/{origin}/{:016x}", self.name, stream.log_id)
    }

    fn note<T>(&mut self, outcome: Result<T, Failure>) -> Option<T> {
        self.show(outcome.as_ref().err());
        outcome.inspect(|_| self.stall.note(None, instant())).inspect_err(|_| self.reset()).ok()
    }

    fn show(&self, failure: Option<&Failure>) {
        let error = failure.map(|it| verge_lake::lake::one_line(&it.to_string()));
        if let Some(error) = &error {
            tracing::error!(
                sink = self.name,
                error,
                "a sink has failed; its rows wait at the nodes"
            );
        }
        self.view.send_modify(|view| {
            view.failures += u64::from(error.is_some());
            view.error = error;
        });
    }

    /// After a failure, or a change of the lease, the connection and the progress are in doubt.
    pub(super) fn reset(&mut self) {
        self.store.disconnect();
        self.stored.values_mut().for_each(|(_, is_stale)| *is_stale = true);
    }
}

/// How many rows from the start fit in one write: at least one.
fn fitting(rows: &[Row]) -> usize {
    let mut bytes = 0;
    let fits = |row: &&Row| {
        bytes += row.decoded_bytes_max();
        bytes <= DECODED_BYTES_MAX
    };
    rows.iter().take_while(fits).count().max(1)
}

fn nanos_of(made_at: UnixMillis, log_id: u64, seq: u64) -> u64 {
    made_at.0.saturating_mul(1_000_000).saturating_add(log_id.wrapping_add(seq) % 1_000_000)
}

fn id_of(row: &Row) -> (u64, Arc<str>) {
    (row.seq, Arc::clone(&row.log_id))
}

#[cfg(test)]
mod tests {
    use verge_rules::{Value, codec};

    use super::*;

    #[test]
    fn rows_of_many_small_maps_make_a_write_smaller() {
        let fit = |maps| {
            let items = std::iter::repeat_n(Value::object([("a", Value::Null)]), maps).collect();
            let packed = codec::to_msgpack(&Value::object([("items", items)]));
            fitting(&vec![Row::new((0, "".into()), 1, 0, packed.into()); 16_384])
        };
        assert_eq!(fit(3), 16_384);
        assert!((1..=10).contains(&fit(50_000)));
    }
}
