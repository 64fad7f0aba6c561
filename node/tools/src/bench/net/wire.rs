//! A connection's transport: a socket, optionally with TLS, WebSocket or QUIC. Only the WebSocket
//! handshake blocks.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, HandshakeKind};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Message, WebSocket};

use super::quic::Quic;
use crate::bench::workloads::held::PATH;

/// Bytes handed to TLS at once, and put into one WebSocket frame.
const WRITE_BYTES: usize = 64 << 10;
/// Room that one TLS read may need.
const TLS_READ_BYTES: usize = 32 << 10;
/// What the WebSocket library reads at once, and fills with zeros before.
const WS_READ_BYTES: usize = 16 << 10;
/// How long a broker may take to open a WebSocket.
const UPGRADE_WITHIN: Duration = Duration::from_secs(5);

/// What MQTT is spoken over.
#[derive(Clone)]
pub(crate) enum Over {
    Tcp,
    Tls(Arc<ClientConfig>),
    /// WebSocket without TLS, at [`PATH`].
    Ws,
    /// The control stream of QUIC, from a socket for each client.
    Quic(quinn::ClientConfig),
}

/// The same of one connection.
pub(crate) enum Wire {
    Tcp(TcpStream),
    Tls(TcpStream, Box<ClientConnection>),
    Ws(Box<WebSocket<TcpStream>>),
    Quic(Box<Quic>),
}

impl Wire {
    /// Begins a connection; `dial` begins one of TCP.
    pub(crate) fn open(
        over: &Over,
        addr: SocketAddr,
        dial: impl FnOnce() -> io::Result<TcpStream>,
    ) -> io::Result<Self> {
        Ok(match over {
            Over::Tcp => Self::Tcp(dial()?),
            Over::Tls(config) => {
                let name = ServerName::IpAddress(addr.ip().into());
                let tls = ClientConnection::new(Arc::clone(config), name);
                Self::Tls(dial()?, Box::new(tls.map_err(io::Error::other)?))
            }
            Over::Ws => Self::Ws(Box::new(upgrade(dial()?, addr)?)),
            Over::Quic(config) => Self::Quic(Box::new(Quic::connect(config, addr)?)),
        })
    }

    /// Writes what is there; true when all is out.
    pub(crate) fn write(&mut self, out: &mut BytesMut) -> io::Result<bool> {
        let written = match self {
            Self::Tcp(stream) => write_tcp(stream, out),
            Self::Tls(stream, tls) => write_tls(tls, stream, out),
            Self::Ws(socket) => write_ws(socket, out).map_err(ws_error),
            Self::Quic(quic) => quic.write(out),
        };
        unless_blocked(written).map(|done| done.is_some())
    }

    /// Reads plain bytes into `buffer` from `at` on, which grows for what a poller would not tell of again; 0 at the
    /// end of the stream, none if there is nothing now.
    pub(crate) fn read(&mut self, buffer: &mut Vec<u8>, at: usize) -> io::Result<Option<usize>> {
        let mut end = at;
        let mut keep = |bytes: &[u8]| {
            buffer.resize(buffer.len().max(end + bytes.len()), 0);
            buffer[end..][..bytes.len()].copy_from_slice(bytes);
            end += bytes.len();
        };
        let ended = match self {
            Self::Tcp(stream) => return unless_blocked(stream.read(&mut buffer[at..])),
            Self::Tls(stream, tls) => {
                return unless_blocked(read_tls(tls, stream, &mut buffer[at..]));
            }
            Self::Ws(socket) => read_ws(socket, &mut keep).map_err(ws_error),
            Self::Quic(quic) => quic.read(&mut keep),
        };
        match end - at {
            0 => unless_blocked(ended.map(|()| 0)),
            count => Ok(Some(count)),
        }
    }

    /// Whether a read has left it something to write, where `waits` says that its client has.
    pub(crate) fn answers(&self, waits: bool) -> bool {
        match self {
            Self::Tcp(_) | Self::Ws(_) => false,
            Self::Tls(_, tls) => tls.wants_write() || (waits && !tls.is_handshaking()),
            Self::Quic(_) => true,
        }
    }

    /// When it must be written to though nothing has come, in nanoseconds.
    pub(crate) fn due(&self) -> Option<u64> {
        if let Self::Quic(quic) = self { quic.due() } else { None }
    }

    /// Whether its socket says when it takes more. QUIC hears that from its peer.
    pub(crate) fn waits_for_socket(&self) -> bool {
        !matches!(self, Self::Quic(_))
    }

    /// Whether it is TLS that was resumed.
    pub(crate) fn is_resumed(&self) -> bool {
        matches!(self, Self::Tls(_, tls) if tls.handshake_kind() == Some(HandshakeKind::Resumed))
    }
}

impl AsFd for Wire {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) | Self::Tls(stream, _) => stream.as_fd(),
            Self::Ws(socket) => socket.get_ref().as_fd(),
            Self::Quic(quic) => quic.socket().as_fd(),
        }
    }
}

/// Takes what was written from an output.
pub(crate) fn take(out: &mut BytesMut, written: usize) {
    // Keeps the memory, where `advance` would give it away bit by bit.
    if written == out.len() { out.clear() } else { out.advance(written) }
}

fn write_tcp(stream: &mut TcpStream, out: &mut BytesMut) -> io::Result<()> {
    while !out.is_empty() {
        let written = stream.write(out)?;
        take(out, written);
    }
    Ok(())
}

fn write_tls(
    tls: &mut ClientConnection,
    stream: &mut TcpStream,
    out: &mut BytesMut,
) -> io::Result<()> {
    loop {
        while tls.wants_write() {
            tls.write_tls(stream)?;
        }
        if tls.is_handshaking() || out.is_empty() {
            return Ok(());
        }
        let written = tls.writer().write(&out[..out.len().min(WRITE_BYTES)])?;
        take(out, written);
    }
}

fn read_tls(
    tls: &mut ClientConnection,
    stream: &mut TcpStream,
    buffer: &mut [u8],
) -> io::Result<usize> {
    let mut count = 0;
    while count + TLS_READ_BYTES < buffer.len() {
        match tls.read_tls(stream) {
            Ok(0) => return Ok(count),
            Ok(_) => {}
            Err(error) if is_blocked(&error) && count > 0 => return Ok(count),
            Err(error) => return Err(error),
        }
        tls.process_new_packets().map_err(io::Error::other)?;
        loop {
            match tls.reader().read(&mut buffer[count..]) {
                Ok(0) => return Ok(count),
                Ok(more) => count += more,
                Err(error) if is_blocked(&error) => break,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(count)
}

fn upgrade(stream: TcpStream, addr: SocketAddr) -> io::Result<WebSocket<TcpStream>> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(UPGRADE_WITHIN))?;
    stream.set_write_timeout(Some(UPGRADE_WITHIN))?;
    let url = format!("ws://{addr}{PATH}").parse().map_err(io::Error::other)?;
    let request = ClientRequestBuilder::new(url).with_sub_protocol("mqtt");
    let config = WebSocketConfig::default().read_buffer_size(WS_READ_BYTES);
    let opened = tungstenite::client::client_with_config(request, stream, Some(config));
    let (socket, _) = opened.map_err(|error| io::Error::other(error.to_string()))?;
    socket.get_ref().set_nonblocking(true)?;
    Ok(socket)
}

fn write_ws(socket: &mut WebSocket<TcpStream>, out: &mut BytesMut) -> tungstenite::Result<()> {
    socket.flush()?;
    while !out.is_empty() {
        // What the socket does not take the library keeps.
        socket.send(Message::Binary(out.split_to(out.len().min(WRITE_BYTES)).freeze()))?;
    }
    Ok(())
}

/// Reads until the socket blocks, or the broker closes.
fn read_ws(
    socket: &mut WebSocket<TcpStream>,
    keep: &mut impl FnMut(&[u8]),
) -> tungstenite::Result<()> {
    loop {
        match socket.read()? {
            Message::Binary(bytes) => keep(&bytes),
            Message::Close(_) => return Ok(()),
            Message::Text(_) | Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => {}
        }
    }
}

fn ws_error(error: tungstenite::Error) -> io::Error {
    if let tungstenite::Error::Io(error) = error { error } else { io::Error::other(error) }
}

fn unless_blocked<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_blocked(&error) => Ok(None),
        other => other.map(Some),
    }
}

fn is_blocked(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected | ErrorKind::Interrupted)
}
