//! Reads the outbox stream of a webhook or a bridge, and settles its rows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use verge_broker_types::row_marks::RowMarks;
use verge_broker_types::rules::RowSource;
use verge_broker_types::spans::TraceParent;
use verge_connect::web::blocking;
use verge_model::UnixMillis;
use verge_rules::delivery::{Reading, pause_after};
use verge_rules::{Destination, Value, codec};
use verge_storage::outbox_runs::Runs;
use verge_storage::record::{OutboxRecord, Record as _};
use verge_storage::{Batch, LogKey};

use super::backlog::{Backlogs, Outbox};
use super::dead_letters::Letter;

/// How often a reader looks at its empty stream while the node has input.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(100);

/// Most rows and bytes that are read at once.
const PAGE: (usize, usize) = (256, 1 << 20);

pub(super) struct Reader {
    backlogs: Backlogs,
    outbox: Outbox,
    destination: Destination,
    runs: Runs,
    /// The first row that was not read, and the last that is settled.
    next: u64,
    settled: u64,
    /// While it reads ahead, the next row for that; and the rows that were taken from there.
    ahead: Option<u64>,
    taken_ahead: BTreeSet<u64>,
    /// Dead letters that are not stored yet.
    letters: Vec<(u64, Letter)>,
    /// Failed attempts in a row.
    failures: u32,
}

/// One row of a stream.
pub(super) struct Row {
    pub(super) seq: u64,
    pub(super) value: Value,
    pub(super) trace: Option<TraceParent>,
    pub(super) made_at: UnixMillis,
    /// With those of a barrier, `value` is undefined.
    pub(super) marks: RowMarks,
    /// As it is stored.
    pub(super) bytes: Bytes,
}

impl Reader {
    pub(super) fn new(
        backlogs: Backlogs,
        outbox: Outbox,
        destination: Destination,
    ) -> Result<Self, String> {
        let runs = Runs::load(&*outbox.store).map_err(|error| error.to_string())?;
        Ok(Self {
            backlogs,
            outbox,
            destination,
            runs,
            next: 0,
            settled: 0,
            ahead: None,
            taken_ahead: BTreeSet::new(),
            letters: Vec::new(),
            failures: 0,
        })
    }

    /// Says where [`Self::page`] reads from now on.
    pub(super) fn set_reading(&mut self, reading: Reading) {
        self.ahead = (reading == Reading::Ahead).then(|| self.ahead.unwrap_or(self.next));
    }

    /// A row of a page was kept. If it is from ahead, no later page has it.
    pub(super) fn note_taken(&mut self, seq: u64) {
        self.taken_ahead.extend(self.ahead.map(|_| seq));
    }

    /// The next rows, without waiting for any. They are synced first, so that no number is given again
    /// after a power failure. One that cannot be decoded becomes a dead letter.
    pub(super) async fn page(&mut self) -> Result<Vec<Row>, String> {
        let (store, from, log) =
            (Arc::clone(&self.outbox.store), self.ahead.unwrap_or(self.next), self.log());
        let read = move || {
            let first = store.log_bounds(log)?.first;
            let rows = store.read_log(log, from.max(first), PAGE.0, PAGE.1)?;
            if rows.is_empty() { Ok((first, rows)) } else { store.sync().map(|()| (first, rows)) }
        };
        let (first, page) = blocking(move || read().map_err(|error| error.to_string())).await?;
        let mut rows = Vec::new();
        (self.next, self.settled) =
            (self.next.max(first), self.settled.max(first.saturating_sub(1)));
        for (seq, bytes) in page {
            *self.ahead.as_mut().unwrap_or(&mut self.next) = seq + 1;
            if self.taken_ahead.contains(&seq) {
                continue;
            }
            let record = OutboxRecord::decode(&bytes).map_err(|error| error.to_string());
            let read = |OutboxRecord { client_id, published_at: made_at, payload, .. }| {
                let marks = RowMarks::parse(&client_id, made_at);
                let value = match marks.after {
                    Some(_) => Value::Undefined,
                    None => codec::from_msgpack(&payload)?,
                };
                let trace = RowSource::parse(&client_id).trace;
                Ok(Row { seq, value, trace, made_at, marks, bytes: bytes.clone() })
            };
            match record.and_then(read) {
                Ok(row) => rows.push(row),
                Err(cause) => self.give_up((seq, bytes), cause),
            }
        }
        self.taken_ahead = self.taken_ahead.split_off(&self.next);
        Ok(rows)
    }

    /// The first row that was not read in order.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// A row's id, which is the same whenever it is sent.
    pub(super) fn id_of(&self, seq: u64) -> String {
        let (node, stream) = (&self.outbox.store.identity().node_id, self.destination.stream());
        format!("{node}/{:016x}/{stream}/{seq}", self.runs.log_id_of(stream, seq))
    }

    /// Makes a row a dead letter. [`Self::settle`] stores it.
    pub(super) fn give_up(&mut self, (seq, row): (u64, Bytes), reason: String) {
        self.taken_ahead.extend((seq >= self.next).then_some(seq));
        self.letters.push((seq, Letter { reason, row }));
    }

    /// Deletes the rows that were read, but for those from `open` on, and stores the dead letters.
    pub(super) async fn settle(&mut self, open: Option<u64>) -> Result<(), String> {
        let upto = open.map_or(self.next, |open| open.min(self.next)).saturating_sub(1);
        if upto <= self.settled && self.letters.is_empty() {
            return Ok(());
        }
        let (mut batch, to) = (Batch::new(), &self.destination);
        for (seq, letter) in &self.letters {
            self.backlogs.dead_letters.add(to, *seq, letter, &mut batch);
        }
        batch.trim(self.log(), upto);
        self.outbox.commit(batch).await?;
        let rows = self.letters.len() as u64;
        if let Some((_, Letter { reason, .. })) = self.letters.first() {
            tracing::warn!(%to, rows, reason, "rows became dead letters");
        }
        self.backlogs.change(to.stream(), |backlog| backlog.rejected += rows);
        self.settled = upto;
        self.letters.clear();
        Ok(())
    }

    /// Rows go on without those that their clients have left at other nodes.
    pub(super) fn note_order_given_up(&self, barriers: u64) {
        tracing::warn!(to = %self.destination, clients = barriers, "rows are sent before earlier ones of another node");
        self.backlogs.note_order_given_up(barriers);
    }

    /// An attempt has succeeded.
    pub(super) fn note_success(&mut self) {
        self.failures = 0;
        self.backlogs.change(self.destination.stream(), |backlog| backlog.error = None);
    }

    /// Counts a failed attempt. It logs ever fewer of those that follow each other.
    pub(super) fn note_failure(&mut self, cause: String) {
        self.failures = self.failures.saturating_add(1);
        if self.failures.is_power_of_two() {
            tracing::warn!(to = %self.destination, cause, "an attempt has failed, and will be repeated");
        }
        self.backlogs.note_failure(&self.destination, cause);
    }

    /// Counts a failed attempt, and waits for the next.
    pub(super) async fn back_off(&mut self, cause: String) {
        self.note_failure(cause);
        sleep(pause_after(self.failures)).await;
    }

    fn log(&self) -> LogKey {
        LogKey::Outbox { stream: self.destination.stream() }
    }
}
