//! An endpoint's socket. It counts traffic as a carrier bills it: whole IP packets, of links and of failed dials alike.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use quinn::udp::{self, RecvMeta, UdpSocketState};
use quinn_proto::Transmit;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::Notify;

/// Bytes of IP packets since the socket was bound.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// From this node.
    pub sent_bytes: u64,
    /// To this node.
    pub received_bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Socket {
    io: UdpSocket,
    state: UdpSocketState,
    local_addr: SocketAddr,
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

impl Socket {
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let (state, local_addr) = (UdpSocketState::new((&socket).into())?, socket.local_addr()?);
        let (sent, received, activity) = Default::default();
        Ok(Self { io: UdpSocket::from_std(socket)?, state, local_addr, sent, received, activity })
    }

    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    pub(crate) fn traffic(&self) -> Traffic {
        Traffic {
            sent_bytes: self.sent.load(Ordering::Relaxed),
            received_bytes: self.received.load(Ordering::Relaxed),
        }
    }

    /// Sends the beginning of `packets`. An error other than a full buffer counts as their loss.
    pub(super) fn poll_send(
        &self,
        cx: &mut Context<'_>,
        transmit: &Transmit,
        packets: &[u8],
    ) -> Poll<()> {
        while self.io.try_io(Interest::WRITABLE, || self.send(transmit, packets)).is_err() {
            if ready!(self.io.poll_send_ready(cx)).is_err() {
                break;
            }
        }
        Poll::Ready(())
    }

    /// Answers a peer that has no connection. It asks again if there is no room for that now.
    pub(super) fn respond(&self, transmit: &Transmit, packet: &[u8]) {
        let _ = self.send(transmit, packet);
    }

    fn send(&self, transmit: &Transmit, packets: &[u8]) -> io::Result<()> {
        let Transmit { destination, ecn, size, segment_size, src_ip } = *transmit;
        let ecn = ecn.and_then(|ecn| udp::EcnCodepoint::from_bits(ecn as u8));
        let contents = &packets[..size];
        self.activity.note();
        let transmit = udp::Transmit { destination, ecn, contents, segment_size, src_ip };
        self.state.send((&self.io).into(), &transmit)?;
        let bytes = billed(destination, size, segment_size.unwrap_or(size));
        self.sent.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Fills some of `buffers`, and returns how many.
    pub(super) fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<usize> {
        if ready!(self.io.poll_recv_ready(cx)).is_err() {
            // The runtime is shutting down.
            return Poll::Pending;
        }
        let mut count = 0;
        // A batch that is not full has emptied the socket. Saying so spares the call that would find nothing.
        let _ = self.io.try_io(Interest::READABLE, || {
            count = self.state.recv((&self.io).into(), buffers, metas)?;
            if count < buffers.len() { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        if count > 0 {
            let bytes = metas.iter().take(count).map(|it| billed(it.addr, it.len, it.stride)).sum();
            self.received.fetch_add(bytes, Ordering::Relaxed);
            self.activity.note();
        }
        Poll::Ready(count)
    }

    pub(super) fn transmit_segments_max(&self) -> usize {
        self.state.max_gso_segments()
    }

    pub(super) fn receive_segments_max(&self) -> usize {
        self.state.gro_segments()
    }

    pub(super) fn may_fragment(&self) -> bool {
        self.state.may_fragment()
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
