//! Counts the mesh socket's traffic as a carrier bills it: whole IP packets, of links and of failed dials alike.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::Notify;

/// Bytes of IP packets since the socket was bound.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// From this node.
    pub sent_bytes: u64,
    /// To this node.
    pub received_bytes: u64,
}

#[derive(Debug)]
pub(crate) struct MeteredSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    sent: AtomicU64,
    received: AtomicU64,
    pub(crate) activity: Arc<Activity>,
}

/// Whether any packet has passed a socket.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    has_packets: AtomicBool,
    began: Notify,
}

impl Activity {
    fn note(&self) {
        if !self.has_packets.load(Ordering::Relaxed) {
            self.has_packets.store(true, Ordering::SeqCst);
            self.began.notify_one();
        }
    }

    /// Whether one has passed since the last call.
    pub(crate) fn take(&self) -> bool {
        self.has_packets.swap(false, Ordering::SeqCst)
    }

    /// Waits until one has.
    pub(crate) async fn wait(&self) {
        while !self.has_packets.load(Ordering::SeqCst) {
            self.began.notified().await;
        }
    }
}

impl MeteredSocket {
    pub(crate) fn new(socket: Arc<dyn AsyncUdpSocket>) -> Self {
        let (sent, received, activity) = Default::default();
        Self { socket, sent, received, activity }
    }

    pub(crate) fn traffic(&self) -> Traffic {
        Traffic {
            sent_bytes: self.sent.load(Ordering::Relaxed),
            received_bytes: self.received.load(Ordering::Relaxed),
        }
    }
}

impl AsyncUdpSocket for MeteredSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.activity.note();
        self.socket.try_send(transmit)?;
        let len = transmit.contents.len();
        let bytes = billed(transmit.destination, len, transmit.segment_size.unwrap_or(len));
        self.sent.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.socket.poll_recv(cx, buffers, meta))?;
        let bytes = meta.iter().take(count).map(|it| billed(it.addr, it.len, it.stride)).sum();
        self.received.fetch_add(bytes, Ordering::Relaxed);
        self.activity.note();
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

/// The UDP and IP headers of a packet to or from an address.
pub(crate) fn header_bytes(peer: SocketAddr) -> u64 {
    if peer.ip().to_canonical().is_ipv4() { 8 + 20 } else { 8 + 40 }
}

/// The kernel splits `len` bytes into packets of `segment` bytes, or has joined them so.
fn billed(peer: SocketAddr, len: usize, segment: usize) -> u64 {
    len as u64 + len.div_ceil(segment.max(1)).max(1) as u64 * header_bytes(peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_segment_has_the_headers_of_its_ip_version() {
        let of = |addr: &str, len, segment| billed(addr.parse().unwrap(), len, segment);
        assert_eq!(of("127.0.0.1:1", 2_500, 1_200), 2_500 + 3 * 28);
        assert_eq!(of("[::ffff:127.0.0.1]:1", 0, 0), 28);
        assert_eq!(of("[::1]:1", 100, 100), 148);
    }
}
