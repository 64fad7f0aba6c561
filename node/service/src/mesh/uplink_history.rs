//! Compresses each uplink batch against those that have just gone before it on its link.
//!
//! The lake and each sink have a stream of their own, whose rows mostly repeat the same messages. With the
//! history as zstd's prefix those cross once, and so does what successive batches have in common.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_mesh_proto::uplink::{Batch, ENCODING_ZSTD_ROWS, Frame};
use verge_model::Millis;
use zstd::zstd_safe::{CCtx, CParameter, DCtx, compress_bound};

/// The first byte of a packed frame, where the others have their version.
const PACKED: u8 = 0x80;

/// The most history that either end keeps, and the largest batch that is packed.
const BYTES_MAX: usize = 256 << 10;

/// Older history is only kept up to [`BYTES_MIN`], because each batch costs CPU for all of it.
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
    frame_bytes: usize,
}

/// A node's end of one link. Every frame that it returns must be sent, in order.
#[derive(Debug, Default)]
pub struct Packer {
    history: Vec<u8>,
    /// When each recent frame was added, and its length.
    recent: VecDeque<(Millis, usize)>,
}

impl Packer {
    /// What to send for an uplink frame.
    pub fn pack(&mut self, frame: Bytes, now: Millis) -> Bytes {
        match Frame::decode(&frame) {
            Ok(Frame::Batch(batch)) => self.pack_batch(batch, now).unwrap_or(frame),
            Ok(Frame::Offer { .. }) => {
                // A node offers again if the other end has not answered, perhaps for want of this history.
                *self = Self::default();
                frame
            }
            Ok(Frame::Resume { .. } | Frame::Ack { .. }) | Err(_) => frame,
        }
    }

    fn pack_batch(&mut self, batch: Batch, now: Millis) -> Option<Bytes> {
        let raw_len = Some(batch.raw_len as usize).filter(|len| *len < BYTES_MAX)?;
        let rows = zstd::bulk::decompress(&batch.bytes, raw_len).ok()?;
        let frame = Frame::Batch(Batch { bytes: rows.into(), ..batch }).encode();
        if frame.len() > BYTES_MAX {
            return None;
        }
        while self.recent.pop_front_if(|(at, _)| *at + AGE_MAX < now).is_some() {}
        let recent_bytes: usize = self.recent.iter().map(|(_, len)| len).sum();
        keep_last(&mut self.history, recent_bytes.clamp(BYTES_MIN, BYTES_MAX));

        let mut body = Vec::with_capacity(compress_bound(frame.len()));
        let mut context = CCtx::try_create()?;
        context.set_parameter(CParameter::CompressionLevel(LEVEL)).ok()?;
        // It also proves that both ends have the same history.
        context.set_parameter(CParameter::ChecksumFlag(true)).ok()?;
        context.ref_prefix(&self.history).ok()?;
        context.compress2(&mut body, &frame).ok()?;
        drop(context);

        let head = Head { history_bytes: self.history.len(), frame_bytes: frame.len() };
        let mut packed = postcard::to_extend(&head, vec![PACKED]).ok()?;
        packed.append(&mut body);
        append(&mut self.history, &frame);
        self.recent.push_back((now, frame.len()));
        Some(packed.into())
    }
}

/// The cloud tier's end of one link.
#[derive(Debug, Default)]
pub struct Unpacker {
    history: Vec<u8>,
}

impl Unpacker {
    /// The frame as a node without history would have sent it.
    ///
    /// # Errors
    /// See [`UnpackError`].
    pub fn unpack(&mut self, frame: Bytes) -> Result<Bytes, UnpackError> {
        match frame.split_first() {
            Some((&PACKED, packed)) => self.unpack_batch(packed).ok_or(UnpackError),
            _ => Ok(frame),
        }
    }

    fn unpack_batch(&mut self, packed: &[u8]) -> Option<Bytes> {
        let (head, body) = postcard::take_from_bytes::<Head>(packed).ok()?;
        keep_last(&mut self.history, head.history_bytes);
        let mut frame = Vec::with_capacity(head.frame_bytes.min(BYTES_MAX));
        let mut context = DCtx::try_create()?;
        context.ref_prefix(&self.history).ok()?;
        context.decompress(&mut frame, body).ok()?;
        drop(context);
        append(&mut self.history, &frame);
        let Ok(Frame::Batch(batch)) = Frame::decode(&frame) else { return None };
        // Batches wait compressed.
        let bytes = zstd::bulk::compress(&batch.bytes, 1).ok()?.into();
        Some(Frame::Batch(Batch { encoding: ENCODING_ZSTD_ROWS, bytes, ..batch }).encode())
    }
}

fn keep_last(history: &mut Vec<u8>, bytes: usize) {
    history.drain(..history.len().saturating_sub(bytes));
    history.shrink_to(BYTES_MIN.max(2 * history.len()));
}

fn append(history: &mut Vec<u8>, frame: &[u8]) {
    keep_last(history, BYTES_MAX.saturating_sub(frame.len()));
    history.reserve_exact(frame.len());
    history.extend_from_slice(frame);
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng};
    use verge_mesh_proto::uplink::StreamKey;
    use verge_model::NodeKey;

    use super::*;

    const STREAM: StreamKey = StreamKey { origin: NodeKey(1), log_id: 2, stream: 0 };

    fn noise(seed: u64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        rand::rngs::StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
        bytes
    }

    fn batch(stream: u16, rows: &[u8]) -> Bytes {
        let batch = Batch {
            stream: StreamKey { stream, ..STREAM },
            origin_id: "u".parse().unwrap(),
            name: "messages".into(),
            first: 1,
            last: 9,
            encoding: ENCODING_ZSTD_ROWS,
            raw_len: rows.len() as u32,
            bytes: zstd::bulk::compress(rows, 1).unwrap().into(),
        };
        Frame::Batch(batch).encode()
    }

    #[test]
    fn rows_for_three_streams_cross_once_for_as_long_as_they_come() {
        let (mut packer, mut unpacker) = (Packer::default(), Unpacker::default());
        for round in 0..40 {
            let rows = noise(round, if round % 9 == 8 { 100 } else { 40_000 });
            let bytes = [0, 1, 2].map(|stream| {
                let packed = packer.pack(batch(stream, &rows), Millis(round * round * 10));
                assert_eq!(unpacker.unpack(packed.clone()), Ok(batch(stream, &rows)));
                packed.len()
            });
            assert!(bytes[0] > rows.len() && bytes[1] + bytes[2] < 200, "{bytes:?}");
            assert!(unpacker.history.len() <= BYTES_MAX && packer.history == unpacker.history);
        }
    }

    #[test]
    fn after_a_missing_frame_none_is_misread_and_an_offer_begins_again() {
        let (mut packer, mut unpacker) = (Packer::default(), Unpacker::default());
        let mut pack = |frame| packer.pack(frame, Millis(0));
        let [first, _missing, third] = [1, 2, 2].map(|seed| pack(batch(0, &noise(seed, 500))));
        assert!(unpacker.unpack(first).is_ok());
        assert_eq!(unpacker.unpack(third), Err(UnpackError));
        let (origin_id, name) = ("u".parse().unwrap(), "messages".into());
        let offer = Frame::Offer { stream: STREAM, origin_id, name, first: 1, next: 2 }.encode();
        for frame in [offer, batch(0, &noise(2, 500)), batch(0, &noise(3, BYTES_MAX))] {
            assert_eq!(unpacker.unpack(pack(frame.clone())), Ok(frame));
        }
    }

    #[test]
    fn security_a_frame_that_unpacks_to_more_than_the_bound_is_refused() {
        let head = Head { history_bytes: usize::MAX, frame_bytes: usize::MAX };
        let mut frame = postcard::to_extend(&head, vec![PACKED]).unwrap();
        frame.extend(zstd::bulk::compress(&vec![0; 4 * BYTES_MAX], 1).unwrap());
        assert_eq!(Unpacker::default().unpack(frame.into()), Err(UnpackError));
    }
}
