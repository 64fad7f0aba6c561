//! The batches of several streams in one frame, arranged for a compressor.
//!
//! The lake and each sink have a stream of their own, whose rows mostly repeat the same messages. A bundle
//! has the rows of all in the order of their time, so that a repetition is near its original, and their
//! numbers apart, as differences. [`Queue`] decides which rows go together. The driver compresses.

mod queue;
mod text;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{ClientId, Incarnation, MessageId, NodeId, NodeKey, UnixMillis};
use verge_storage::record::{OutboxRecord, Record as _};

pub use self::queue::{Next, Queue};
use self::text::Part;
use super::{BATCH_ROWS_MAX, Batch, StreamKey, decode_rows, encode_rows};

/// Most bytes of a bundle before compression.
pub const BUNDLE_BYTES_MAX: usize = 6 << 20;

/// Most batches of a bundle.
const BATCHES_MAX: usize = 64;

/// A batch with its rows decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rows {
    head: Head,
    first: u64,
    last: u64,
    rows: Vec<(u64, OutboxRecord)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    stream: StreamKey,
    origin_id: NodeId,
    name: String,
}

impl Rows {
    /// The rows of `batch`, whose bytes are `raw` before compression.
    #[must_use]
    pub fn of(batch: &Batch, raw: &[u8]) -> Option<Self> {
        let Batch { stream, origin_id, name, first, last, .. } = batch.clone();
        let rows = decode_rows(raw, first, last).ok().filter(|it| it.len() <= BATCH_ROWS_MAX)?;
        Some(Self { head: Head { stream, origin_id, name }, first, last, rows })
    }

    #[must_use]
    pub fn stream(&self) -> StreamKey {
        self.head.stream
    }

    /// The batch, with what `compress` makes of its rows in this `encoding`.
    pub fn into_batch(
        self,
        encoding: u8,
        compress: impl FnOnce(&[u8]) -> Option<Bytes>,
    ) -> Option<Batch> {
        let Self { head: Head { stream, origin_id, name }, first, last, rows } = self;
        let raw = encode_rows(&Vec::from_iter(rows.iter().map(|(seq, it)| (*seq, it.encode()))));
        let (raw_len, bytes) = (raw.len().try_into().ok()?, compress(&raw)?);
        Some(Batch { stream, origin_id, name, first, last, encoding, raw_len, bytes })
    }
}

/// What repeats from row to row.
#[derive(Serialize, Deserialize)]
struct Text {
    batch: u8,
    node: NodeKey,
    incarnation: Incarnation,
    qos: u8,
    client_id: ClientId,
    topic: Arc<str>,
    payload: Vec<Part>,
}

/// Differences: from the next sequence of the row's batch, and from the row before it in the bundle.
#[derive(Serialize, Deserialize)]
struct Steps {
    seq: u64,
    id: i64,
    time: i64,
}

/// Writes a bundle: the number of batches and their heads, the number of rows and their texts, each
/// batch's range, and each row's steps.
#[must_use]
pub fn encode(batches: &[Rows]) -> Vec<u8> {
    fn write(out: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
        postcard::to_extend(value, out).expect("rows can be written into memory that grows")
    }
    let mut out = write(Vec::new(), &Vec::from_iter(batches.iter().map(|it| &it.head)));
    out = write(out, &batches.iter().map(|it| it.rows.len()).sum::<usize>());
    let mut numbers = Vec::new();
    for batch in batches {
        numbers = write(numbers, &(batch.first, batch.last - batch.first));
    }
    let mut rests = Vec::from_iter(batches.iter().map(|it| (it.first, it.rows.as_slice())));
    let (mut id, mut time) = (0, 0);
    loop {
        let firsts = rests.iter().zip(0_u8..).filter_map(|((_, rows), batch)| {
            rows.first().map(|(_, record)| (record.published_at, record.id.seq, batch))
        });
        let Some((.., batch)) = firsts.min() else { break };
        let (next, rows) = &mut rests[usize::from(batch)];
        let Some((seq, record)) = rows.split_off_first() else { break };
        let text = Text {
            batch,
            node: record.id.node,
            incarnation: record.id.incarnation,
            qos: record.qos,
            client_id: record.client_id.clone(),
            topic: Arc::clone(&record.topic),
            payload: text::split(&record.payload),
        };
        let steps = Steps {
            seq: seq - *next,
            id: record.id.seq.wrapping_sub(id).cast_signed(),
            time: record.published_at.0.wrapping_sub(time).cast_signed(),
        };
        (out, numbers) = (write(out, &text), write(numbers, &steps));
        (*next, id, time) = (seq.saturating_add(1), record.id.seq, record.published_at.0);
    }
    out.append(&mut numbers);
    out
}

/// The inverse of [`encode`]; `None` if the bytes are no bundle.
#[must_use]
pub fn decode(mut bytes: &[u8]) -> Option<Vec<Rows>> {
    fn read<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Option<T> {
        let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
        *bytes = rest;
        Some(value)
    }
    let count = read::<usize>(&mut bytes).filter(|it| *it <= BATCHES_MAX)?;
    let heads: Vec<Head> = (0..count).map(|_| read(&mut bytes)).collect::<Option<_>>()?;
    let rows = read::<usize>(&mut bytes).filter(|it| *it <= count * BATCH_ROWS_MAX)?;
    let mut records = Vec::new();
    for _ in 0..rows {
        let Text { batch, node, incarnation, qos, client_id, topic, payload } = read(&mut bytes)?;
        let (id, published_at) = (MessageId { node, incarnation, seq: 0 }, UnixMillis(0));
        let payload = text::join(&payload);
        records.push((batch, OutboxRecord { id, published_at, client_id, topic, qos, payload }));
    }
    let mut batches = Vec::new();
    for head in heads {
        let (first, more): (u64, u64) = read(&mut bytes)?;
        batches.push(Rows { head, first, last: first.checked_add(more)?, rows: Vec::new() });
    }
    let (mut id, mut time) = (0_u64, 0_u64);
    for (batch, mut record) in records {
        let (steps, batch) = (read::<Steps>(&mut bytes)?, batches.get_mut(usize::from(batch))?);
        let next = batch.rows.last().map_or(Some(batch.first), |(seq, _)| seq.checked_add(1))?;
        let seq = next.checked_add(steps.seq).filter(|it| *it <= batch.last)?;
        (id, time) = (id.wrapping_add_signed(steps.id), time.wrapping_add_signed(steps.time));
        (record.id.seq, record.published_at) = (id, UnixMillis(time));
        batch.rows.push((seq, record));
    }
    bytes.is_empty().then_some(batches)
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    pub(super) fn key(stream: u16) -> StreamKey {
        StreamKey { origin: NodeKey(1), log_id: 2, stream }
    }

    /// Row `n` has the time `n * pace`, and 100 bytes of payload.
    pub(super) fn rows(stream: u16, range: RangeInclusive<u64>, pace: u64) -> Rows {
        let name = if stream == 0 { "messages".to_owned() } else { format!("sink:s{stream}") };
        let record = |seq| OutboxRecord {
            id: MessageId { node: NodeKey(1), incarnation: 3, seq: seq * 3 + u64::from(stream) },
            published_at: UnixMillis(seq * pace),
            client_id: "v".into(),
            topic: "a".into(),
            qos: 1,
            payload: format!("{seq:0100}").into(),
        };
        Rows {
            head: Head { stream: key(stream), origin_id: "u".parse().unwrap(), name },
            first: *range.start(),
            last: *range.end(),
            rows: range.map(|seq| (seq, record(seq))).collect(),
        }
    }

    #[test]
    fn batches_with_gaps_and_a_clock_that_jumps_are_restored() {
        let mut batches = vec![rows(0, 5..=40, 10), rows(1, 1..=9, 70), rows(0, 41..=44, 1)];
        batches[0].rows.retain(|(seq, _)| seq % 5 != 0);
        batches[1].rows[3].1.published_at = UnixMillis(u64::MAX);
        batches.push(Rows { rows: Vec::new(), ..rows(2, 1..=3, 1) });
        assert_eq!(decode(&encode(&batches)), Some(batches));
    }

    #[test]
    fn security_a_damaged_bundle_is_refused_or_gives_rows_in_their_range() {
        let whole = encode(&[rows(0, 1..=3, 10), rows(1, 7..=8, 10)]);
        for at in 0..whole.len() {
            assert_eq!(decode(&whole[..at]), None);
            for byte in [0, 1, 0x7f, 0xff] {
                let mut damaged = whole.clone();
                damaged[at] = byte;
                for it in decode(&damaged).unwrap_or_default() {
                    let batch = it.into_batch(0, |raw| Some(Bytes::copy_from_slice(raw))).unwrap();
                    assert!(decode_rows(&batch.bytes, batch.first, batch.last).is_ok());
                }
            }
        }
    }
}
