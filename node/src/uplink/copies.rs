//! Keeps the batches that were sent to the cloud tier for `uplink.keep_sent`.
//!
//! Only the time that the node runs counts, so that no wrong clock discards them.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use verge_mesh_proto::uplink::decode_rows;
use verge_model::{Millis, Now, UnixMillis};
use verge_storage::record::Record as _;
use verge_storage::sent_rows::{Limits, SentRows};
use verge_storage::{Batch, Store, StoreError};

#[derive(Default)]
pub(super) struct Copies {
    pub(super) limits: Limits,
    streams: BTreeMap<u16, Kept>,
    writes: Batch,
    /// When the next ones expire.
    due: Option<Millis>,
}

struct Kept {
    sent: SentRows,
    /// Where its own time began in this process.
    origin: Option<Now>,
}

impl Kept {
    fn time(&mut self, now: Now) -> UnixMillis {
        let wall = self.sent.last_opened_at().unwrap_or(now.wall);
        let origin = self.origin.get_or_insert(Now { wall, ..now });
        origin.wall + now.mono.since(origin.mono)
    }
}

impl Copies {
    pub(super) fn load(&mut self, store: &dyn Store, stream: u16) -> Result<&SentRows, StoreError> {
        if !self.streams.contains_key(&stream) {
            let loaded = SentRows::load(store, stream)?;
            self.due = loaded.first().map(|_| Millis(0)).or(self.due);
            self.streams.insert(stream, Kept { sent: loaded, origin: None });
        }
        Ok(&self.streams[&stream].sent)
    }

    pub(super) fn of(&self, stream: u16) -> Option<&SentRows> {
        self.streams.get(&stream).map(|kept| &kept.sent)
    }

    pub(super) fn add(&mut self, stream: u16, rows: RangeInclusive<u64>, copy: Bytes, now: Now) {
        if let Some(kept) = self.streams.get_mut(&stream) {
            let time = kept.time(now);
            kept.sent.add((rows, copy), self.limits, time, &mut self.writes);
            self.expire(self.limits, now);
        }
    }

    /// Makes room on a full disk.
    pub(super) fn clear(&mut self, now: Now) {
        self.expire(Limits::default(), now);
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.due
    }

    pub(super) fn handle_timeout(&mut self, now: Now) {
        if self.due.is_some_and(|due| due <= now.mono) {
            self.expire(self.limits, now);
        }
    }

    pub(super) fn poll_writes(&mut self) -> Option<Batch> {
        (!self.writes.is_empty()).then(|| std::mem::take(&mut self.writes))
    }

    fn expire(&mut self, limits: Limits, now: Now) {
        let left = self.streams.values_mut().filter_map(|kept| {
            let time = kept.time(now);
            Some(kept.sent.expire(limits, time, &mut self.writes)?.since(time))
        });
        self.due = left.min().map(|left| now.mono + left);
    }
}

/// The kept rows of a range, within limits, and the end of the part that they cover.
pub(super) fn read(
    (sent, store): (&SentRows, &dyn Store),
    range: Range<u64>,
    rows_max: usize,
    bytes_max: usize,
) -> Result<(Vec<(u64, Bytes)>, u64), StoreError> {
    let (mut rows, mut next, mut bytes, mut last) = (Vec::new(), range.start, 0, range.end - 1);
    sent.read(store, range.start, |copy| {
        // The cloud tier counts the rows of a damaged copy as missing.
        let raw = zstd::decode_all(copy).unwrap_or_default();
        for (seq, record) in decode_rows(&raw, 1, u64::MAX).unwrap_or_default() {
            if seq >= range.end {
                return false;
            } else if seq >= next {
                let row = record.encode();
                (next, bytes) = (seq + 1, bytes + row.len());
                rows.push((seq, row));
                if rows.len() >= rows_max || bytes >= bytes_max {
                    last = seq;
                    return false;
                }
            }
        }
        true
    })?;
    Ok((rows, last))
}
