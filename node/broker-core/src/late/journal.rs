//! Stores the messages that a node accepts while it is [cut off](super::Notices::is_cut_off), so that their
//! backfill survives a restart and a partition that outlasts the memory.
//!
//! A row is written in the batch that accepts its message, and again in each batch that backfills it. Rows
//! are deleted a segment at a time: all when the links have been back for a while, the oldest at the limit.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use verge_broker_types::message::{message_from_record, message_to_record};
use verge_model::{Class, Extent, NodeKey, UnixMillis};
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::record::MessageRecord;
use verge_storage::{Batch, Family, Op, Store, StoreError, meta};

use super::recent::Kept;
use super::timeline::{Moment, Reading};
use crate::shard::api::Ticket;

/// A segment is read in one turn: a few milliseconds.
const SEGMENT_ROWS: u16 = 1_024;
const SEGMENT_BYTES: usize = 1024 * 1024;

/// The place of a row. Those of a class sort in the order in which a shard accepted them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowId {
    segment: u64,
    index: u16,
}

impl RowId {
    pub(super) fn next(self) -> Self {
        Self { index: self.index + 1, ..self }
    }

    fn key(self) -> KeyBuf {
        prefix_of(self.segment).into_iter().chain(self.index.to_be_bytes()).collect()
    }

    fn of_key(key: &[u8]) -> Option<Self> {
        let (segment, index) = key.strip_prefix(meta::BACKFILL.prefix)?.split_first_chunk()?;
        let index = u16::from_be_bytes(index.try_into().ok()?);
        (index < SEGMENT_ROWS).then(|| Self { segment: u64::from_be_bytes(*segment), index })
    }
}

fn prefix_of(segment: u64) -> KeyBuf {
    meta::BACKFILL.prefix.iter().copied().chain(segment.to_be_bytes()).collect()
}

/// What a restart needs to know of the time when a row was written.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) written: Reading,
    /// Every message that was accepted after this has a row.
    pub(super) complete_after: Moment,
    pub(super) shard: u16,
}

#[derive(Debug, Serialize, Deserialize)]
struct Row {
    stamp: Stamp,
    accepted: Moment,
    message: MessageRecord,
    extent: Extent,
    sent: Vec<NodeKey>,
    groups: Vec<Arc<str>>,
}

impl Row {
    fn decode(key: &[u8], value: &[u8]) -> Option<(RowId, Self)> {
        let decoded = RowId::of_key(key).zip(postcard::from_bytes(value).ok());
        if decoded.is_none() {
            tracing::error!("a message that was stored for backfill is damaged");
        }
        decoded
    }

    fn into_kept(self) -> Option<Kept> {
        let Self { accepted, message, extent, sent, groups, .. } = self;
        let message = Arc::new(message_from_record(message).ok()?);
        Some(Kept { message, extent, at: accepted, sent: sent.into(), groups })
    }
}

/// Writes a row, and returns its size.
fn put(id: RowId, kept: &Kept, stamp: Stamp, batch: &mut Batch) -> usize {
    let row = Row {
        stamp,
        accepted: kept.at,
        message: message_to_record(&kept.message),
        extent: kept.extent,
        sent: kept.sent.to_vec(),
        groups: kept.groups.clone(),
    };
    let (key, value) = (id.key(), postcard::to_stdvec(&row).expect("a message can be encoded"));
    let bytes = key.len() + value.len();
    batch.push(Op::Put { family: Family::Meta, key, value: value.into() });
    bytes
}

/// Calls `each` with the rows of a range. Those that are damaged are left out.
pub(super) fn scan(
    store: &dyn Store,
    range: KeyRange,
    mut each: impl FnMut(&[u8], &[u8]),
) -> Result<(), StoreError> {
    let mut rest = Some(range);
    while let Some(range) = rest {
        let page = store.scan(Family::Meta, &range, usize::MAX)?;
        page.rows.iter().for_each(|(key, value)| each(key, value));
        rest = page.rest;
    }
    Ok(())
}

#[derive(Debug)]
struct Segment {
    /// The place after its last row.
    end: RowId,
    bytes: usize,
    /// When its last message was accepted.
    newest: Moment,
}

/// The rows of one class in one shard.
#[derive(Debug, Default)]
pub(super) struct Journal {
    segments: VecDeque<Segment>,
    bytes: usize,
    rows: u64,
    /// The writes that the store may not have yet, oldest first.
    uncommitted: VecDeque<Write>,
}

#[derive(Debug)]
struct Write {
    id: RowId,
    kept: Kept,
    /// It is in this batch or an earlier one.
    batch: Option<Ticket>,
}

impl Journal {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    /// The place after the last row.
    pub(super) fn end(&self) -> RowId {
        self.segments.back().map(|segment| segment.end).unwrap_or_default()
    }

    /// When the last message was accepted.
    pub(super) fn newest(&self) -> Option<Moment> {
        self.segments.back().map(|segment| segment.newest)
    }

    /// Takes in the segments of another shard's journal.
    pub(super) fn merge(&mut self, other: Self) {
        (self.bytes, self.rows) = (self.bytes + other.bytes, self.rows + other.rows);
        self.segments.extend(other.segments);
        self.segments.make_contiguous().sort_unstable_by_key(|segment| segment.end);
        let mut newest = Moment::default();
        for segment in &mut self.segments {
            newest = newest.max(segment.newest);
            segment.newest = newest;
        }
    }

    /// A place before all rows of messages that were accepted since then.
    pub(super) fn start_of(&self, since: Moment) -> RowId {
        let first = self.segments.iter().find(|segment| segment.newest >= since);
        first.map_or(self.end(), |segment| RowId { index: 0, ..segment.end })
    }

    /// Adds a row. `new_segment` gives a number above all that the node has used.
    pub(super) fn append(
        &mut self,
        kept: &Kept,
        stamp: Stamp,
        new_segment: impl FnOnce() -> u64,
        batch: &mut Batch,
    ) -> RowId {
        let has_room =
            |last: &&Segment| last.end.index < SEGMENT_ROWS && last.bytes < SEGMENT_BYTES;
        let open = self.segments.back().filter(has_room);
        let id = open.map_or_else(|| RowId { segment: new_segment(), index: 0 }, |last| last.end);
        self.count(id, put(id, kept, stamp, batch), kept.at);
        self.uncommitted.push_back(Write { id, kept: kept.clone(), batch: None });
        id
    }

    /// Stores who has had a message, unless its row has been deleted.
    pub(super) fn rewrite(&mut self, id: RowId, kept: &Kept, stamp: Stamp, batch: &mut Batch) {
        if self.segments.front().is_some_and(|first| first.end.segment <= id.segment) {
            put(id, kept, stamp, batch);
            self.uncommitted.push_back(Write { id, kept: kept.clone(), batch: None });
        }
    }

    /// The batch `done` is committed, and all writes so far are in batches up to `last`.
    pub(super) fn committed(&mut self, done: Ticket, last: Ticket) {
        let recent = self.uncommitted.iter_mut().rev().take_while(|write| write.batch.is_none());
        recent.for_each(|write| write.batch = Some(last));
        while self.uncommitted.pop_front_if(|write| write.batch <= Some(done)).is_some() {}
        if self.uncommitted.is_empty() {
            self.uncommitted.shrink_to(SEGMENT_ROWS.into());
        }
    }

    /// A batch has failed, so only the store tells which messages were accepted.
    pub(super) fn distrust_uncommitted(&mut self) {
        self.uncommitted.clear();
    }

    /// Takes from `range` its part in the first segment that it touches, and reads those messages.
    pub(super) fn read(
        &self,
        range: &mut Range<RowId>,
        store: &dyn Store,
    ) -> Result<BTreeMap<RowId, Kept>, StoreError> {
        let segment = self.segments.iter().find(|segment| segment.end > range.start);
        let end = segment.map_or(range.end, |segment| segment.end.min(range.end));
        let start = std::mem::replace(&mut range.start, end);
        let Some(segment) = segment else { return Ok(BTreeMap::new()) };
        let mut messages = BTreeMap::new();
        let keys = KeyRange::prefix(&prefix_of(segment.end.segment));
        scan(store, keys, |key, value| {
            let row = Row::decode(key, value).filter(|(id, _)| (start..end).contains(id));
            messages.extend(row.and_then(|(id, row)| Some((id, row.into_kept()?))));
        })?;
        let later = self.uncommitted.iter().filter(|write| (start..end).contains(&write.id));
        messages.extend(later.map(|write| (write.id, write.kept.clone())));
        Ok(messages)
    }

    /// Deletes the oldest segment, and returns when its last message was accepted.
    pub(super) fn delete_oldest(&mut self, batch: &mut Batch) -> Option<Moment> {
        let Segment { end, bytes, newest } = self.segments.pop_front()?;
        self.bytes -= bytes;
        self.rows -= u64::from(end.index);
        batch.push(Op::DeletePrefix { family: Family::Meta, prefix: prefix_of(end.segment) });
        Some(newest)
    }

    fn count(&mut self, id: RowId, bytes: usize, accepted: Moment) {
        if self.segments.back().is_none_or(|last| last.end.segment != id.segment) {
            let end = RowId { index: 0, ..id };
            self.segments.push_back(Segment { end, bytes: 0, newest: accepted });
        }
        let last = self.segments.back_mut().expect("there is one");
        self.rows += u64::from(id.next().index - last.end.index);
        self.bytes += bytes;
        last.bytes += bytes;
        (last.end, last.newest) = (id.next(), last.newest.max(accepted));
    }
}

/// What earlier incarnations left.
#[derive(Debug, Default)]
pub(super) struct Restored {
    /// By shard and class.
    pub(super) journals: BTreeMap<u16, [Journal; Class::ALL.len()]>,
    pub(super) last: Option<Reading>,
    pub(super) complete_after: Option<Moment>,
}

impl Restored {
    /// `correct` turns a stored wall time into one by today's clock.
    pub(super) fn read(store: &dyn Store, correct: impl Fn(UnixMillis) -> UnixMillis) -> Self {
        let mut this = Self::default();
        let scanned = scan(store, KeyRange::prefix(meta::BACKFILL.prefix), |key, value| {
            let Some((id, row)) = Row::decode(key, value) else { return };
            let of_shard = this.journals.entry(row.stamp.shard).or_default();
            let Some(journal) = of_shard.get_mut(row.message.class as usize) else { return };
            journal.count(id, key.len() + value.len(), row.accepted);
            this.last = this.last.max(Some(row.stamp.written));
            this.complete_after = this.complete_after.max(Some(row.stamp.complete_after));
        });
        if let Err(error) = scanned {
            tracing::error!(%error, "the messages that were stored for backfill cannot be read");
            this.complete_after = None;
        }
        this.last = this.last.map(|last| Reading { wall: correct(last.wall), ..last });
        this
    }
}
