//! A terminal's connection as a stream of MQTT. Like the other transports it has no task, and no buffer while idle.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use verge_model::Millis;
use verge_runtime::clock::Clock;
use verge_terminals::{End, Registered, Registration, Terminal};

use crate::listener::tls::stream::TlsStream;
use crate::listener::transport::{Held, Socket};

/// Most bytes of one read, which bounds what is kept of a terminal that is ahead of its shard.
const READ_BYTES: usize = 16 * 1024;

/// How often one call reads the wire when nothing for the shard comes of it.
const READS_MAX: usize = 8;

/// What a terminal's frames travel on.
pub(in crate::listener) trait Wire:
    AsyncRead + AsyncWrite + Unpin + Send + Sync
{
    fn socket(&self) -> &Socket;
    fn socket_mut(&mut self) -> &mut Socket;
    fn held(&self) -> Held;
}

impl Wire for Socket {
    fn socket(&self) -> &Socket {
        self
    }

    fn socket_mut(&mut self) -> &mut Socket {
        self
    }

    fn held(&self) -> Held {
        Held::default()
    }
}

impl Wire for TlsStream<Socket> {
    fn socket(&self) -> &Socket {
        self.get_ref()
    }

    fn socket_mut(&mut self) -> &mut Socket {
        self.get_mut()
    }

    fn held(&self) -> Held {
        TlsStream::held(self)
    }
}

/// The error with which a read ends when the translation has.
#[derive(Debug, thiserror::Error)]
#[error("the terminal's connection is ended: {0:?}")]
struct Ended(End);

pub(crate) struct Translator {
    pub(in crate::listener) wire: Box<dyn Wire>,
    terminal: Terminal,
    clock: Clock,
    /// Under this time its shard has noted it.
    pub(crate) armed: Option<Millis>,
    /// Whether a read has left the wire alone, so that no readiness will bring the next.
    is_stalled: bool,
    /// What has come from a terminal that takes nothing more is still read.
    is_write_broken: bool,
    is_shut_down: bool,
}

impl Translator {
    pub(super) fn new(wire: Box<dyn Wire>, terminal: Terminal, clock: Clock) -> Self {
        let (is_stalled, is_write_broken, is_shut_down) = (false, false, false);
        Self { wire, terminal, clock, armed: None, is_stalled, is_write_broken, is_shut_down }
    }

    /// The name in metrics of an error of a read, if the translation has caused it.
    pub(crate) fn label_of(error: &io::Error) -> Option<&'static str> {
        let Ended(end) = error.get_ref()?.downcast_ref()?;
        end.label()
    }

    /// Whether it is worth a read although its socket has not become ready.
    pub(crate) fn has_input(&self) -> bool {
        !self.terminal.for_broker().is_empty()
            || self.terminal.end().is_some()
            || self.is_stalled && self.terminal.wants_bytes()
    }

    /// Whether the terminal has closed its side, and nothing of it is under way.
    pub(in crate::listener) fn has_ended(&self, ask: bool) -> bool {
        !self.terminal.has_open_reports() && self.wire.socket().has_ended(ask)
    }

    /// Whether it will have more for its shard without another byte from the terminal.
    pub(crate) fn is_busy(&self) -> bool {
        self.terminal.has_open_reports() && self.terminal.end().is_none()
    }

    /// Whether the terminal sends a report again that was not stored.
    pub(crate) fn repeats_reports(&self) -> bool {
        self.terminal.repeats_reports()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.terminal.poll_timeout()
    }

    /// A flush and a read must follow.
    pub(crate) fn handle_timeout(&mut self) {
        self.terminal.handle_timeout(self.clock.now());
    }

    pub(in crate::listener) fn held(&self) -> Held {
        let mut held = self.wire.held();
        held.begun += self.terminal.unread_bytes();
        held.unread += self.terminal.for_broker().len();
        held.unsent += self.terminal.for_terminal().len();
        held
    }

    /// Reads until the terminal registers, or with `None` logs in.
    pub(super) fn poll_greeting(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Option<Registration>>> {
        let is_over = |terminal: &Terminal| {
            terminal.registration().is_some() || !terminal.for_broker().is_empty()
        };
        ready!(self.poll_until(cx, &mut [0; 1_024], is_over))?;
        Poll::Ready(Ok(self.terminal.registration().cloned()))
    }

    pub(super) fn handle_registered(&mut self, answer: &Registered) {
        self.terminal.handle_registered(answer, self.clock.now());
    }

    /// Gives the terminal's bytes to the translation, through `space`, and writes its answers.
    fn poll_until(
        &mut self,
        cx: &mut Context<'_>,
        space: &mut [u8],
        is_done: impl Fn(&Terminal) -> bool,
    ) -> Poll<io::Result<()>> {
        for _ in 0..READS_MAX {
            // A full socket tells when it has room.
            let _ = self.poll_answers(cx);
            if is_done(&self.terminal) {
                return Poll::Ready(Ok(()));
            } else if let Some(end) = self.terminal.end() {
                return Poll::Ready(Err(io::Error::other(Ended(end))));
            }
            self.is_stalled = !self.terminal.wants_bytes();
            if self.is_stalled {
                return Poll::Pending;
            }
            let mut read = ReadBuf::new(space);
            match (ready!(Pin::new(&mut *self.wire).poll_read(cx, &mut read)), read.filled()) {
                (Ok(()), bytes @ [_, ..]) => self.terminal.handle_terminal(bytes, self.clock.now()),
                (Ok(()) | Err(_), _) => self.terminal.handle_closed(self.clock.now()),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes all that is due to the terminal.
    fn poll_answers(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let bytes @ [_, ..] = self.terminal.for_terminal() {
            let written = match self.is_write_broken {
                true => None,
                false => ready!(Pin::new(&mut *self.wire).poll_write(cx, bytes)).ok(),
            };
            let written = written.filter(|count| *count > 0);
            self.is_write_broken = written.is_none();
            self.terminal.handle_written(written.unwrap_or(bytes.len()), self.clock.now());
        }
        if !self.is_write_broken {
            self.is_write_broken = ready!(Pin::new(&mut *self.wire).poll_flush(cx)).is_err();
        }
        Poll::Ready(())
    }

    #[inline(never)]
    pub(in crate::listener) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_shut_down {
            let before = buf.filled().len();
            ready!(Pin::new(&mut *self.wire).poll_read(cx, buf))?;
            self.terminal.handle_unwanted(&buf.filled()[before..]);
            return Poll::Ready(Ok(()));
        }
        let space = buf.initialize_unfilled_to(buf.remaining().min(READ_BYTES));
        ready!(self.poll_until(cx, space, |terminal| !terminal.for_broker().is_empty()))?;
        let packets = self.terminal.for_broker();
        let count = packets.len().min(buf.remaining());
        buf.put_slice(&packets[..count]);
        self.terminal.handle_read(count, self.clock.now());
        Poll::Ready(Ok(()))
    }

    /// It takes everything: the translation bounds what it keeps.
    #[inline(never)]
    pub(in crate::listener) fn write(&mut self, pieces: &[io::IoSlice<'_>]) -> usize {
        let now = self.clock.now();
        pieces.iter().for_each(|piece| self.terminal.handle_broker(piece, now));
        pieces.iter().map(|piece| piece.len()).sum()
    }

    #[inline(never)]
    pub(in crate::listener) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_answers(cx).map(Ok)
    }

    pub(in crate::listener) fn poll_shutdown(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_answers(cx));
        self.is_shut_down = true;
        Pin::new(&mut *self.wire).poll_shutdown(cx)
    }
}
