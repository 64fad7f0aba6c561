//! Gathers the datagrams waiting in the socket before their connections respond.
//!
//! The endpoint reads until the socket is empty, within limits, so that a late read yields a larger
//! batch, as it does over TCP. By default quinn's endpoint reads for 50 µs and then lets the
//! connections run. With a hundred clients that is one datagram each, answered with one or two
//! system calls each. A lagging node would then gain nothing from batching, and would keep lagging
//! by a full socket buffer, about half a second.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::connection_id::LENGTH;

/// No more are gathered after so many datagrams.
const DATAGRAMS_MAX: usize = 4_096;

/// Or so many bytes, which quinn keeps meanwhile.
const BYTES_MAX: usize = 1024 * 1024;

/// Or so many datagrams for one connection: its task takes them without a pause, in a tenth of a millisecond.
const DATAGRAMS_OF_ONE_MAX: usize = 64;

/// Header Form (RFC 9000, 17.2).
const LONG_HEADER: u8 = 0x80;

thread_local! {
    static GATHERED: RefCell<Gathered> = RefCell::default();
}

/// Whether the task that has just worked is an endpoint, and should go on before the others.
pub(super) fn goes_on() -> bool {
    GATHERED.with_borrow_mut(Gathered::goes_on)
}

/// What was read since connections last ran.
#[derive(Debug, Default)]
struct Gathered {
    /// Datagrams by their connection ID, which anybody may choose. Those of all handshakes count as one's.
    counts: HashMap<Option<[u8; LENGTH]>, usize>,
    most_of_one: usize,
    datagrams: usize,
    bytes: usize,
    /// Whether the last read brought something.
    has_more: bool,
}

impl Gathered {
    /// A read brought datagrams of one sender, with `stride` bytes each but the last.
    fn note(&mut self, bytes: &[u8], stride: usize) {
        let short = bytes.split_first().filter(|(first, _)| *first & LONG_HEADER == 0);
        let id = short.and_then(|(_, rest)| rest.first_chunk().copied());
        let datagrams = bytes.len().div_ceil(stride.max(1)).max(1);
        let count = self.counts.entry(id).or_default();
        *count += datagrams;
        self.most_of_one = self.most_of_one.max(*count);
        self.datagrams += datagrams;
        self.bytes += bytes.len();
        self.has_more = true;
    }

    fn goes_on(&mut self) -> bool {
        let goes_on = std::mem::take(&mut self.has_more)
            && self.datagrams < DATAGRAMS_MAX
            && self.bytes < BYTES_MAX
            && self.most_of_one < DATAGRAMS_OF_ONE_MAX;
        if !goes_on && self.datagrams > 0 {
            *self = Self::default();
        }
        goes_on
    }
}

/// A socket that counts what is read of it.
#[derive(Debug)]
pub(super) struct Counted(pub(super) Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for Counted {
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let read = self.0.poll_recv(cx, bufs, meta);
        let count = if let Poll::Ready(Ok(count)) = read { count } else { 0 };
        if count > 0 {
            verge_runtime::idle::note_input();
        }
        GATHERED.with_borrow_mut(|gathered| {
            gathered.has_more = false;
            for (buf, meta) in bufs.iter().zip(&meta[..count]) {
                gathered.note(&buf[..meta.len], meta.stride);
            }
        });
        read
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_what_is_gathered_is_bounded_for_all_and_for_each() {
        let mut gathered = Gathered::default();
        let mut count = |first: u8, clients: usize, bytes: usize| {
            (1_usize..).find(|number| {
                let mut datagram = [&[first][..], &(number % clients).to_le_bytes()].concat();
                datagram.resize(bytes, 0);
                gathered.note(&datagram, bytes.min(1_024));
                !gathered.goes_on()
            })
        };
        assert_eq!(count(0x40, 1_000, 100), Some(DATAGRAMS_MAX));
        assert_eq!(count(0x40, 1_000, 1_024), Some(BYTES_MAX / 1_024));
        assert_eq!(count(0x40, 1, 8 * 1_024), Some(DATAGRAMS_OF_ONE_MAX / 8));
        assert_eq!(count(0xc0, 1_000, 1_024), Some(DATAGRAMS_OF_ONE_MAX), "handshakes");
        assert_eq!(count(0x40, 1_000, 0), Some(DATAGRAMS_OF_ONE_MAX), "empty ones");
        assert!(!gathered.goes_on(), "a task that has read nothing");
    }
}
