//! A pool of output buffers. A connection borrows one only while it has something to write, so idle
//! connections hold none.

use bytes::BytesMut;

/// Buffers kept for the next connections; what one turn uses again while it is still in the cache.
const SPARE_MAX: usize = 64;

/// Largest buffer kept, in bytes: with [`SPARE_MAX`] of them, 4 MiB.
const SPARE_BYTES_MAX: usize = 64 * 1024;

/// Room a new buffer has: a batch of small packets.
const ROOM_BYTES: usize = 4 * 1024;

/// Less where those of all connections would be more than so many bytes: one message may give each of them one.
const ROOM_BYTES_TOTAL: usize = 4 * 1024 * 1024;

/// But room for a short packet.
const ROOM_BYTES_LEAST: usize = 128;

/// Buffers nobody uses now.
#[derive(Debug)]
pub(in crate::shard) struct Spare {
    buffers: Vec<BytesMut>,
    /// Bytes of a new one.
    room: usize,
}

impl Default for Spare {
    fn default() -> Self {
        Self { buffers: Vec::new(), room: ROOM_BYTES }
    }
}

impl Spare {
    /// The shard has so many connections.
    pub(in crate::shard) fn share_among(&mut self, connections: usize) {
        self.room = (ROOM_BYTES_TOTAL / connections.max(1)).clamp(ROOM_BYTES_LEAST, ROOM_BYTES);
    }

    /// Makes sure that `out`, which is about to be written to, has a buffer.
    #[inline]
    pub(in crate::shard) fn lend(&mut self, out: &mut BytesMut) {
        if out.capacity() == 0 {
            self.give(out);
        }
    }

    #[inline(never)]
    fn give(&mut self, out: &mut BytesMut) {
        *out = self.buffers.pop().unwrap_or_else(|| BytesMut::with_capacity(self.room));
    }

    /// Takes the buffer of an output, if there is nothing in it.
    pub(in crate::shard) fn take_back(&mut self, out: &mut BytesMut) {
        if !out.is_empty() {
            return;
        }
        let mut buffer = std::mem::take(out);
        if self.buffers.len() < SPARE_MAX
            && (self.room..=SPARE_BYTES_MAX).contains(&buffer.capacity())
        {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_for_a_crowd_takes_little_for_each() {
        let room = |connections| {
            let (mut spare, mut out) = (Spare::default(), BytesMut::new());
            spare.share_among(connections);
            spare.lend(&mut out);
            out.capacity()
        };
        assert_eq!([1, 1_000, 16_384, 1_000_000].map(room), [4_096, 4_096, 256, 128]);
    }

    #[test]
    fn what_is_kept_is_bounded_in_number_and_size() {
        let mut spare = Spare::default();
        for size in (0..4 * SPARE_MAX).map(|count| count * 1024) {
            let mut out = BytesMut::with_capacity(size);
            spare.take_back(&mut out);
            assert_eq!(out.capacity(), 0);
        }
        assert_eq!(spare.buffers.len(), 61, "those of 4 to 64 KiB");
        for _ in 0..2 * SPARE_MAX {
            spare.take_back(&mut BytesMut::with_capacity(ROOM_BYTES));
        }
        assert_eq!(spare.buffers.len(), SPARE_MAX);
        let mut out = BytesMut::new();
        spare.lend(&mut out);
        assert_eq!((out.len(), out.capacity() >= ROOM_BYTES, spare.buffers.len()), (0, true, 63));
    }
}
