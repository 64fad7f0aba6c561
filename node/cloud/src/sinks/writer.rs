//! Writes the rows of logs to a store once each, and sets aside those that it rejects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use verge_broker_core::rules::RowSource;
use verge_broker_core::spans::{Span, Spans, Step};
use verge_config::dataflow::SinkSection;
use verge_lake::delta::DeltaSink;
use verge_lake::ingest::{StreamRows, TableWriter as _};
use verge_mesh_proto::uplink::StreamKey;
use verge_model::{NodeId, UnixMillis};
use verge_rules::{Value, codec};
use verge_runtime::clock::wall;
use verge_sinks::sink::{DEAD_LETTERS, Failure, Progress, Row, Sink, within};
use verge_storage::record::OutboxRecord;

use super::SinkView;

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
        // A rejected range is halved until its rejected rows stand alone. The order is kept.
        let mut ranges = vec![&rows[..]];
        while let Some(range) = ranges.pop().filter(|range| !range.is_empty()) {
            match (self.write(range, range, &logs).await, range) {
                (Ok(()), _) => self.view.send_modify(|view| view.rows += range.len() as u64),
                (Err(Failure::Rejected(reason)), [row]) => {
                    self.set_aside(&group[row.log], row, &reason).await?;
                    self.write(&[], range, &logs).await?;
                    self.view.send_modify(|view| view.rejected += 1);
                }
                (Err(Failure::Rejected(_)), _) => {
                    let (first, second) = range.split_at(range.len() / 2);
                    ranges.extend([second, first]);
                }
                (Err(failure), _) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Writes `rows`, and moves the progress past `covered`.
    async fn write(
        &mut self,
        rows: &[Row],
        covered: &[Row],
        logs: &[String],
    ) -> Result<(), Failure> {
        let step = |of_log: &[Row]| {
            let last = of_log.last()?;
            let log = logs[last.log].clone();
            let after = self.stored.get(&log)?.0;
            Some(Progress::new(log, after, last.seq))
        };
        let progress: Vec<Progress> =
            covered.chunk_by(|a, b| a.log == b.log).filter_map(step).collect();
        if rows.iter().any(|row| !matches!(row.value, Value::Map(_))) {
            return Err(Failure::Rejected("the row cannot be read".to_owned()));
        }
        within(self.timeout, self.store.write(rows, &progress)).await?;
        self.record_spans(rows);
        self.stored.extend(progress.into_iter().map(|step| (step.log, (step.last, false))));
        Ok(())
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

    /// Adds a row to the dead-letter table, where its log's watermark keeps it from doubling.
    async fn set_aside(
        &mut self,
        stream: &StreamRows,
        row: &Row,
        reason: &str,
    ) -> Result<(), Failure> {
        tracing::warn!(sink = self.name, reason, "a row was rejected; it goes to dead_letters");
        let letter = Value::object([("reason", reason.into()), ("row", row.value.clone())]);
        let found = stream.rows.iter().find(|(seq, _)| *seq == row.seq);
        let rows = found.map(|(seq, record)| {
            let (topic, payload) = (self.name.as_str().into(), codec::to_json(&letter).into());
            let client_id = RowSource::parse(&record.client_id).rule.into();
            (*seq, OutboxRecord { client_id, topic, payload, ..record.clone() })
        });
        let (origin, rows) = (stream.origin.clone(), rows.into_iter().collect());
        let letters = StreamRows { stream: stream.stream, origin, after: 0, last: row.seq, rows };
        let stored = self.lake.commit(DEAD_LETTERS, &[letters]).await;
        stored.map(drop).map_err(|error| Failure::Unavailable(error.to_string()))
    }

    fn row(
        &self,
        (log, stream, log_id): (usize, &StreamRows, &Arc<str>),
        seq: u64,
        record: &OutboxRecord,
    ) -> Row {
        let value =
            codec::from_msgpack(&record.payload).unwrap_or_else(|_| record.payload.clone().into());
        let within_milli = stream.stream.log_id.wrapping_add(seq) % 1_000_000;
        let nanos = record.published_at.0.saturating_mul(1_000_000).saturating_add(within_milli);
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
        let error = outcome.as_ref().err().map(|it| verge_lake::lake::one_line(&it.to_string()));
        if let Some(error) = &error {
            tracing::error!(
                sink = self.name,
                error,
                "a sink has failed; its rows wait at the nodes"
            );
            self.store.disconnect();
            self.stored.values_mut().for_each(|(_, is_stale)| *is_stale = true);
        }
        self.view.send_modify(|view| {
            view.failures += u64::from(error.is_some());
            view.error = error;
        });
        outcome.ok()
    }
}
