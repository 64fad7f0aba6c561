//! A QUIC client with one stream and its own socket, like a vehicle's, driven by the load
//! generator's thread.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn_proto::{
    ClientConfig, Connection, ConnectionHandle, DatagramEvent, Dir, Endpoint, Event, ReadError,
    StreamId, WriteError,
};
use verge_runtime::clock::instant;

use super::poll::now;
use super::wire::take;

/// What the kernel may join to one read (UDP_GRO).
const READ_BYTES: usize = 64 << 10;
/// Asked of the kernel: more than a broker has in flight, so that the generator loses nothing.
const SOCKET_BYTES: usize = 4 << 20;
/// Datagrams of one write, as quinn's own driver has it.
const SEGMENTS_MAX: usize = 10;

/// The client.
pub(crate) struct Quic {
    socket: UdpSocket,
    udp: UdpSocketState,
    endpoint: Endpoint,
    handle: ConnectionHandle,
    connection: Connection,
    /// There after the handshake.
    stream: Option<StreamId>,
    /// Its next timer, in nanoseconds.
    due: Option<u64>,
    came: Box<[u8]>,
    leaving: Vec<u8>,
}

impl Quic {
    /// Begins the handshake, which goes out with the first write.
    pub(crate) fn connect(config: &ClientConfig, addr: SocketAddr) -> io::Result<Self> {
        let any: IpAddr = match addr {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0))?;
        let udp = UdpSocketState::new((&socket).into())?;
        udp.set_recv_buffer_size((&socket).into(), SOCKET_BYTES)?;
        let mut endpoint = Endpoint::new(Arc::default(), None, false, None);
        let begun = endpoint.connect(instant(), config.clone(), addr, &addr.ip().to_string());
        let (handle, connection) = begun.map_err(io::Error::other)?;
        let (came, leaving) = (vec![0; READ_BYTES].into(), Vec::new());
        Ok(Self {
            socket,
            udp,
            endpoint,
            handle,
            connection,
            stream: None,
            due: None,
            came,
            leaving,
        })
    }

    pub(crate) fn socket(&self) -> &UdpSocket {
        &self.socket
    }

    /// When [`Self::write`] has something to do though nothing has come, in nanoseconds.
    pub(crate) fn due(&self) -> Option<u64> {
        self.due
    }

    /// Does what is due and sends what it may; would block if that is not all.
    pub(crate) fn write(&mut self, out: &mut BytesMut) -> io::Result<()> {
        let at = instant();
        self.connection.handle_timeout(at);
        self.take_events()?;
        if let Some(stream) = self.stream.filter(|_| !out.is_empty()) {
            match self.connection.send_stream(stream).write(out) {
                Ok(written) => take(out, written),
                Err(WriteError::Blocked) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        self.transmit(at);
        let left = self.connection.poll_timeout().map(|due| due.saturating_duration_since(at));
        self.due = left.map(|left| now().saturating_add(left.as_nanos() as u64));
        if out.is_empty() { Ok(()) } else { Err(ErrorKind::WouldBlock.into()) }
    }

    /// Reads until the socket would block, or the stream ends.
    pub(crate) fn read(&mut self, keep: &mut impl FnMut(&[u8])) -> io::Result<()> {
        let blocked = loop {
            if let Err(error) = self.receive() {
                break error;
            }
        };
        if let Some(stream) = self.stream {
            let mut stream = self.connection.recv_stream(stream);
            // What it has read to its end it forgets.
            let Ok(mut chunks) = stream.read(true) else { return Ok(()) };
            loop {
                match chunks.next(usize::MAX) {
                    Ok(Some(chunk)) => keep(&chunk.bytes),
                    Ok(None) => return Ok(()),
                    Err(ReadError::Blocked) => break,
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
        }
        Err(blocked)
    }

    fn receive(&mut self) -> io::Result<()> {
        let mut meta = [RecvMeta::default()];
        self.udp.recv((&self.socket).into(), &mut [IoSliceMut::new(&mut self.came)], &mut meta)?;
        let ([meta], at) = (meta, instant());
        let mut all = BytesMut::from(&self.came[..meta.len]);
        while !all.is_empty() {
            let one = all.split_to(meta.stride.min(all.len()));
            let event = self.endpoint.handle(at, meta.addr, None, None, one, &mut Vec::new());
            if let Some(DatagramEvent::ConnectionEvent(_, event)) = event {
                self.connection.handle_event(event);
            }
        }
        Ok(())
    }

    fn take_events(&mut self) -> io::Result<()> {
        while let Some(event) = self.connection.poll_endpoint_events() {
            if let Some(answer) = self.endpoint.handle_event(self.handle, event) {
                self.connection.handle_event(answer);
            }
        }
        while let Some(event) = self.connection.poll() {
            if let Event::ConnectionLost { reason } = event {
                return Err(io::Error::other(reason));
            }
        }
        if self.stream.is_none() && !self.connection.is_handshaking() {
            self.stream = self.connection.streams().open(Dir::Bi);
        }
        Ok(())
    }

    fn transmit(&mut self, at: Instant) {
        let segments = self.udp.max_gso_segments().min(SEGMENTS_MAX);
        while let Some(it) = self.connection.poll_transmit(at, segments, &mut self.leaving) {
            let transmit = Transmit {
                destination: it.destination,
                ecn: None,
                contents: &self.leaving[..it.size],
                segment_size: it.segment_size,
                src_ip: None,
            };
            // What a full socket does not take is lost, and sent again.
            let _ = self.udp.send((&self.socket).into(), &transmit);
            self.leaving.clear();
        }
    }
}

impl Drop for Quic {
    /// No kernel does this for it.
    fn drop(&mut self) {
        self.connection.close(instant(), 0_u8.into(), Bytes::new());
        self.transmit(instant());
    }
}
