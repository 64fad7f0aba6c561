//! Vectored output: subscribers share one copy of a large payload, which a vectored write places
//! between each connection's own bytes.
//!
//! ```text
//! own bytes:  PUBACK │ head of PUBLISH │         │ head of PUBLISH │         │ PINGRESP
//! payloads:                            │ shared  │                 │ shared  │
//! ```

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};
use rustc_hash::FxHashMap;
use verge_model::Class;
use verge_mqtt_proto::Publish;

use crate::shard::Shard;
use crate::shard::access::metering::Traffic;
use crate::shard::api::ConnId;
use crate::shard::connection::Conn;
use crate::shard::connection::streams::api::StreamNo;

/// Smallest payload that is shared. Below it a copy costs less than to keep track.
const SHARED_BYTES_MIN: usize = 4 * 1024;

/// Whether such a payload is shared between outputs, and not copied.
#[inline]
pub(in crate::shard) fn is_shared(payload: &[u8]) -> bool {
    payload.len() >= SHARED_BYTES_MIN
}

/// Shared payloads in the output of a connection or of a stream, which count for its high mark.
#[derive(Debug, Default)]
pub(super) struct Payloads {
    /// Each with the number of own bytes between the one before and itself. Never none.
    queue: VecDeque<(usize, Bytes)>,
    /// Own bytes before the last.
    own: usize,
    /// Bytes of all of them.
    bytes: usize,
}

/// What is to be written to a connection, in order. The driver advances it by what it wrote.
#[derive(Debug)]
pub struct Unwritten<'a> {
    own: &'a mut BytesMut,
    payloads: &'a mut Option<Box<Payloads>>,
    /// Counts what is written, if usage is metered.
    traffic: Option<&'a mut Traffic>,
}

/// An output that owns its bytes: that of a data stream, or the last of a connection.
#[derive(Debug, Default)]
pub struct Pieces {
    pub(super) own: BytesMut,
    pub(super) payloads: Option<Box<Payloads>>,
}

impl Pieces {
    /// What is left of it.
    pub fn unwritten(&mut self) -> Unwritten<'_> {
        Unwritten { own: &mut self.own, payloads: &mut self.payloads, traffic: None }
    }

    /// Its length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.own.len() + self.payloads.as_ref().map_or(0, |payloads| payloads.bytes)
    }

    /// Whether all is written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// [All of it](Unwritten::take_all).
    #[must_use]
    pub fn into_bytes(mut self) -> Bytes {
        self.unwritten().take_all()
    }
}

impl Shard {
    /// All of a connection's output; the driver says when it is written ([`Shard::output_written`]).
    #[inline]
    pub fn unwritten(&mut self, conn: ConnId) -> Option<Unwritten<'_>> {
        self.conns.get_mut(&conn).map(Conn::unwritten)
    }

    /// The bytes of memory that the outputs of these connections take, those of their streams included, in the same
    /// order. Of a payload that some of them share each has its part.
    #[must_use]
    pub fn output_memory(&self, conns: &[ConnId]) -> Vec<usize> {
        let outputs = |id: &ConnId| {
            let conn = self.conns.get(id).into_iter();
            conn.flat_map(|conn| {
                let streams = conn.stream_outputs().map(|out| (&out.own, &out.payloads));
                streams.chain([(&conn.out, &conn.payloads)])
            })
        };
        let payloads = |id| {
            let all = outputs(id).filter_map(|(_, payloads)| payloads.as_deref());
            // A payload is known by its end, however much of it was written.
            all.flat_map(|it| &it.queue).map(|(_, it)| (it.as_ptr_range().end, it.len()))
        };
        let mut holders = FxHashMap::<_, usize>::default();
        for (end, _) in conns.iter().flat_map(payloads) {
            *holders.entry(end).or_default() += 1;
        }
        let memory = |id| {
            let shared = payloads(id).map(|(end, bytes)| bytes / holders[&end]);
            outputs(id).map(|(own, _)| own.len()).chain(shared).sum()
        };
        conns.iter().map(memory).collect()
    }
}

impl Conn {
    /// Writes a PUBLISH with this shared copy of its payload, if the client takes packets of its size.
    pub(in crate::shard) fn write_shared(
        &mut self,
        publish: &Publish<'_>,
        payload: &Bytes,
    ) -> bool {
        let limit = self.machine.client_packet_bytes_max();
        let fits = publish.encode_head(self.version(), limit, &mut self.out).is_ok();
        if fits {
            self.unwritten().push(payload.clone());
            self.count(|traffic| traffic.messages_out += 1);
        }
        fits
    }

    /// The same to a data stream.
    pub(in crate::shard) fn write_shared_on(
        &mut self,
        (stream, class): (StreamNo, Class),
        publish: &Publish<'_>,
        payload: &Bytes,
    ) -> bool {
        let (version, limit) = (self.version(), self.machine.client_packet_bytes_max());
        let Some(out) = self.stream_output_for(stream, class) else { return false };
        let fits = publish.encode_head(version, limit, &mut out.own).is_ok();
        if fits {
            out.unwritten().push(payload.clone());
            self.count(|traffic| traffic.messages_out += 1);
        }
        fits
    }

    /// All that is unwritten.
    pub(super) fn take_output(&mut self) -> Pieces {
        Pieces { own: std::mem::take(&mut self.out), payloads: self.payloads.take() }
    }

    fn unwritten(&mut self) -> Unwritten<'_> {
        Unwritten {
            own: &mut self.out,
            payloads: &mut self.payloads,
            traffic: self.guard.as_mut().and_then(|guard| guard.traffic.as_deref_mut()),
        }
    }

    /// Bytes to be written to the control stream.
    #[inline]
    pub(in crate::shard) fn out_len(&self) -> usize {
        self.out.len() + self.payloads.as_ref().map_or(0, |payloads| payloads.bytes)
    }
}

impl Unwritten<'_> {
    /// The [next piece](Buf::chunk), if it is a shared payload: who keeps what it writes need not copy it.
    #[must_use]
    pub fn shared(&self) -> Option<&Bytes> {
        let (before, payload) = self.payloads.as_ref()?.queue.front()?;
        (*before == 0).then_some(payload)
    }

    /// Takes all of it, in one piece; shared payloads are copied.
    pub fn take_all(&mut self) -> Bytes {
        match self.payloads {
            None => {
                self.count(self.own.len());
                self.own.split().freeze()
            }
            Some(_) => self.copy_to_bytes(self.remaining()),
        }
    }

    #[inline]
    fn count(&mut self, written: usize) {
        if let Some(traffic) = &mut self.traffic {
            traffic.bytes_out += written as u64;
        }
    }

    /// Takes what is theirs of so many bytes from the payloads; how many are of its own.
    fn advance_payloads(&mut self, mut count: usize) -> usize {
        let mut own = 0;
        while let Some(payloads) = self.payloads.as_deref_mut().filter(|_| count > 0) {
            let (before, payload) = payloads.queue.front_mut().expect("there is never none");
            let of_own = count.min(*before);
            let of_payload = (count - of_own).min(payload.len());
            *before -= of_own;
            payload.advance(of_payload);
            payloads.own -= of_own;
            payloads.bytes -= of_payload;
            (own, count) = (own + of_own, count - of_own - of_payload);
            payloads.queue.pop_front_if(|(_, payload)| payload.is_empty());
            self.payloads.take_if(|payloads| payloads.queue.is_empty());
        }
        own + count
    }

    fn push(&mut self, payload: Bytes) {
        let payloads = self.payloads.get_or_insert_default();
        let before = self.own.len() - std::mem::replace(&mut payloads.own, self.own.len());
        payloads.bytes += payload.len();
        payloads.queue.push_back((before, payload));
    }
}

impl Buf for Unwritten<'_> {
    #[inline]
    fn remaining(&self) -> usize {
        self.own.len() + self.payloads.as_ref().map_or(0, |payloads| payloads.bytes)
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        match self.payloads.as_ref().and_then(|payloads| payloads.queue.front()) {
            None => self.own,
            Some((0, payload)) => payload,
            Some((before, _)) => &self.own[..*before],
        }
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let (mut own, last) = self.own.split_at(self.payloads.as_ref().map_or(0, |it| it.own));
        let queue = self.payloads.iter().flat_map(|payloads| &payloads.queue);
        let pieces = queue.flat_map(|(before, payload)| {
            [own.split_off(..*before).expect("they were counted"), &payload[..]]
        });
        let mut count = 0;
        for (slice, piece) in
            slices.iter_mut().zip(pieces.chain([last]).filter(|it| !it.is_empty()))
        {
            *slice = IoSlice::new(piece);
            count += 1;
        }
        count
    }

    #[inline]
    fn advance(&mut self, count: usize) {
        self.count(count);
        let own = if self.payloads.is_some() { self.advance_payloads(count) } else { count };
        match own {
            // Not advanced to the end: that would give up the memory before it.
            all if all == self.own.len() => self.own.clear(),
            some => self.own.advance(some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_come_in_order_wherever_writes_end() {
        for (step, room) in (1..20).flat_map(|step| [(step, 1), (step, 3), (step, 16)]) {
            let mut out =
                Unwritten { own: &mut BytesMut::new(), payloads: &mut None, traffic: None };
            let mut written = Vec::new();
            let mut write = |out: &mut Unwritten<'_>| {
                let mut slices = vec![IoSlice::new(&[]); room];
                let count = out.chunks_vectored(&mut slices);
                assert_eq!(*slices[0], *out.chunk());
                let before = written.len();
                written.extend(slices[..count].iter().flat_map(|it| it.to_vec()).take(step));
                out.advance(written.len() - before);
            };
            for (head, payload, behind) in
                [("ab", "CDEFG", "h"), ("i", "JK", ""), ("lm", "N", "op")]
            {
                out.own.extend_from_slice(head.as_bytes());
                out.push(payload.into());
                out.own.extend_from_slice(behind.as_bytes());
                write(&mut out);
            }
            while out.has_remaining() {
                write(&mut out);
            }
            assert_eq!(written, b"abCDEFGhiJKlmNop", "{step} bytes of {room} pieces at a time");
            assert!(out.payloads.is_none());
        }
    }
}
