//! A connection's streams other than the control stream.
//!
//! No stream has its own task or read buffer: the connection's task polls them all and reads into
//! the shard's scratch buffer. The broker never opens a stream.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use quinn::{
    Connection, ConnectionError, ReadError, RecvStream, SendStream, StoppedError, VarInt,
    WriteError,
};
use tokio::io::ReadBuf;
use verge_broker_core::shard::api::{Pieces, Unwritten};
use verge_broker_core::shard::streams::api::StreamNo;
use verge_broker_core::shard::streams::framing::{Framing, PARTIAL_BYTES_MAX};
use verge_model::Millis;
use verge_mqtt_proto::{ReasonCode, StreamKind};

use super::endpoint::{self, STREAM_WINDOW};
use super::kept::Kept;
use crate::listener::transport::InLines;

/// Bidirectional streams a client may have open once it uses them.
const BIDI_STREAMS_RAISED: u32 = 32;

/// Unidirectional streams a client may have open once it uses them. Some clients open one for each
/// PUBLISH, so that this many messages are under way in a round trip.
const UNI_STREAMS_RAISED: u32 = 64;

/// Streams of one connection whose STOP_SENDING is waited for; that of later ones is seen at the next write. For each
/// that is reset while it is waited for, quinn keeps 70 bytes until the connection ends.
const STOPS_AWAITED_MAX: u16 = 256;

/// The streams of one connection. Empty, it costs the memory of what waits for a new one.
pub(crate) struct Streams {
    accept: Accept,
    table: BTreeMap<StreamNo, Stream>,
    /// What was read of them and not taken.
    pub framing: Framing,
    /// Of the control stream too.
    pub(super) kept: Kept,
    bidi: u32,
    uni: u32,
    /// Those that are waited for now, and those that were reset meanwhile.
    stops_awaited: u16,
}

/// One stream.
pub(crate) struct Stream {
    /// There until the client's half has ended, and for a publish stream the only half.
    recv: Option<RecvStream>,
    /// There unless it is a publish stream.
    send: Option<SendStream>,
    /// Since when the client takes nothing of what there is.
    pub blocked_since: Option<Millis>,
    /// Whether somebody looks after [`Stream::blocked_since`].
    pub watched: bool,
    /// Where it waits for its turn to be written to.
    pub in_lines: InLines,
    /// Datagrams the client had sent when it was looked after last.
    pub heard: Option<u64>,
    /// The last bytes, before FIN.
    pub last: Option<Pieces>,
    priority: i32,
    /// There from the first write, until the client has stopped it.
    stop: Option<Stop>,
}

type Stop = Pin<Box<dyn Future<Output = Result<Option<VarInt>, StoppedError>> + Send>>;

type Accept = Pin<Box<dyn Future<Output = Result<Opened, ConnectionError>> + Send>>;

/// A stream the client opened.
type Opened = (Option<SendStream>, RecvStream);

/// What came of reading.
#[derive(Debug)]
pub(crate) enum Read {
    /// This many bytes.
    Bytes(usize),
    /// The client's half ended.
    End,
    /// The client reset it with this code, and our half was reset in return.
    Reset(u64),
    /// The connection is lost, which its control stream tells.
    Lost,
}

/// What came of writing.
#[derive(Debug)]
pub(crate) enum Written {
    /// This many bytes were taken.
    Bytes(usize),
    /// The client wants no more of it, with this code; both halves were reset.
    Stopped(u64),
    /// The connection is lost, which its control stream tells.
    Lost,
}

/// The client's next stream. Both kinds are waited for by one future, which must live as long as
/// it is to be woken.
async fn accept(connection: Connection) -> Result<Opened, ConnectionError> {
    let (mut bidi, mut uni) = (pin!(connection.accept_bi()), pin!(connection.accept_uni()));
    poll_fn(|cx| {
        if let Poll::Ready(opened) = bidi.as_mut().poll(cx) {
            return Poll::Ready(opened.map(|(send, recv)| (Some(send), recv)));
        }
        uni.as_mut().poll(cx).map_ok(|recv| (None, recv))
    })
    .await
}

impl Streams {
    /// None yet.
    pub(super) fn new(connection: &Connection) -> Self {
        Self {
            accept: Box::pin(accept(connection.clone())),
            table: BTreeMap::new(),
            framing: Framing::new(PARTIAL_BYTES_MAX),
            kept: Kept::new(),
            bidi: endpoint::BIDI_STREAMS,
            uni: endpoint::UNI_STREAMS,
            stops_awaited: 0,
        }
    }

    /// The next stream the client opened.
    pub(super) fn poll_accept(
        &mut self,
        connection: &Connection,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(StreamNo, StreamKind), ConnectionError>> {
        let (send, recv) = std::task::ready!(self.accept.as_mut().poll(cx))?;
        self.accept = Box::pin(accept(connection.clone()));
        let no = StreamNo(VarInt::from(recv.id()).into_inner());
        let kind = if send.is_some() { StreamKind::Data } else { StreamKind::Publish };
        self.table.insert(no, Stream::new(send, recv));
        Poll::Ready(Ok((no, kind)))
    }

    /// Lets a client that uses streams of a kind have more of them, and the bytes for them. Never
    /// taken back: a client that resumes remembers what it was granted.
    pub(super) fn raise(&mut self, connection: &Connection, kind: StreamKind) {
        let (limit, raised) = match kind {
            StreamKind::Data => (&mut self.bidi, BIDI_STREAMS_RAISED),
            StreamKind::Publish => (&mut self.uni, UNI_STREAMS_RAISED),
        };
        if *limit == raised {
            return;
        }
        *limit = raised;
        // Windows together hold what all streams may send, so that none can stop the others.
        let window = STREAM_WINDOW * (self.bidi + self.uni + 1);
        connection.set_receive_window(window.into());
        match kind {
            StreamKind::Data => connection.set_max_concurrent_bi_streams(raised.into()),
            StreamKind::Publish => connection.set_max_concurrent_uni_streams(raised.into()),
        }
    }

    /// The first stream whose number is at least `from`.
    #[must_use]
    pub(crate) fn next(&self, from: StreamNo) -> Option<StreamNo> {
        self.table.range(from..).next().map(|(no, _)| *no)
    }

    /// A stream.
    pub(crate) fn get_mut(&mut self, no: StreamNo) -> Option<&mut Stream> {
        self.table.get_mut(&no)
    }

    /// Reads what is there of a stream.
    pub(crate) fn poll_read(
        &mut self,
        no: StreamNo,
        cx: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<Read> {
        let Some(stream) = self.table.get_mut(&no) else { return Poll::Pending };
        let read = std::task::ready!(stream.poll_read(cx, bytes));
        if let Read::Bytes(count) = read {
            self.kept.note_taken(count);
        }
        Poll::Ready(read)
    }

    /// Writes what fits of an output to a stream.
    pub(crate) fn poll_write(
        &mut self,
        no: StreamNo,
        cx: &mut Context<'_>,
        out: &Unwritten<'_>,
    ) -> Poll<Written> {
        let Some(stream) = self.table.get_mut(&no) else { return Poll::Ready(Written::Lost) };
        if stream.stop.is_none()
            && self.stops_awaited < STOPS_AWAITED_MAX
            && let Some(send) = &stream.send
        {
            self.stops_awaited += 1;
            stream.stop = Some(Box::pin(send.stopped()));
            cx.waker().wake_by_ref();
        }
        stream.poll_write(&mut self.kept, cx, out)
    }

    /// The error with which the client has stopped a stream, whose halves are reset then. No write may ever tell it:
    /// none follows while what is in flight there is not acknowledged. Who stops without an error may still publish.
    pub(crate) fn poll_stopped(&mut self, no: StreamNo, cx: &mut Context<'_>) -> Poll<u64> {
        let Some(stream) = self.table.get_mut(&no) else { return Poll::Pending };
        let Some(stop) = &mut stream.stop else { return Poll::Pending };
        let code = std::task::ready!(stop.as_mut().poll(cx)).ok().flatten();
        (stream.stop, self.stops_awaited) = (None, self.stops_awaited - 1);
        let Some(code) = code.filter(|code| code.into_inner() != 0) else { return Poll::Pending };
        stream.reset(code);
        Poll::Ready(code.into_inner())
    }

    /// Says that nothing more is written to a stream, and forgets it; what was written still goes out.
    pub(crate) fn finish(&mut self, no: StreamNo) {
        if let Some(Stream { send: Some(send), stop, .. }) = self.table.get_mut(&no) {
            // Fails only if it is finished or reset already.
            let _ = send.finish();
            self.stops_awaited -= u16::from(stop.is_some());
        }
        self.remove(no);
    }

    /// Bytes that are to be written to streams before their FIN.
    #[must_use]
    pub(crate) fn last_bytes(&self) -> usize {
        self.table.values().filter_map(|stream| stream.last.as_ref()).map(Pieces::len).sum()
    }

    /// Resets all with "Quota exceeded" (0x97), so that nothing is kept of them.
    pub(crate) fn shed(&mut self) {
        while let Some(no) = self.next(StreamNo::CONTROL) {
            self.reset(no, ReasonCode::QuotaExceeded.byte());
        }
    }

    /// Forgets a stream.
    pub(crate) fn remove(&mut self, no: StreamNo) {
        self.table.remove(&no);
        self.framing.forget(no);
    }

    /// Resets both halves of a stream.
    pub(crate) fn reset(&mut self, no: StreamNo, code: u8) {
        if let Some(stream) = self.table.get_mut(&no) {
            stream.reset(code.into());
        }
        self.remove(no);
    }
}

impl Stream {
    fn new(send: Option<SendStream>, recv: RecvStream) -> Self {
        Self {
            recv: Some(recv),
            send,
            blocked_since: None,
            watched: false,
            in_lines: InLines::default(),
            heard: None,
            last: None,
            priority: 0,
            stop: None,
        }
    }

    /// What it is for.
    #[must_use]
    pub(crate) fn kind(&self) -> StreamKind {
        if self.send.is_some() { StreamKind::Data } else { StreamKind::Publish }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, bytes: &mut [u8]) -> Poll<Read> {
        let Some(recv) = &mut self.recv else { return Poll::Pending };
        let mut buf = ReadBuf::new(bytes);
        Poll::Ready(match std::task::ready!(recv.poll_read_buf(cx, &mut buf)) {
            Ok(()) if buf.filled().is_empty() => {
                self.recv = None;
                Read::End
            }
            Ok(()) => Read::Bytes(buf.filled().len()),
            Err(ReadError::Reset(code)) => {
                self.reset(code);
                Read::Reset(code.into_inner())
            }
            Err(
                ReadError::ConnectionLost(_)
                | ReadError::ClosedStream
                | ReadError::IllegalOrderedRead
                | ReadError::ZeroRttRejected,
            ) => Read::Lost,
        })
    }

    fn poll_write(
        &mut self,
        kept: &mut Kept,
        cx: &mut Context<'_>,
        out: &Unwritten<'_>,
    ) -> Poll<Written> {
        let Some(send) = &mut self.send else { return Poll::Ready(Written::Lost) };
        Poll::Ready(match std::task::ready!(kept.poll_write(send, cx, out)) {
            Ok(count) => Written::Bytes(count),
            Err(WriteError::Stopped(code)) => {
                self.reset(code);
                Written::Stopped(code.into_inner())
            }
            Err(
                WriteError::ConnectionLost(_)
                | WriteError::ClosedStream
                | WriteError::ZeroRttRejected,
            ) => Written::Lost,
        })
    }

    /// How urgent what is written next is; the greater the sooner.
    pub(crate) fn set_priority(&mut self, priority: i32) {
        if let Some(send) = self.send.as_ref().filter(|_| self.priority != priority) {
            // Fails only on a stream that is closed, which the write will tell.
            let _ = send.set_priority(priority);
            self.priority = priority;
        }
    }

    /// A half that is dropped would say FIN, or stop with code 0: both are told the reason. Fails
    /// only on halves that have ended.
    fn reset(&mut self, code: VarInt) {
        if let Some(send) = &mut self.send {
            let _ = send.reset(code);
        }
        if let Some(recv) = &mut self.recv {
            let _ = recv.stop(code);
        }
    }
}
