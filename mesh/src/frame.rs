//! The framing of a lane's stream: the lane's number once, then for each frame a little-endian
//! `u32` length and that many bytes.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::config::FRAME_BYTES_MAX;

/// Bytes of a frame's length.
pub(crate) const LENGTH_BYTES: usize = 4;

/// Frames up to this size are copied together into one write; a larger one is handed on as it is.
const COALESCE_BYTES_MAX: usize = 4 << 10;

/// The most room that a lane takes ahead for small frames.
const SPARE_BYTES_MAX: usize = 2 << 10;

/// The peer announced a frame longer than [`FRAME_BYTES_MAX`]. The stream cannot be read further.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a frame of {0} bytes is announced, at most {FRAME_BYTES_MAX} are taken")]
pub(crate) struct FrameTooLong(usize);

/// Cuts a lane's bytes into frames.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    buffer: BytesMut,
}

impl Decoder {
    /// Takes bytes from the stream.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Whether nothing is left of a frame.
    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// The next whole frame.
    pub(crate) fn poll_frame(&mut self) -> Result<Option<Bytes>, FrameTooLong> {
        let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(FrameTooLong(length));
        }
        if self.buffer.len() < LENGTH_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(LENGTH_BYTES);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }
}

/// Writes a lane's frames as a few large chunks.
#[derive(Debug)]
pub(crate) struct Encoder {
    /// The chunks are cut from it, and it is used again when QUIC has dropped them all.
    buffer: BytesMut,
    /// The room that it takes ahead. That grows with the lane's use, because most lanes are idle.
    spare_bytes: usize,
}

impl Encoder {
    pub(crate) fn new(lane_number: u8) -> Self {
        Self { buffer: BytesMut::from(&[lane_number][..]), spare_bytes: 0 }
    }

    pub(crate) fn encode(&mut self, frames: &[Bytes], chunks: &mut VecDeque<Bytes>) {
        let bytes = coalesced_bytes(frames);
        if !self.buffer.try_reclaim(bytes) {
            let mut buffer =
                BytesMut::with_capacity(self.buffer.len() + bytes.max(self.spare_bytes));
            buffer.put_slice(&self.buffer);
            self.buffer = buffer;
        }
        self.spare_bytes = SPARE_BYTES_MAX.min(self.spare_bytes + bytes);
        for frame in frames {
            self.buffer.put_slice(&length_of(frame));
            if frame.len() <= COALESCE_BYTES_MAX {
                self.buffer.put_slice(frame);
            } else {
                chunks.extend([self.buffer.split().freeze(), frame.clone()]);
            }
        }
        if !self.buffer.is_empty() {
            chunks.push_back(self.buffer.split().freeze());
        }
        if bytes > SPARE_BYTES_MAX {
            // What a burst needed is not kept.
            self.buffer = BytesMut::new();
        }
    }
}

/// The bytes that precede a frame.
pub(crate) fn length_of(frame: &[u8]) -> [u8; LENGTH_BYTES] {
    u32::try_from(frame.len()).expect("frames are bounded by FRAME_BYTES_MAX").to_le_bytes()
}

fn coalesced_bytes(frames: &[Bytes]) -> usize {
    let copied = |frame: &Bytes| if frame.len() <= COALESCE_BYTES_MAX { frame.len() } else { 0 };
    frames.iter().map(|frame| LENGTH_BYTES + copied(frame)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(encoder: &mut Encoder, frames: &[Bytes]) -> Vec<Bytes> {
        let mut chunks = VecDeque::new();
        encoder.encode(frames, &mut chunks);
        chunks.into()
    }

    fn decode_in_steps(bytes: &[u8], step: usize) -> Vec<Bytes> {
        let (mut decoder, mut frames) = (Decoder::default(), Vec::new());
        for part in bytes.chunks(step) {
            decoder.push(part);
            while let Some(frame) = decoder.poll_frame().unwrap() {
                frames.push(frame);
            }
        }
        assert!(decoder.is_empty());
        frames
    }

    #[test]
    fn frames_survive_any_cut() {
        let frames: Vec<Bytes> = [0, 1, 5, COALESCE_BYTES_MAX, COALESCE_BYTES_MAX + 1, 3, 100_000]
            .into_iter()
            .map(|len| (0..len).map(|n| n as u8).collect())
            .collect();
        let wire = encode(&mut Encoder::new(7), &frames).concat();
        assert_eq!(wire[0], 7);
        for step in [1, 3, 4, 1000, wire.len()] {
            assert_eq!(decode_in_steps(&wire[1..], step), frames, "in steps of {step}");
        }
    }

    #[test]
    fn small_frames_share_a_chunk_and_large_ones_are_not_copied() {
        let small = Bytes::from_static(b"small");
        let large = Bytes::from(vec![1; COALESCE_BYTES_MAX + 1]);
        let chunks =
            encode(&mut Encoder::new(0), &[small.clone(), small.clone(), large.clone(), small]);
        assert_eq!(chunks.len(), 3);
        assert_eq!(chunks[1].as_ptr(), large.as_ptr());
    }

    #[test]
    fn a_busy_lane_writes_small_frames_into_the_same_memory_again() {
        let (mut encoder, frame) = (Encoder::new(0), [Bytes::from(vec![1; 200])]);
        let mut places = Vec::from_iter((0..100).map(|_| encode(&mut encoder, &frame)[0].as_ptr()));
        places.sort_unstable();
        places.dedup();
        assert!(places.len() < 20, "{}", places.len());
    }

    #[test]
    fn security_an_announced_length_beyond_the_bound_is_refused_at_once() {
        let mut decoder = Decoder::default();
        decoder.push(&(FRAME_BYTES_MAX as u32 + 1).to_le_bytes());
        assert_eq!(decoder.poll_frame(), Err(FrameTooLong(FRAME_BYTES_MAX + 1)));
    }
}
