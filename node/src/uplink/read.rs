//! Reads the rows of one batch, on a thread that may block.

use std::ops::Range;

use bytes::Bytes;
use verge_broker_types::row_marks::Corrections;
use verge_mesh_proto::uplink::{ENCODING_ZSTD_ROWS, EncodedRows, encode_rows};
use verge_storage::record::{OutboxRecord, Record as _};
use verge_storage::sent_rows::SentRows;
use verge_storage::{LogKey, Store, StoreError};

/// zstd's level: above it, time grows faster than the batch shrinks.
const COMPRESSION_LEVEL: i32 = 3;

pub(super) struct Request {
    pub(super) log: LogKey,
    pub(super) range: Range<u64>,
    pub(super) rows_max: usize,
    pub(super) bytes_max: usize,
    pub(super) corrections: Corrections,
    /// Where to look for rows that the log no longer has.
    pub(super) sent: Option<SentRows>,
}

impl Request {
    /// Reads and compresses rows; `None` if there are none.
    ///
    /// They are synced first, whatever their promise: the sequence of a row that a power failure takes is given to
    /// another, which the cloud tier would pass over as one that it has.
    pub(super) fn run(&self, store: &dyn Store) -> Result<Option<EncodedRows>, StoreError> {
        let Self { log, ref range, rows_max, bytes_max, .. } = *self;
        let trimmed = range.start..range.end.min(store.log_bounds(log)?.first);
        let (mut rows, last) = match self.sent.as_ref().filter(|_| !trimmed.is_empty()) {
            Some(sent) => super::copies::read((sent, store), trimmed, rows_max, bytes_max)?,
            None => {
                let mut rows = store.read_log(log, range.start, rows_max, bytes_max)?;
                // The copies above were made of corrected rows.
                rows.iter_mut().for_each(|(_, row)| self.correct(row));
                // If the outbox's bound has dropped the rest of the range, the batch is empty.
                let Some(last) = rows.last().map(|(last, _)| (range.end - 1).min(*last)) else {
                    return Ok(None);
                };
                (rows, last)
            }
        };
        rows.retain(|(seq, _)| *seq <= last);
        store.sync()?;
        let raw = encode_rows(&rows);
        let io = |detail: String| StoreError::Io { detail };
        let raw_len = u32::try_from(raw.len()).map_err(|error| io(error.to_string()))?;
        let packed =
            zstd::bulk::compress(&raw, COMPRESSION_LEVEL).map_err(|error| io(error.to_string()))?;
        let bytes = Bytes::from(packed);
        Ok(Some(EncodedRows { last, encoding: ENCODING_ZSTD_ROWS, raw_len, bytes }))
    }

    fn correct(&self, row: &mut Bytes) {
        if !self.corrections.spans.is_empty()
            && let Ok(record) = OutboxRecord::decode(row)
        {
            *row = OutboxRecord { client_id: self.corrections.apply(&record), ..record }.encode();
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_mesh_proto::uplink::decode_rows;
    use verge_model::{MessageId, NodeKey, UnixMillis};
    use verge_storage::memory::Crash;
    use verge_storage::sent_rows::Limits;
    use verge_storage::{Batch, MemoryStore};

    use super::*;

    const LOG: LogKey = LogKey::Outbox { stream: 5 };

    fn record(seq: u64, client_id: &str) -> OutboxRecord {
        OutboxRecord {
            id: MessageId { node: NodeKey(1), incarnation: 1, seq },
            published_at: UnixMillis(seq),
            client_id: client_id.into(),
            topic: "a".into(),
            qos: 1,
            payload: Bytes::from_static(b"x"),
        }
    }

    fn store_with(client_ids: &[&str]) -> MemoryStore {
        let (store, mut batch) = (MemoryStore::new(&"r-1".parse().unwrap(), 7), Batch::new());
        (1..).zip(client_ids).for_each(|(seq, id)| batch.append_outbox(5, &record(seq, id)));
        store.commit(&[batch], false).unwrap();
        store
    }

    fn request(range: Range<u64>) -> Request {
        Request {
            log: LOG,
            range,
            rows_max: 3,
            bytes_max: 1 << 20,
            corrections: Corrections::default(),
            sent: None,
        }
    }

    fn rows(read: &EncodedRows) -> Vec<(u64, OutboxRecord)> {
        let raw = zstd::bulk::decompress(&read.bytes, read.raw_len as usize).unwrap();
        decode_rows(&raw, 1, read.last).unwrap()
    }

    #[test]
    fn rows_are_read_in_order_and_unpack_as_written() {
        let store = store_with(&["v"; 5]);
        let read = request(2..9).run(&store).unwrap().unwrap();
        assert_eq!(
            (read.last, rows(&read)),
            (4, [2, 3, 4].map(|seq| (seq, record(seq, "v"))).into())
        );
        assert_eq!(request(6..9).run(&store).unwrap(), None);

        let disk = store.durable_copy(Crash::Power);
        let store = MemoryStore::open(disk, &store.identity().node_id, 7).unwrap();
        assert!(
            store.log_bounds(LOG).unwrap().next > read.last,
            "what has left is not numbered again"
        );
    }

    #[test]
    fn only_rows_of_this_incarnation_from_before_its_first_link_are_corrected() {
        use verge_broker_types::row_marks::Correction;
        let store = store_with(&["r", "r\t1", "r"]);
        let sent = |incarnation| {
            let spans = vec![Correction { end: 3, micros: 5_000 }];
            let request =
                Request { corrections: Corrections { incarnation, spans }, ..request(1..9) };
            let read = request.run(&store).unwrap().unwrap();
            Vec::from_iter(rows(&read).into_iter().map(|(_, it)| it.client_id.to_string()))
        };
        assert_eq!([1, 2].map(sent), [["r\t5000", "r\t5001", "r"], ["r", "r\t1", "r"]]);
    }

    #[test]
    fn trimmed_rows_come_from_their_copies_and_the_others_as_a_gap() {
        let (store, mut batch) = (store_with(&["v"; 9]), Batch::new());
        let mut sent = SentRows::load(&store, 5).unwrap();
        let limits = Limits { age: std::time::Duration::from_secs(60), bytes: 1 << 20 };
        for from in [3, 4] {
            let read = request(from..9).run(&store).unwrap().unwrap();
            sent.add((from..=read.last, read.bytes), limits, UnixMillis(0), &mut batch);
        }
        batch.trim(LOG, 8);
        store.commit(&[batch], false).unwrap();
        let read = |from| {
            let request = Request { sent: Some(sent.clone()), ..request(from..u64::MAX) };
            let read = request.run(&store).unwrap().unwrap();
            (Vec::from_iter(rows(&read).into_iter().map(|(seq, _)| seq)), read.last)
        };
        assert_eq!(
            [1, 6, 7, 9].map(read),
            [(vec![3, 4, 5], 5), (vec![6], 8), (vec![], 8), (vec![9], 9)]
        );
    }
}
