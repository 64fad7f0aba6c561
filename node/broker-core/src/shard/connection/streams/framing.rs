//! Reassembles packets from the chunks in which streams are read.
//!
//! The driver reads every stream into one buffer. Bytes that the shard does not consume are kept
//! here until the next chunk arrives.

use std::collections::BTreeMap;

use verge_model::Now;
use verge_mqtt_proto::ReasonCode;

use super::api::StreamNo;
use crate::shard::Shard;
use crate::shard::api::ConnId;

/// Bytes of packets whose end has not arrived, on all data streams of one client. One large packet
/// at a time is usual; many at once would multiply what a client can hold here.
pub const PARTIAL_BYTES_MAX: usize = 4 * 1024 * 1024;

/// What was read of a connection's streams, and not taken.
#[derive(Debug)]
pub struct Framing {
    /// Of the streams that have any: at most [`STREAMS_MAX`](super::STREAMS_MAX).
    rests: BTreeMap<StreamNo, Rest>,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct Rest {
    bytes: Vec<u8>,
    /// Whether the shard stopped before their end: there may be whole packets in them.
    is_unseen: bool,
}

impl Framing {
    /// Keeps `bytes_max` of all streams together; the stream that brings more is reset with "Quota exceeded" (0x97).
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { rests: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Offers the shard what was kept of a stream and what was `read` since, and keeps what it leaves.
    pub fn feed(&mut self, shard: &mut Shard, conn: ConnId, no: StreamNo, read: &[u8], now: Now) {
        let mut bytes = self.take(no);
        if bytes.is_empty() {
            let used = shard.handle_stream_bytes(conn, no, read, now);
            bytes.extend_from_slice(&read[used..]);
        } else {
            bytes.extend_from_slice(read);
            let used = shard.handle_stream_bytes(conn, no, &bytes, now);
            bytes.drain(..used);
        }
        if bytes.is_empty() {
            return;
        }
        if self.bytes + bytes.len() > self.bytes_max {
            let code = ReasonCode::QuotaExceeded.into();
            return shard.close_stream(conn, no, code, "partial_bytes_max", now);
        }
        self.bytes += bytes.len();
        self.rests.insert(no, Rest { bytes, is_unseen: !shard.wants_stream_bytes(conn, no) });
    }

    /// Whether what is kept of a stream must be [fed](Self::feed) again before more is read, or its end is told.
    #[must_use]
    pub fn has_unseen(&self, no: StreamNo) -> bool {
        self.rests.get(&no).is_some_and(|rest| rest.is_unseen)
    }

    /// A stream is gone.
    pub fn forget(&mut self, no: StreamNo) {
        self.take(no);
    }

    /// Bytes that are kept, of all streams.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Those of them that the shard has seen: packets that have begun.
    #[must_use]
    pub fn begun_bytes(&self) -> usize {
        self.rests.values().filter(|rest| !rest.is_unseen).map(|rest| rest.bytes.len()).sum()
    }

    fn take(&mut self, no: StreamNo) -> Vec<u8> {
        let bytes = self.rests.remove(&no).map(|rest| rest.bytes).unwrap_or_default();
        self.bytes -= bytes.len();
        bytes
    }
}
