//! Moves packets between the socket and the connections, and runs their timers.

use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::BytesMut;
use quinn::udp::{BATCH_SIZE, RecvMeta};
use quinn_proto::{ConnectionError, ConnectionHandle, DatagramEvent, EcnCodepoint, Transmit};

use super::alarm::Alarm;
use super::endpoint::{Shared, State};
use super::timers::Timers;
use crate::clock::instant;

/// Most datagrams that a connection sends before the next has its turn, and in one system call.
const TURN_DATAGRAMS: usize = 20;
const SEGMENTS_MAX: usize = 10;

/// About the most datagrams that are sent or received before the owner gets on with its own work.
const POLL_DATAGRAMS: usize = 160;

/// The least room for a received datagram, so that the next one can usually have it again.
const PACKET_BYTES_MIN: usize = 512;

/// Does an endpoint's I/O. Dropping it ends all connections.
pub(crate) struct Driver {
    endpoint: Arc<Shared>,
    timers: Timers,
    alarm: Alarm,
    /// What the kernel writes to: room for a batch of datagrams, each of which may be many that it has joined.
    received: Box<[u8]>,
    /// The copy that `quinn-proto` gets.
    packet: BytesMut,
    outgoing: Vec<u8>,
    /// What `outgoing` holds while the socket takes nothing.
    blocked: Option<Transmit>,
}

impl Driver {
    pub(super) fn new(endpoint: Arc<Shared>, datagram_bytes_max: usize) -> io::Result<Self> {
        let slot = datagram_bytes_max * endpoint.socket.receive_segments_max();
        Ok(Self {
            endpoint,
            timers: Timers::default(),
            alarm: Alarm::new()?,
            received: vec![0; slot * BATCH_SIZE].into(),
            packet: BytesMut::new(),
            outgoing: Vec::new(),
            blocked: None,
        })
    }

    /// Does all the I/O, until the endpoint is dropped and its connections have drained.
    pub(crate) async fn run(&mut self) {
        poll_fn(|cx| {
            self.resume();
            self.receive(cx);
            self.transmit(cx);
            let state = self.endpoint.state.lock();
            if state.is_dropped && state.is_idle() {
                return Poll::Ready(());
            }
            drop(state);
            self.sleep(None, cx);
            Poll::Pending
        })
        .await;
    }

    /// The owner runs, and need not be woken for what it does itself.
    pub(crate) fn resume(&self) {
        self.endpoint.schedule.resume();
    }

    /// Has the owner woken for more work, and at its own deadline. It must have called [`Self::receive`] and
    /// [`Self::transmit`].
    pub(crate) fn sleep(&mut self, until: Option<Instant>, cx: &mut Context<'_>) {
        if let Some(deadline) = until.into_iter().chain(self.timers.next()).min() {
            self.alarm.wake_at(deadline, cx);
        }
        if self.blocked.is_none() {
            self.endpoint.schedule.sleep(cx.waker());
        }
    }

    /// Gives the connections their packets and timeouts. Their answers wait for [`Self::transmit`].
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>) {
        let Self { endpoint, timers, received, packet, .. } = self;
        let slot = received.len() / BATCH_SIZE;
        let mut slots = received.chunks_mut(slot).map(IoSliceMut::new);
        let mut slots: [_; BATCH_SIZE] =
            std::array::from_fn(|_| slots.next().expect("there are so many"));
        let (mut metas, mut datagrams) = ([RecvMeta::default(); BATCH_SIZE], 0);
        while let Poll::Ready(count) = endpoint.socket.poll_receive(cx, &mut slots, &mut metas) {
            let (mut state, now) = (endpoint.state.lock(), instant());
            for (meta, slot) in metas.iter().zip(&slots).take(count) {
                for datagram in slot[..meta.len].chunks(meta.stride.max(1)) {
                    take_datagram(endpoint, &mut state, meta, copy_to(packet, datagram), now);
                    datagrams += 1;
                }
            }
            // Empty datagrams and errors count too.
            datagrams += 1;
            if datagrams >= POLL_DATAGRAMS {
                cx.waker().wake_by_ref();
                break;
            }
        }
        let now = instant();
        while let Some(id) = timers.pop_due(now) {
            let Some(conn) = endpoint.state.lock().connection(id) else { continue };
            let mut state = conn.state.lock();
            state.quic.handle_timeout(now);
            state.notify();
            conn.schedule();
        }
    }

    /// Sends what the connections have, or some of it if that is much.
    pub(crate) fn transmit(&mut self, cx: &mut Context<'_>) {
        if let Some(transmit) = self.blocked.take() {
            self.send(transmit, cx);
        }
        let mut datagrams = 0;
        while datagrams < POLL_DATAGRAMS
            && self.blocked.is_none()
            && let Some(id) = self.endpoint.schedule.pop()
        {
            datagrams += self.serve(id, cx);
        }
    }

    /// Gives a connection its turn, and returns how many datagrams it has sent.
    fn serve(&mut self, id: ConnectionHandle, cx: &mut Context<'_>) -> usize {
        let Some(conn) = self.endpoint.state.lock().connection(id) else { return 0 };
        let segments = self.endpoint.socket.transmit_segments_max().min(SEGMENTS_MAX);
        conn.is_scheduled.swap(false, Ordering::AcqRel);
        let (mut state, now, mut datagrams) = (conn.state.lock(), instant(), 0);
        state.feed();
        loop {
            self.outgoing.clear();
            let Some(transmit) = state.quic.poll_transmit(now, segments, &mut self.outgoing) else {
                break;
            };
            datagrams += transmit.size.div_ceil(transmit.segment_size.unwrap_or(usize::MAX));
            self.send(transmit, cx);
            if datagrams >= TURN_DATAGRAMS || self.blocked.is_some() {
                conn.schedule();
                break;
            }
        }
        state.notify();
        self.timers.set(id, state.quic.poll_timeout());
        let events = Vec::from_iter(std::iter::from_fn(|| state.quic.poll_endpoint_events()));
        drop(state);
        events.into_iter().for_each(|event| self.tell_endpoint(id, event));
        datagrams
    }

    fn tell_endpoint(&mut self, id: ConnectionHandle, event: quinn_proto::EndpointEvent) {
        let mut state = self.endpoint.state.lock();
        let Some(conn) = state.connection(id) else { return };
        if event.is_drained() {
            state.connections[id.0] = None;
            self.timers.set(id, None);
            self.endpoint.changed.notify_waiters();
        }
        if let Some(answer) = state.quic.handle_event(id, event) {
            conn.state.lock().quic.handle_event(answer);
            conn.schedule();
        }
    }

    fn send(&mut self, transmit: Transmit, cx: &mut Context<'_>) {
        if self.endpoint.socket.poll_send(cx, &transmit, &self.outgoing).is_pending() {
            self.blocked = Some(transmit);
        }
    }
}

/// Copies a datagram, into the memory of the one before if that is free again.
fn copy_to(packet: &mut BytesMut, datagram: &[u8]) -> BytesMut {
    if !packet.try_reclaim(datagram.len()) {
        *packet = BytesMut::with_capacity(datagram.len().max(PACKET_BYTES_MIN));
    }
    packet.extend_from_slice(datagram);
    packet.split()
}

fn take_datagram(
    endpoint: &Shared,
    state: &mut State,
    meta: &RecvMeta,
    datagram: BytesMut,
    now: Instant,
) {
    let (ecn, mut answer) = (meta.ecn.and_then(|it| EcnCodepoint::from_bits(it as u8)), Vec::new());
    match state.quic.handle(now, meta.addr, meta.dst_ip, ecn, datagram, &mut answer) {
        Some(DatagramEvent::ConnectionEvent(id, event)) => {
            let Some(conn) = state.connection(id) else { return };
            let mut state = conn.state.lock();
            state.quic.handle_event(event);
            state.notify();
            conn.schedule();
        }
        Some(DatagramEvent::NewConnection(incoming)) if state.is_closed => {
            state.refuse(incoming, &endpoint.socket);
        }
        Some(DatagramEvent::NewConnection(incoming)) => {
            state.incoming.push_back(incoming);
            endpoint.changed.notify_waiters();
        }
        Some(DatagramEvent::Response(transmit)) => endpoint.socket.respond(&transmit, &answer),
        None => {}
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let mut state = self.endpoint.state.lock();
        state.is_closed = true;
        for conn in std::mem::take(&mut state.connections).into_iter().flatten() {
            conn.state.lock().end(ConnectionError::LocallyClosed);
        }
        while let Some(incoming) = state.incoming.pop_front() {
            state.quic.ignore(incoming);
        }
        self.endpoint.changed.notify_waiters();
    }
}
