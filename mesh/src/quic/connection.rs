//! One connection: its state, and the handle by which tasks use it.

use std::any::Any;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn_proto::{
    ConnectionError, ConnectionHandle, ConnectionStats, Dir, Event, SendDatagramError, StreamEvent,
    StreamId, VarInt,
};

use super::schedule::Schedule;
use super::stream::{RecvStream, SendStream};
use crate::clock::instant;

/// Writes to a connection's streams whenever the driver is about to send for it.
pub(crate) trait Feed: Send {
    fn feed(&mut self, quic: &mut quinn_proto::Connection) -> Fed;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fed {
    MayHaveMore,
    /// The feed is dropped, as it is when the connection ends.
    Done,
}

/// A connection. Clones are handles to the same one, which is closed with the last of them and of its streams.
#[derive(Clone)]
pub(crate) struct Connection(Arc<Handle>);

struct Handle(Arc<Shared>);

/// What the handles and the driver share.
pub(super) struct Shared {
    id: ConnectionHandle,
    pub(super) state: Mutex<State>,
    pub(super) is_scheduled: AtomicBool,
    schedule: Arc<Schedule<ConnectionHandle>>,
}

pub(super) struct State {
    pub(super) quic: quinn_proto::Connection,
    /// Why it has ended.
    pub(super) error: Option<ConnectionError>,
    is_established: bool,
    feed: Option<Box<dyn Feed>>,
    /// Who waits for something other than one stream.
    waiters: Vec<Waker>,
    stream_waiters: Vec<(StreamId, Waker)>,
}

impl Shared {
    pub(super) fn new(
        id: ConnectionHandle,
        quic: quinn_proto::Connection,
        schedule: Arc<Schedule<ConnectionHandle>>,
    ) -> Arc<Self> {
        let (waiters, stream_waiters) = Default::default();
        let state =
            State { quic, error: None, is_established: false, feed: None, waiters, stream_waiters };
        Arc::new(Self { id, state: Mutex::new(state), is_scheduled: false.into(), schedule })
    }

    /// Has the driver look whether there is something to send.
    pub(super) fn schedule(&self) {
        if !self.is_scheduled.swap(true, Ordering::AcqRel) {
            self.schedule.push(self.id);
        }
    }

    pub(super) fn close(&self, code: VarInt, reason: &[u8]) {
        let mut state = self.state.lock();
        if state.error.is_none() {
            state.quic.close(instant(), code, Bytes::copy_from_slice(reason));
            state.end(ConnectionError::LocallyClosed);
            self.schedule();
        }
    }
}

impl State {
    pub(super) fn feed(&mut self) {
        self.feed.take_if(|feed| feed.feed(&mut self.quic) == Fed::Done);
    }

    /// Wakes those who wait for what has happened.
    pub(super) fn notify(&mut self) {
        while let Some(event) = self.quic.poll() {
            match event {
                Event::ConnectionLost { reason } => self.end(reason),
                Event::Stream(
                    StreamEvent::Readable { id }
                    | StreamEvent::Writable { id }
                    | StreamEvent::Finished { id }
                    | StreamEvent::Stopped { id, .. },
                ) => {
                    let waiters = self.stream_waiters.extract_if(.., |(stream, _)| *stream == id);
                    waiters.for_each(|(_, waker)| waker.wake());
                }
                Event::Connected
                | Event::Stream(StreamEvent::Opened { .. } | StreamEvent::Available { .. })
                | Event::DatagramReceived => {
                    self.is_established |= matches!(event, Event::Connected);
                    self.waiters.drain(..).for_each(Waker::wake);
                }
                Event::HandshakeDataReady | Event::DatagramsUnblocked => {}
            }
        }
    }

    pub(super) fn end(&mut self, error: ConnectionError) {
        self.error.get_or_insert(error);
        self.feed = None;
        self.waiters.drain(..).for_each(Waker::wake);
        self.stream_waiters.drain(..).for_each(|(_, waker)| waker.wake());
    }

    /// Waits for an event of a stream, unless the connection has ended.
    pub(super) fn wait_for_stream<T>(
        &mut self,
        id: StreamId,
        cx: &Context<'_>,
    ) -> Poll<Result<T, ConnectionError>> {
        if let Some(error) = &self.error {
            return Poll::Ready(Err(error.clone()));
        }
        self.stream_waiters.retain(|(stream, _)| *stream != id);
        self.stream_waiters.push((id, cx.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.close(VarInt::from_u32(0), b"");
    }
}

impl Connection {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self(Arc::new(Handle(shared)))
    }

    pub(super) fn shared(&self) -> &Shared {
        let Handle(shared) = &*self.0;
        shared
    }

    /// Waits until `ready` gives something. What arrived before the connection ended still counts.
    async fn wait<T>(
        &self,
        mut ready: impl FnMut(&mut State) -> Option<T>,
    ) -> Result<T, ConnectionError> {
        poll_fn(|cx| {
            let mut state = self.shared().state.lock();
            if let Some(outcome) = ready(&mut state).map(Ok).or(state.error.clone().map(Err)) {
                return Poll::Ready(outcome);
            }
            if !state.waiters.iter().any(|waker| waker.will_wake(cx.waker())) {
                state.waiters.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    fn with<T>(&self, look: impl FnOnce(&mut quinn_proto::Connection) -> T) -> T {
        look(&mut self.shared().state.lock().quic)
    }

    /// Waits for the end of the TLS handshake.
    pub(crate) async fn established(self) -> Result<Self, ConnectionError> {
        self.wait(|state| state.is_established.then_some(())).await?;
        Ok(self)
    }

    pub(crate) async fn open_uni(&self) -> Result<SendStream, ConnectionError> {
        let id = self.wait(|state| state.quic.streams().open(Dir::Uni)).await?;
        Ok(SendStream::new(self.clone(), id))
    }

    pub(crate) async fn accept_uni(&self) -> Result<RecvStream, ConnectionError> {
        let id = self.wait(|state| state.quic.streams().accept(Dir::Uni)).await?;
        Ok(RecvStream::new(self.clone(), id))
    }

    pub(crate) async fn read_datagram(&self) -> Result<Bytes, ConnectionError> {
        self.wait(|state| state.quic.datagrams().recv()).await
    }

    /// The oldest datagram that waits gives way if there are too many.
    pub(crate) fn send_datagram(&self, bytes: Bytes) -> Result<(), SendDatagramError> {
        self.with(|quic| quic.datagrams().send(bytes, true))?;
        self.schedule();
        Ok(())
    }

    pub(crate) fn max_datagram_size(&self) -> Option<usize> {
        self.with(|quic| quic.datagrams().max_size())
    }

    pub(crate) fn set_feed(&self, feed: Box<dyn Feed>) {
        let mut state = self.shared().state.lock();
        state.feed = state.error.is_none().then_some(feed);
        self.schedule();
    }

    /// The feed has something new.
    pub(crate) fn schedule(&self) {
        self.shared().schedule();
    }

    pub(crate) fn close(&self, code: VarInt, reason: &[u8]) {
        self.shared().close(code, reason);
    }

    pub(crate) async fn closed(&self) -> ConnectionError {
        let Err(error) = self.wait(|_| None::<std::convert::Infallible>).await;
        error
    }

    pub(crate) fn close_reason(&self) -> Option<ConnectionError> {
        self.shared().state.lock().error.clone()
    }

    pub(crate) fn set_receive_window(&self, bytes: VarInt) {
        self.with(|quic| quic.set_receive_window(bytes));
        self.schedule();
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.with(|quic| quic.remote_address())
    }

    pub(crate) fn rtt(&self) -> Duration {
        self.with(|quic| quic.rtt())
    }

    pub(crate) fn stats(&self) -> ConnectionStats {
        self.with(|quic| quic.stats())
    }

    /// The peer's certificate chain.
    pub(crate) fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.with(|quic| quic.crypto_session().peer_identity())
    }

    pub(crate) fn handshake_data(&self) -> Option<Box<dyn Any>> {
        self.with(|quic| quic.crypto_session().handshake_data())
    }

    /// A secret that both ends derive from their handshake. (RFC 5705)
    pub(crate) fn export_secret(&self, label: &[u8]) -> Option<[u8; 32]> {
        let mut secret = [0; 32];
        self.with(|quic| quic.crypto_session().export_keying_material(&mut secret, label, b""))
            .ok()?;
        Some(secret)
    }
}
