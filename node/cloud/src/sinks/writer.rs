//! Writes the rows of logs to a store once each, and sets aside those that it rejects.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use verge_broker_core::rules::RowSource;
use verge_broker_core::spans::{Span, Spans, Step};
use verge_config::dataflow::SinkSection;
use verge_lake::delta::DeltaSink;
use verge_lake::ingest::StreamRows;
use verge_mesh_proto::uplink::StreamKey;
use verge_model::{NodeId, UnixMillis};
use verge_rules::delivery::{Outcome, Sieve};
use verge_rules::{Value, codec};
use verge_runtime::clock::{instant, wall};
use verge_sinks::sink::{Failure, Progress, Row, Sink, within};
use verge_storage::record::OutboxRecord;

use super::SinkView;
use crate::dead_letters::{self, Letter};
use crate::replay::{REPLAY_TIME, Replayed};

/// Least rows that are searched when a write has failed: later ones may show that the sink works.
const SIFTED_MIN: usize = 4_096;

pub(super) struct Writer {
    store: Box<dyn Sink>,
    name: String,
    id_field: Option<String>,
    trace_field: Option<String>,
    spans: Arc<Spans>,
    timeout: Duration,
    lake: DeltaSink,
    view: watch::Sender<SinkView>,
    /// Each log's last stored row, and whether the store must be asked again after a failure.
    stored: BTreeMap<String, (u64, bool)>,
    /// Rows beyond that which are dead letters, or were stored during a search.
    settled: BTreeSet<(Arc<str>, u64)>,
    /// The rows of one write: as configured, and at present. A timeout halves the latter.
    rows_max: usize,
    rows: usize,
}

impl Writer {
    pub(super) fn new(
        store: Box<dyn Sink>,
        section: &SinkSection,
        (lake, spans): (DeltaSink, Arc<Spans>),
        view: watch::Sender<SinkView>,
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
        let last = self.last_stored(&self.log_name(origin, stream)).await;
        // An answer may need no store, and so says nothing about its health.
        if last.is_ok() { last.ok() } else { self.note(last) }
    }

    /// Stores the rows that are not stored yet; `None` after a failure.
    pub(super) async fn commit(&mut self, group: &[StreamRows]) -> Option<()> {
        let outcome = self.try_commit(group).await;
        self.note(outcome)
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
            let (size, began) = (self.rows.min(rest.len()), instant());
            match self.write(&rest[..size], &logs).await {
                Ok(()) => {
                    rest = &rest[size..];
                    if size == self.rows && instant().duration_since(began) < self.timeout / 4 {
                        self.rows = self.rows_max.min(size.saturating_mul(2));
                    }
                }
                Err(failure @ Failure::Unavailable(_)) => return Err(failure),
                // It may have been committed, so the next attempt begins by reading the progress.
                Err(failure @ Failure::Late(_)) if size > 1 => {
                    self.rows = size / 2;
                    return Err(failure);
                }
                Err(failure) => {
                    let end = rest.len().min(size.max(SIFTED_MIN));
                    let rows = &rest[..end];
                    self.find_fault((group, &logs), (rows, size), failure).await?;
                }
            }
        }
        Ok(())
    }

    /// A write of the first `size` rows has failed. Settles those at fault, or makes the next write smaller.
    async fn find_fault(
        &mut self,
        (group, logs): (&[StreamRows], &[String]),
        (rows, size): (&[Row], usize),
        failure: Failure,
    ) -> Result<(), Failure> {
        if let Failure::Late(_) = failure {
            self.reset();
            // If it was committed after all, the rows are read anew.
            if self.last_stored(&logs[rows[0].log]).await? >= rows[0].seq {
                return Err(failure);
            }
        }
        let (open, before) = (self.unsettled(rows).into_owned(), self.settled.len());
        let mut sieve = Sieve::new(open.len(), self.store.can_rehearse());
        while let Some(range) = sieve.poll() {
            let rows = &open[range];
            let tried = async { readable(rows).map(|()| self.store.try_rows(rows))?.await };
            sieve.handle(match within(self.timeout, tried).await {
                Ok(()) => {
                    if !self.store.can_rehearse() {
                        self.note_stored(rows);
                        self.settled.extend(rows.iter().map(id_of));
                    }
                    Outcome::Delivered
                }
                Err(Failure::Rejected(cause)) => Outcome::Rejected(cause),
                Err(Failure::Refused(cause)) => Outcome::Failed(cause),
                Err(failure) => {
                    self.store.disconnect();
                    self.show(Some(&failure));
                    let is_late = matches!(failure, Failure::Late(_));
                    (if is_late { Outcome::Failed } else { Outcome::Unavailable })(
                        failure.to_string(),
                    )
                }
            });
        }
        let (dead, waits) = sieve.finish();
        let letters: Vec<_> = dead.into_iter().map(|(at, reason)| (&open[at], reason)).collect();
        if let Some((_, reason)) = letters.first() {
            let kept = letters.iter().filter_map(|(row, reason)| self.letter(row, reason, group));
            let kept: Vec<Letter> = kept.collect();
            let stored = dead_letters::store(&mut self.lake, &kept).await;
            stored.map_err(|error| Failure::Unavailable(error.to_string()))?;
            tracing::warn!(
                sink = self.name,
                rows = letters.len(),
                reason,
                "rows went to dead_letters"
            );
            self.settled.extend(letters.iter().map(|(row, _)| id_of(row)));
            self.view.send_modify(|view| view.rejected += letters.len() as u64);
        }
        match waits {
            Some(cause) => Err(Failure::Unavailable(cause)),
            None if self.settled.len() > before => Ok(()),
            None if size == 1 => Err(failure),
            None => {
                self.rows = size / 2;
                Ok(())
            }
        }
    }

    fn letter(&self, row: &Row, reason: &str, group: &[StreamRows]) -> Option<Letter> {
        let StreamRows { stream, origin, rows, .. } = &group[row.log];
        let (_, record) = &rows[rows.binary_search_by_key(&row.seq, |(seq, _)| *seq).ok()?];
        Some(Letter {
            to: self.name.clone(),
            origin: origin.clone(),
            log_id: stream.log_id,
            seq: row.seq,
            stream: stream.stream,
            rule: RowSource::parse(&record.client_id).rule.to_owned(),
            made_at: record.published_at,
            reason: reason.to_owned(),
            row: row.value.clone(),
            message: Some(record.id),
        })
    }

    /// Writes dead letters again, and splits the writes that fail.
    pub(super) async fn replay(&mut self, letters: &[Letter]) -> Replayed {
        let (mut written, mut error, began) = (Vec::new(), None, instant());
        let mut open: Vec<&[Letter]> = letters.chunks(self.rows).rev().collect();
        while let Some(some) = open.pop().filter(|_| instant().duration_since(began) < REPLAY_TIME)
        {
            match self.write_letters(some).await {
                Ok(()) => written.extend_from_slice(some),
                Err(Failure::Rejected(_) | Failure::Refused(_)) if some.len() > 1 => {
                    let (first, second) = some.split_at(some.len() / 2);
                    open.extend([second, first]);
                }
                Err(Failure::Rejected(cause) | Failure::Refused(cause)) => error = Some(cause),
                Err(failure) => {
                    self.reset();
                    return (written, Some(failure.to_string()));
                }
            }
        }
        (written, error)
    }

    /// The write has a progress of its own, so that repeating it after a crash stores nothing.
    async fn write_letters(&mut self, letters: &[Letter]) -> Result<(), Failure> {
        let row = |it: &Letter| {
            let log = format!("{}/{:016x}", it.origin, it.log_id).into();
            Row::new((0, log), it.seq, nanos_of(it.made_at, it.log_id, it.seq), it.row.clone())
        };
        let rows: Vec<Row> = letters.iter().map(row).collect();
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = rows.iter().flat_map(|it| it.id().into_bytes()).fold(0xcbf2_9ce4_8422_2325, mix);
        let log = format!("{}/replay/{hash:016x}", self.name);
        readable(&rows)?;
        if within(self.timeout, self.store.progress(&log)).await?.unwrap_or(0) == 0 {
            within(self.timeout, self.store.write(&rows, &[Progress::new(log, 0, 1)])).await?;
            self.note_stored(&rows);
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
        readable(&rows)?;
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
        let value =
            codec::from_msgpack(&record.payload).unwrap_or_else(|_| record.payload.clone().into());
        let nanos = nanos_of(record.published_at, stream.stream.log_id, seq);
        let trace = RowSource::parse(&record.client_id).trace;
        let mut row = Row::new((log, Arc::clone(log_id)), seq, nanos, value);
        row.trace = trace;
        let id = self.id_field.clone().map(|name| (name, row.id()));
        let trace = trace.and_then(|trace| Some((self.trace_field.clone()?, trace.to_string())));
        if let Value::Map(fields) = &mut row.value {
            for (name, text) in id.into_iter().chain(trace) {
                Arc::make_mut(fields).insert(name.into(), text.into());
            }
        }
        row
    }

    fn log_name(&self, origin: &NodeId, stream: StreamKey) -> String {
        format!("{}/{origin}/{:016x}", self.name, stream.log_id)
    }

    fn note<T>(&mut self, outcome: Result<T, Failure>) -> Option<T> {
        self.show(outcome.as_ref().err());
        outcome.inspect_err(|_| self.reset()).ok()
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

fn nanos_of(made_at: UnixMillis, log_id: u64, seq: u64) -> u64 {
    made_at.0.saturating_mul(1_000_000).saturating_add(log_id.wrapping_add(seq) % 1_000_000)
}

fn id_of(row: &Row) -> (Arc<str>, u64) {
    (Arc::clone(&row.log_id), row.seq)
}

fn readable(rows: &[Row]) -> Result<(), Failure> {
    let are_maps = rows.iter().all(|row| matches!(row.value, Value::Map(_)));
    are_maps.then_some(()).ok_or_else(|| Failure::Rejected("the row cannot be read".to_owned()))
}
