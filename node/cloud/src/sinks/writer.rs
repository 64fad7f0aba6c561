//! Writes the rows of logs to a store once each, and sets aside those that it rejects.

mod progress;
mod replay;
mod search;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use verge_broker_types::row_marks::RowMarks;
use verge_broker_types::rules::RowSource;
use verge_broker_types::spans::{Span, Spans, Step};
use verge_config::dataflow::SinkSection;
use verge_lake::delta::DeltaSink;
use verge_lake::ingest::StreamRows;
use verge_mesh_proto::uplink::StreamKey;
use verge_model::{NodeId, UnixMillis};
use verge_rules::Template;
use verge_runtime::clock::{instant, wall};
use verge_runtime::stall::Stall;
use verge_sinks::sink::{Failure, Progress, Row, Sink, within};
use verge_storage::record::OutboxRecord;

pub(super) use self::progress::Offered;
use self::progress::Stored;
use super::order::{Merged, Place};
use super::{Gaps, SinkView};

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
    order_field: Option<String>,
    /// The field that makes a Kafka tombstone if it is null.
    value_field: Option<String>,
    spans: Arc<Spans>,
    timeout: Duration,
    lake: DeltaSink,
    view: watch::Sender<SinkView>,
    stall: Stall,
    gaps: Gaps,
    stored: BTreeMap<String, Stored>,
    /// The log that was written last, and the one that was so at the last [check](Self::verify).
    latest: Option<String>,
    witness: Option<String>,
    has_gone_back: bool,
    /// The last dead letter of each log, once the lake has been asked.
    letters: Option<BTreeMap<String, u64>>,
    replays: replay::Replays,
    /// Rows beyond the progress that are dead letters, or were stored during a search.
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
        (view, stall, gaps): (watch::Sender<SinkView>, Stall, Gaps),
    ) -> Self {
        let (name, id_field) = (section.name.clone(), section.id_field.clone());
        Self {
            store,
            name,
            id_field,
            trace_field: section.trace_field.clone(),
            order_field: section.order_field.clone(),
            value_field: (Template::parse(&section.value).ok())
                .and_then(|it| it.only_field().map(str::to_owned)),
            spans,
            timeout: section.timeout.0.0,
            lake,
            view,
            stall,
            gaps,
            stored: BTreeMap::new(),
            latest: None,
            witness: None,
            has_gone_back: false,
            letters: None,
            replays: <_>::default(),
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

    /// Stores the merged rows that are not stored yet.
    pub(super) async fn commit(
        &mut self,
        group: &[StreamRows],
        merged: &Merged,
    ) -> Result<(), Unstored> {
        self.note_busy();
        let outcome = self.try_commit(group, merged).await;
        let is_undecided = matches!(outcome, Err(Failure::Refused(_)));
        let mark = |it: &StreamRows| {
            Some((it.stream, self.stored.get(&self.log_name(&it.origin, it.stream))?.last))
        };
        let unstored = match is_undecided {
            true => Unstored::Undecided(group.iter().filter_map(mark).collect()),
            false => Unstored::Outage,
        };
        self.note(outcome).ok_or(unstored)
    }

    async fn try_commit(&mut self, group: &[StreamRows], merged: &Merged) -> Result<(), Failure> {
        if let Some(latest) = self.latest.clone() {
            self.last_stored(&latest).await?;
        }
        let (mut logs, mut before, mut ids) = (Vec::new(), Vec::new(), Vec::new());
        for stream in group {
            let log = self.log_name(&stream.origin, stream.stream);
            before.push(self.last_stored(&log).await?);
            ids.push(log_id(&stream.origin, stream.stream));
            logs.push(log);
        }
        let new = merged.rows.iter().filter_map(|&Place { log, row, order }| {
            let (seq, record) = &group[log].rows[row];
            (*seq > before[log])
                .then(|| self.row((log, &group[log], &ids[log]), (*seq, order), record))
        });
        let rows = Vec::from_iter(new);
        self.write_all((group, &logs), &rows, &merged.ends).await?;
        for ((stream, before), end) in group.iter().zip(before).zip(&merged.ends) {
            self.count_missing(stream, before, *end);
        }
        Ok(())
    }

    /// The last write moves each log to its end, also past barriers and missing rows.
    async fn write_all(
        &mut self,
        (group, logs): (&[StreamRows], &[String]),
        rows: &[Row],
        ends: &[u64],
    ) -> Result<(), Failure> {
        let ends = Vec::from_iter(
            group.iter().zip(ends).map(|(it, end)| if *end > it.after { *end } else { 0 }),
        );
        if rows.is_empty() {
            return self.write(rows, logs, &ends).await;
        }
        let mut rest = rows;
        while !rest.is_empty() {
            let (size, began) = (fitting(&rest[..self.rows.min(rest.len())]), instant());
            match self
                .write(&rest[..size], logs, if size == rest.len() { &ends } else { &[] })
                .await
            {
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
                Err(failure) => self.find_fault((group, logs), (rest, size), failure).await?,
            }
        }
        Ok(())
    }

    /// Writes those of `covered` that are not settled, and moves the progress past all, and at least to `ends`.
    async fn write(
        &mut self,
        covered: &[Row],
        logs: &[String],
        ends: &[u64],
    ) -> Result<(), Failure> {
        let mut ends = ends.to_vec();
        ends.resize(logs.len(), 0);
        covered.iter().for_each(|row| ends[row.log] = ends[row.log].max(row.seq));
        let step = |(log, last): (&String, u64)| {
            let after = self.stored.get(log)?.last;
            (last > after).then(|| Progress::new(log.clone(), after, last))
        };
        let progress = Vec::from_iter(logs.iter().zip(ends).filter_map(step));
        if progress.is_empty() {
            return Ok(());
        }
        let rows = self.unsettled(covered);
        within(self.timeout, self.store.write(&rows, &progress)).await?;
        self.note_stored(&rows);
        for Progress { log, last, .. } in progress {
            self.stored.entry(log.clone()).and_modify(|it| it.last = last);
            self.latest = Some(log);
        }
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

    fn row(
        &self,
        (log, stream, log_id): (usize, &StreamRows, &Arc<str>),
        (seq, order): (u64, u64),
        record: &OutboxRecord,
    ) -> Row {
        let nanos = nanos_of(record.published_at, stream.stream.log_id, seq);
        let trace = RowSource::parse(&record.client_id).trace;
        let mut row = Row::new((log, Arc::clone(log_id)), seq, nanos, record.payload.clone());
        let marks = RowMarks::parse(&record.client_id, record.published_at);
        (row.trace, row.reach_ms) = (trace, marks.reach_ms);
        if let Some(name) = &self.value_field
            && let undefined @ 1.. = marks.undefined
        {
            row.remove_if_undefined(name, undefined);
        }
        let id = self.id_field.clone().map(|name| (name, row.id()));
        let trace = trace.and_then(|trace| Some((self.trace_field.clone()?, trace.to_string())));
        row.extend(id.into_iter().chain(trace));
        self.order_field.iter().for_each(|name| row.add_number(name, order));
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
    fn reset(&mut self) {
        self.store.disconnect();
        self.stored.values_mut().for_each(|it| it.is_current = false);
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

/// `NODE/LOG`
fn log_id(origin: &NodeId, stream: StreamKey) -> Arc<str> {
    format!("{origin}/{:016x}", stream.log_id).into()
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
