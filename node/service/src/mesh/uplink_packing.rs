//! Sends a link's uplink batches as [bundles](verge_mesh_proto::uplink::bundle), each compressed against
//! those that have just gone before it.
//!
//! With that history as zstd's prefix, a message also crosses once if its rows leave at different
//! times, and so does what successive bundles have in common.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_mesh_proto::uplink::bundle::{self, BUNDLE_BYTES_MAX, Next, Queue, Rows};
use verge_mesh_proto::uplink::{Batch, ENCODING_ZSTD_ROWS, Frame, StreamKey};
use verge_model::Millis;
use zstd::zstd_safe::{CCtx, CParameter, DCtx, compress_bound};

/// The first byte of a packed frame, where the others have their version.
const PACKED: u8 = 0x81;

/// The most history that either end keeps.
const BYTES_MAX: usize = 256 << 10;

/// Older history is only kept up to [`BYTES_MIN`], because each bundle costs CPU for all of it.
/// The streams of one node are about a commit interval apart.
const AGE_MAX: Duration = Duration::from_secs(2);
const BYTES_MIN: usize = 8 << 10;

const LEVEL: i32 = 3;

/// A packed frame cannot be read. The node sends its rows again when they are not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a packed batch is malformed, or follows one that is missing")]
pub struct UnpackError;

/// What precedes the compressed bytes.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    history_bytes: usize,
    bundle_bytes: usize,
}

/// A node's end of one link. Every frame that it returns must be sent, in order.
#[derive(Debug, Default)]
pub struct Packer {
    queue: Queue,
    history: Vec<u8>,
    /// When each recent bundle was added, and its length.
    recent: VecDeque<(Millis, usize)>,
    /// The streams that have sent a batch since their last offer.
    streaming: BTreeSet<StreamKey>,
}

/// What a [`Packer`] sends.
#[derive(Debug, Default)]
pub struct Packed {
    /// In this order.
    pub frames: Vec<Bytes>,
    /// The streams whose rows are in them.
    pub streams: BTreeSet<u16>,
    /// Whether more rows would have gone with more room.
    pub is_full: bool,
}

impl Packer {
    /// Takes uplink frames, and gives those to send now, with about `room` bytes of rows at most.
    pub fn pack(&mut self, frames: Vec<Bytes>, mut room: usize, now: Millis) -> Packed {
        let mut out = Packed::default();
        for frame in frames {
            match Frame::decode(&frame) {
                Ok(Frame::Batch(batch)) => {
                    self.streaming.insert(batch.stream);
                    self.queue.handle_batch(batch);
                    continue;
                }
                Ok(Frame::Offer { stream, first, next, .. }) => {
                    self.queue.handle_offer(stream, first, next);
                    // The other end has not answered, perhaps for want of this history.
                    if self.streaming.remove(&stream) {
                        self.history.clear();
                    }
                }
                Ok(Frame::Resume { .. } | Frame::Ack { .. }) | Err(_) => {}
            }
            out.frames.push(frame);
        }
        let held_bytes = |queue: &Queue| queue.held().map(|(_, bytes)| bytes).sum::<usize>();
        let (mut held, rest_min) = (held_bytes(&self.queue), room / 4);
        while room > rest_min
            && let Some(next) = self.queue.poll(room, now, open)
        {
            match next {
                Next::Batch(batch) => {
                    out.streams.insert(batch.stream.stream);
                    out.frames.push(Frame::Batch(batch).encode());
                }
                Next::Bundle(batches) => {
                    out.streams.extend(batches.iter().map(|it| it.stream().stream));
                    match self.compress(&bundle::encode(&batches), now) {
                        Some(packed) => out.frames.push(packed),
                        None => out.frames.extend(batches.into_iter().filter_map(close)),
                    }
                }
            }
            let left = held_bytes(&self.queue);
            (room, held) = (room.saturating_sub(held.saturating_sub(left)), left);
        }
        out.is_full = room <= rest_min;
        out
    }

    /// The streams that have rows here, each with about their bytes.
    pub fn held(&self) -> impl Iterator<Item = (StreamKey, usize)> {
        self.queue.held()
    }

    /// Until when those rows wait for another stream's, although the link has room.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        self.queue.poll_timeout()
    }

    fn compress(&mut self, bundle: &[u8], now: Millis) -> Option<Bytes> {
        if bundle.len() > BUNDLE_BYTES_MAX {
            return None;
        }
        while self.recent.pop_front_if(|(at, _)| *at + AGE_MAX < now).is_some() {}
        let recent_bytes: usize = self.recent.iter().map(|(_, len)| len).sum();
        keep_last(&mut self.history, recent_bytes.clamp(BYTES_MIN, BYTES_MAX));

        let mut body = Vec::with_capacity(compress_bound(bundle.len()));
        let mut context = CCtx::try_create()?;
        context.set_parameter(CParameter::CompressionLevel(LEVEL)).ok()?;
        // It also proves that both ends have the same history.
        context.set_parameter(CParameter::ChecksumFlag(true)).ok()?;
        context.set_parameter(CParameter::ContentSizeFlag(false)).ok()?;
        context.ref_prefix(&self.history).ok()?;
        context.compress2(&mut body, bundle).ok()?;
        drop(context);

        let head = Head { history_bytes: self.history.len(), bundle_bytes: bundle.len() };
        let mut packed = postcard::to_extend(&head, vec![PACKED]).ok()?;
        packed.append(&mut body);
        append(&mut self.history, bundle);
        self.recent.push_back((now, bundle.len()));
        Some(packed.into())
    }
}

/// The cloud tier's end of one link.
#[derive(Debug, Default)]
pub struct Unpacker {
    history: Vec<u8>,
}

impl Unpacker {
    /// The frames that a node which does not pack could have sent instead.
    ///
    /// # Errors
    /// See [`UnpackError`].
    pub fn unpack(&mut self, frame: Bytes) -> Result<Vec<Bytes>, UnpackError> {
        match frame.split_first() {
            Some((&PACKED, packed)) => self.unpack_bundle(packed).ok_or(UnpackError),
            _ => Ok(vec![frame]),
        }
    }

    fn unpack_bundle(&mut self, packed: &[u8]) -> Option<Vec<Bytes>> {
        let (head, body) = postcard::take_from_bytes::<Head>(packed).ok()?;
        keep_last(&mut self.history, head.history_bytes);
        let mut bundle = Vec::with_capacity(head.bundle_bytes.min(BUNDLE_BYTES_MAX));
        let mut context = DCtx::try_create()?;
        context.ref_prefix(&self.history).ok()?;
        context.decompress(&mut bundle, body).ok()?;
        drop(context);
        append(&mut self.history, &bundle);
        bundle::decode(&bundle)?.into_iter().map(close).collect()
    }
}

fn open(batch: &Batch) -> Option<Rows> {
    Rows::of(batch, &zstd::bulk::decompress(&batch.bytes, batch.raw_len as usize).ok()?)
}

/// The frame of a batch of its own. Batches wait compressed at the cloud tier too.
fn close(rows: Rows) -> Option<Bytes> {
    let compress = |raw: &[u8]| zstd::bulk::compress(raw, 1).ok().map(Bytes::from);
    Some(Frame::Batch(rows.into_batch(ENCODING_ZSTD_ROWS, compress)?).encode())
}

fn keep_last(history: &mut Vec<u8>, bytes: usize) {
    history.drain(..history.len().saturating_sub(bytes));
    history.shrink_to(BYTES_MIN.max(2 * history.len()));
}

fn append(history: &mut Vec<u8>, bundle: &[u8]) {
    let kept = &bundle[bundle.len().saturating_sub(BYTES_MAX)..];
    keep_last(history, BYTES_MAX - kept.len());
    history.reserve_exact(kept.len());
    history.extend_from_slice(kept);
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng};
    use verge_mesh_proto::uplink::encode_rows;
    use verge_model::{MessageId, NodeKey, UnixMillis};
    use verge_storage::record::{OutboxRecord, Record as _};

    use super::*;

    const STREAM: StreamKey = StreamKey { origin: NodeKey(1), log_id: 2, stream: 0 };

    fn noise(seed: u64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        rand::rngs::StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
        bytes
    }

    /// Row `seq` of the lake or a sink, for a message of noise.
    fn batch(stream: u16, seq: u64, len: usize) -> Bytes {
        let (name, payload) = match stream {
            0 => ("messages", noise(seq, len)),
            _ => ("sink:s", [b"other fields", &noise(seq, len)[..]].concat()),
        };
        let record = OutboxRecord {
            id: MessageId { node: NodeKey(1), incarnation: 1, seq },
            published_at: UnixMillis(seq),
            client_id: "v".into(),
            topic: "a".into(),
            qos: 1,
            payload: payload.into(),
        };
        let raw = encode_rows(&[(seq, record.encode())]);
        let batch = Batch {
            stream: StreamKey { stream, ..STREAM },
            origin_id: "u".parse().unwrap(),
            name: name.into(),
            first: seq,
            last: seq,
            encoding: ENCODING_ZSTD_ROWS,
            raw_len: raw.len() as u32,
            bytes: zstd::bulk::compress(&raw, 1).unwrap().into(),
        };
        Frame::Batch(batch).encode()
    }

    #[test]
    fn a_message_for_three_streams_crosses_once_whether_its_rows_leave_together_or_not() {
        let (mut packer, mut unpacker) = (Packer::default(), Unpacker::default());
        for seq in 1..40 {
            let (len, together) = [(100, 1), (40_000, 1), (40_000, 2), (300_000, 3)][seq % 4];
            let frames = [0, 1, 2].map(|stream| batch(stream, seq as u64, len));
            let (mut bytes, now) = (0, Millis((seq * seq * 10) as u64));
            for frames in frames.chunks(together) {
                let packed = packer.pack(frames.to_vec(), 1 << 22, now).frames.remove(0);
                bytes += packed.len();
                assert_eq!(unpacker.unpack(packed).unwrap(), frames);
            }
            assert!((len..len + len / 100 + 300).contains(&bytes), "{bytes} for {len}");
            assert!(unpacker.history.len() <= BYTES_MAX && packer.history == unpacker.history);
        }
    }

    #[test]
    fn after_a_missing_frame_none_is_misread_and_an_offer_begins_again() {
        let (mut packer, mut unpacker) = (Packer::default(), Unpacker::default());
        let mut pack = |frame| packer.pack(vec![frame], 1 << 22, Millis(0)).frames.remove(0);
        let [first, _missing, third] = [1, 2, 2].map(|seq| pack(batch(0, seq, 500)));
        assert!(unpacker.unpack(first).is_ok());
        assert_eq!(unpacker.unpack(third), Err(UnpackError));
        let (origin_id, name) = ("u".parse().unwrap(), "messages".into());
        let offer = Frame::Offer { stream: STREAM, origin_id, name, first: 1, next: 2 }.encode();
        for frame in [offer, batch(0, 2, 500), batch(0, 3, BUNDLE_BYTES_MAX)] {
            assert_eq!(unpacker.unpack(pack(frame.clone())), Ok(vec![frame]));
        }
    }

    #[test]
    fn security_a_frame_that_unpacks_to_more_than_the_bound_is_refused() {
        let head = Head { history_bytes: usize::MAX, bundle_bytes: usize::MAX };
        let mut frame = postcard::to_extend(&head, vec![PACKED]).unwrap();
        frame.extend(zstd::bulk::compress(&vec![0; 2 * BUNDLE_BYTES_MAX], 1).unwrap());
        assert_eq!(Unpacker::default().unpack(frame.into()), Err(UnpackError));
    }
}
