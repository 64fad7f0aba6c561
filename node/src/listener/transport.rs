//! A client's byte stream: plain, TLS or QUIC, with or without WebSocket. It can move between
//! threads.

use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Buf;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::{RecvFlags, SendFlags};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use verge_broker_core::shard::api::Unwritten;
use verge_model::Millis;

use super::quic::QuicTransport;
use super::quic::transport::Moved;
use super::terminal::Translator;
use super::tls::stream::TlsStream;
use super::ws::Ws;

/// Most pieces of one write: more bytes than a socket takes at a time.
pub(super) const PIECES_MAX: usize = 128;

/// A client's transport.
pub(crate) enum Transport {
    /// A socket that yields MQTT.
    Tcp(Socket),
    /// TLS. Boxed: a session is a kilobyte, and most connections may be plain.
    Tls(Box<TlsStream<Socket>>),
    /// The control stream of a QUIC connection.
    Quic(Box<QuicTransport>),
    /// WebSocket on plain TCP. Boxed: its state is larger than a socket.
    Ws(Box<Ws<Socket>>),
    /// WebSocket on TLS.
    Wss(Box<Ws<TlsStream<Socket>>>),
}

/// Bytes that a connection keeps in memory.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Held {
    /// Of packets and records whose end has not come.
    pub begun: usize,
    /// That have come, and wait for the node.
    pub unread: usize,
    /// That were written and have not left, if it takes no more.
    pub unsent: usize,
}

/// A socket: of the runtime that accepted it, and then of the shard that serves its client.
///
/// The runtime keeps a few hundred bytes for each of its sockets, and a task's; a shard's own epoll
/// (`shard::ready`) keeps two bits, which are here. A socket of a shard wakes nobody: what it is
/// ready for is told by [`Socket::set_ready`].
///
/// That of a terminal is read and written through its translation, so it too yields MQTT.
pub(crate) struct Socket(Home);

enum Home {
    /// The runtime's; boxed, since that is what most sockets are only for a moment.
    Runtime(Box<TcpStream>),
    /// A shard's, or on its way there.
    Shard { stream: std::net::TcpStream, may_read: bool, ended: bool },
    /// A terminal's, whose own socket is in one of those homes.
    Terminal(Box<Translator>),
    /// Only inside [`Socket::park`], or after it failed.
    Lost,
}

/// What a socket is ready for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ready {
    /// Something can be read, or the end of it.
    pub read: bool,
    /// The peer has said its last, so that it is read to the end.
    pub ended: bool,
}

/// Where an output waits for its turn to be written. With a warning it moves up, and keeps the place that it had too.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct InLines {
    of_warnings: bool,
    of_others: bool,
}

impl InLines {
    /// Whether an output that has grown, by a warning or not, has its place already.
    #[must_use]
    pub(crate) fn stays(self, has_warning: bool) -> bool {
        self.of_warnings || (self.of_others && !has_warning)
    }

    /// It joins the line of warnings, or another.
    pub(crate) fn join(&mut self, of_warnings: bool) {
        *self.place(of_warnings) = true;
    }

    /// It leaves that line; whether it stood there.
    pub(crate) fn leave(&mut self, of_warnings: bool) -> bool {
        std::mem::take(self.place(of_warnings))
    }

    fn place(&mut self, of_warnings: bool) -> &mut bool {
        if of_warnings { &mut self.of_warnings } else { &mut self.of_others }
    }
}

impl Socket {
    /// A socket registered with the present runtime.
    #[must_use]
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self(Home::Runtime(Box::new(stream)))
    }

    pub(super) fn translated(translator: Box<Translator>) -> Self {
        Self(Home::Terminal(translator))
    }

    /// Ready when it is worth a read.
    pub(super) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.0 {
            Home::Runtime(stream) => stream.poll_read_ready(cx),
            Home::Shard { .. } | Home::Terminal(_) | Home::Lost => Poll::Ready(Ok(())),
        }
    }

    /// Looks at what can be read without taking it.
    pub(super) async fn peek(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Home::Runtime(stream) => stream.peek(buf).await,
            Home::Shard { stream, .. } => stream.peek(buf),
            Home::Terminal(_) | Home::Lost => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn park(&mut self) -> io::Result<()> {
        if let Home::Terminal(translator) = &mut self.0 {
            translator.wire.socket_mut().park()?;
        } else if let Home::Runtime(stream) = std::mem::replace(&mut self.0, Home::Lost) {
            let stream = stream.into_std()?;
            self.0 = Home::Shard { stream, may_read: true, ended: false };
        }
        Ok(())
    }

    /// It became ready.
    pub(crate) fn set_ready(&mut self, ready: Ready) {
        if let Home::Shard { may_read, ended, .. } = &mut self.0 {
            *may_read |= ready.read;
            *ended |= ready.ended;
        } else if let Home::Terminal(translator) = &mut self.0 {
            translator.wire.socket_mut().set_ready(ready);
        }
    }

    /// Whether the peer has closed its side. With `ask`, the kernel is asked, in case the shard has not
    /// been told yet.
    pub(super) fn has_ended(&self, ask: bool) -> bool {
        if let Home::Terminal(translator) = &self.0 {
            return translator.has_ended(ask);
        }
        let Home::Shard { stream, ended, .. } = &self.0 else { return false };
        let mut watched = [PollFd::new(stream, PollFlags::RDHUP)];
        let at_once = Timespec::default();
        *ended
            || ask && rustix::event::poll(&mut watched, Some(&at_once)).is_ok_and(|ready| ready > 0)
    }

    /// What a shard watches.
    #[must_use]
    pub(crate) fn of_shard(&self) -> Option<&std::net::TcpStream> {
        match &self.0 {
            Home::Shard { stream, .. } => Some(stream),
            Home::Terminal(translator) => translator.wire.socket().of_shard(),
            Home::Runtime(_) | Home::Lost => None,
        }
    }
}

/// Nobody is woken when the socket would block; see [`Socket`].
fn ready_or_later<T>(mut attempt: impl FnMut() -> io::Result<T>) -> Poll<io::Result<T>> {
    loop {
        match attempt() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            done => return Poll::Ready(done),
        }
    }
}

fn lost<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::NotConnected.into()))
}

/// The system call itself, as in [`send`]: the C library's is a point at which threads may be cancelled, which takes
/// two atomic operations each time.
fn recv(stream: &std::net::TcpStream, space: &mut [u8]) -> io::Result<usize> {
    let (read, _) = rustix::net::recv(stream, space, RecvFlags::empty())?;
    Ok(read)
}

fn send(stream: &std::net::TcpStream, bytes: &[u8]) -> io::Result<usize> {
    Ok(rustix::net::send(stream, bytes, SendFlags::NOSIGNAL)?)
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Home::Runtime(stream) => Pin::new(&mut **stream).poll_read(cx, buf),
            Home::Shard { may_read: false, .. } => Poll::Pending,
            Home::Shard { stream, may_read, ended } => {
                let space = buf.initialize_unfilled();
                let Poll::Ready(read) = ready_or_later(|| recv(stream, space)) else {
                    *may_read = false;
                    return Poll::Pending;
                };
                let count = read?;
                // Less than there was room for is all there was; more will be told, but an end that
                // was told already will not be again.
                *may_read = *ended || count == space.len();
                buf.advance(count);
                Poll::Ready(Ok(()))
            }
            Home::Terminal(translator) => translator.poll_read(cx, buf),
            Home::Lost => lost(),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Home::Runtime(stream) => Pin::new(&mut **stream).poll_write(cx, bytes),
            Home::Shard { stream, .. } => ready_or_later(|| send(stream, bytes)),
            Home::Terminal(translator) => {
                Poll::Ready(Ok(translator.write(&[io::IoSlice::new(bytes)])))
            }
            Home::Lost => lost(),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Home::Runtime(stream) => Pin::new(&mut **stream).poll_write_vectored(cx, slices),
            Home::Shard { stream, .. } => ready_or_later(|| stream.write_vectored(slices)),
            Home::Terminal(translator) => Poll::Ready(Ok(translator.write(slices))),
            Home::Lost => lost(),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Home::Terminal(translator) => translator.poll_flush(cx),
            Home::Runtime(_) | Home::Shard { .. } | Home::Lost => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Home::Runtime(stream) => Pin::new(&mut **stream).poll_shutdown(cx),
            Home::Shard { stream, .. } => Poll::Ready(match stream.shutdown(Shutdown::Write) {
                // The peer was faster.
                Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
                done => done,
            }),
            Home::Terminal(translator) => translator.poll_shutdown(cx),
            Home::Lost => lost(),
        }
    }
}

impl Transport {
    /// A socket nobody has read from or watched: its shard will be told when there is something.
    #[must_use]
    pub(crate) fn bare(stream: std::net::TcpStream) -> Self {
        Self::Tcp(Socket(Home::Shard { stream, may_read: false, ended: false }))
    }

    /// Takes the socket from its runtime, so that a shard may have it.
    ///
    /// # Errors
    /// The socket is lost.
    pub(crate) fn park(&mut self) -> io::Result<()> {
        self.socket().map_or(Ok(()), Socket::park)
    }

    /// Reads what is there.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(socket) => Pin::new(socket).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(&mut **stream).poll_read(cx, buf),
            Self::Quic(streams) => streams.poll_read(cx, buf),
            Self::Ws(stream) => Pin::new(&mut **stream).poll_read(cx, buf),
            Self::Wss(stream) => Pin::new(&mut **stream).poll_read(cx, buf),
        }
    }

    /// Writes what fits of an output, and about `room` bytes at most.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Unwritten<'_>,
        room: usize,
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(socket) => poll_write_pieces(socket, cx, &out.take(room)),
            Self::Tls(stream) => poll_write_pieces(&mut **stream, cx, &out.take(room)),
            Self::Quic(streams) => streams.poll_write_out(cx, out),
            Self::Ws(stream) => poll_write_pieces(&mut **stream, cx, &out.take(room)),
            Self::Wss(stream) => poll_write_pieces(&mut **stream, cx, &out.take(room)),
        }
    }

    /// Hands what TLS, WebSocket and a terminal's translation still hold to the socket.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(socket) => Pin::new(socket).poll_flush(cx),
            Self::Quic(_) => Poll::Ready(Ok(())),
            Self::Tls(stream) => Pin::new(&mut **stream).poll_flush(cx),
            Self::Ws(stream) => Pin::new(&mut **stream).poll_flush(cx),
            Self::Wss(stream) => Pin::new(&mut **stream).poll_flush(cx),
        }
    }

    /// Ends this side's half.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(socket) => Pin::new(socket).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(&mut **stream).poll_shutdown(cx),
            Self::Quic(streams) => streams.poll_shutdown(cx),
            Self::Ws(stream) => Pin::new(&mut **stream).poll_shutdown(cx),
            Self::Wss(stream) => Pin::new(&mut **stream).poll_shutdown(cx),
        }
    }

    /// What it keeps.
    #[must_use]
    pub(crate) fn held(&self) -> Held {
        match self {
            Self::Tcp(Socket(Home::Terminal(translator))) => translator.held(),
            Self::Tcp(_) | Self::Ws(_) => Held::default(),
            Self::Tls(stream) => stream.held(),
            Self::Wss(stream) => stream.get_ref().held(),
            Self::Quic(transport) => transport.held(),
        }
    }

    /// Bytes of a TLS record, or a terminal's frame, whose end has not come.
    #[inline]
    #[must_use]
    pub(crate) fn begun_record_bytes(&self) -> usize {
        match self {
            Self::Tls(_) | Self::Wss(_) | Self::Tcp(Socket(Home::Terminal(_))) => self.held().begun,
            Self::Tcp(_) | Self::Ws(_) | Self::Quic(_) => 0,
        }
    }

    /// Its socket became ready.
    pub(crate) fn set_ready(&mut self, ready: Ready) {
        if let Some(socket) = self.socket() {
            socket.set_ready(ready);
        }
    }

    /// Who is woken when more can be written: the task of a QUIC connection. A socket is watched.
    #[must_use]
    pub(crate) fn waker(&self) -> Waker {
        match self {
            Self::Quic(transport) => transport.waker(),
            Self::Tcp(_) | Self::Tls(_) | Self::Ws(_) | Self::Wss(_) => Waker::noop().clone(),
        }
    }

    /// Whether the client is reached at another address than before; only QUIC's clients move.
    pub(crate) fn moved(&mut self, now: Millis) -> Option<Moved> {
        match self {
            Self::Tcp(_) | Self::Tls(_) | Self::Ws(_) | Self::Wss(_) => None,
            Self::Quic(streams) => streams.moved(now),
        }
    }

    /// Whether the client has closed its side, as far as that is read: by FIN, TLS close_notify,
    /// WebSocket Close or QUIC CONNECTION_CLOSE. `ask` is for [`Socket::has_ended`].
    pub(crate) fn has_ended(&mut self, ask: bool) -> bool {
        let has_said_so = match self {
            Self::Tcp(_) => false,
            Self::Tls(stream) => stream.has_peer_closed(),
            Self::Ws(stream) => stream.has_peer_closed(),
            Self::Wss(stream) => stream.has_peer_closed() || stream.get_ref().has_peer_closed(),
            Self::Quic(transport) => transport.is_closed(),
        };
        has_said_so || self.socket().is_some_and(|socket| socket.has_ended(ask))
    }

    /// Whether the client's close can be among its bytes, so that only a read shows it.
    pub(crate) fn closes_in_band(&self) -> bool {
        matches!(self, Self::Tls(_) | Self::Ws(_) | Self::Wss(_))
    }

    /// Its translation, if its client is a terminal.
    #[inline]
    pub(crate) fn translator(&mut self) -> Option<&mut Translator> {
        let Self::Tcp(Socket(Home::Terminal(translator))) = self else { return None };
        Some(translator)
    }

    /// The socket of its own; QUIC's clients share one that belongs to no shard.
    pub(crate) fn socket(&mut self) -> Option<&mut Socket> {
        match self {
            Self::Tcp(socket) => Some(socket),
            Self::Tls(stream) => Some(stream.get_mut()),
            Self::Ws(stream) => Some(stream.get_mut()),
            Self::Wss(stream) => Some(stream.get_mut().get_mut()),
            Self::Quic(_) => None,
        }
    }
}

/// Writes what fits of bytes that may be in pieces, several at once.
#[inline]
fn poll_write_pieces(
    stream: &mut (impl AsyncWrite + Unpin),
    cx: &mut Context<'_>,
    bytes: &impl Buf,
) -> Poll<io::Result<usize>> {
    let first = bytes.chunk();
    if first.len() == bytes.remaining() {
        return Pin::new(stream).poll_write(cx, first);
    }
    let mut pieces = [io::IoSlice::new(&[]); PIECES_MAX];
    let count = bytes.chunks_vectored(&mut pieces);
    Pin::new(stream).poll_write_vectored(cx, &pieces[..count])
}

/// A socket that the present runtime watches until a shard does.
pub(super) fn accepted(stream: std::net::TcpStream) -> io::Result<Socket> {
    Ok(Socket::new(TcpStream::from_std(stream)?))
}

/// An IPv4 client of an IPv6 socket is shown by its IPv4 address.
pub(crate) fn canonical(peer: SocketAddr) -> SocketAddr {
    SocketAddr::new(peer.ip().to_canonical(), peer.port())
}
