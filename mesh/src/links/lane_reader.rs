//! Reads the peers' lanes when the node asks for a frame. While it does not, flow control stops the peers.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};

use verge_mesh_proto::Lane;

use super::link::Link;
use crate::close::CloseCode;
use crate::event::LinkEvent;
use crate::frame::{self, Decoder};
use crate::lanes::{kind_name, lane_of_wire, place_of};
use crate::quic::{ReadError, RecvStream, Schedule};
use crate::stats::Counters;

/// Bytes that one read takes from the stream.
pub(super) const READ_BYTES: usize = 256 << 10;

/// What a peer did against the rules of lanes and frames, or that its connection was lost.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadLaneError {
    #[error("stream {number} is not of a {kind} link")]
    UnknownLane { number: u8, kind: &'static str },
    #[error("stream {0} was opened twice")]
    SecondStream(u8),
    #[error("data follows the handshake")]
    BehindHello,
    #[error("the stream ended before its number or within a frame")]
    Truncated,
    #[error(transparent)]
    FrameTooLong(#[from] frame::FrameTooLong),
    #[error("stream reset")]
    Reset,
    #[error("lost")]
    Lost,
}

impl From<ReadError> for ReadLaneError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Lost(_) => Self::Lost,
            ReadError::Reset => Self::Reset,
        }
    }
}

impl ReadLaneError {
    /// Closes the link of a peer that broke the rules; a lost connection is at its end anyway.
    pub(super) fn close(&self, link: &Link) {
        if !matches!(self, Self::Lost) {
            link.close(CloseCode::Protocol, &self.to_string());
        }
    }
}

/// The readers of all lanes. Those that have data take turns, a frame each.
pub(super) struct LaneReaders {
    slots: Vec<Option<LaneReader>>,
    /// The slots that may have a frame.
    pub(super) ready: Arc<Schedule<usize>>,
    counters: Arc<Counters>,
}

struct LaneReader {
    link: Arc<Link>,
    stream: RecvStream,
    /// `None` until the stream has said it.
    lane: Option<Lane>,
    decoder: Decoder,
    /// Puts its slot among the ready ones.
    waker: Waker,
}

struct SlotWaker {
    slot: usize,
    ready: Arc<Schedule<usize>>,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.ready.push(self.slot);
    }
}

impl LaneReaders {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        Self { slots: Vec::new(), ready: Arc::default(), counters }
    }

    pub(super) fn add(&mut self, link: Arc<Link>, stream: RecvStream) {
        let slot = self.slots.iter().position(Option::is_none).unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        let waker = Arc::new(SlotWaker { slot, ready: Arc::clone(&self.ready) }).into();
        let decoder = Decoder::default();
        self.slots[slot] = Some(LaneReader { link, stream, lane: None, decoder, waker });
        self.ready.push(slot);
    }

    /// The next frame that has arrived on any lane.
    pub(super) fn next_frame(&mut self) -> Option<LinkEvent> {
        while let Some(slot) = self.ready.pop() {
            if let Some(frame) = self.read(slot) {
                self.ready.push(slot);
                return Some(frame);
            }
        }
        None
    }

    /// The slots of a link's lanes.
    pub(super) fn slots_of(&self, link: &Arc<Link>) -> Vec<usize> {
        let is_of_link = |it: &LaneReader| Arc::ptr_eq(&it.link, link);
        (0..self.slots.len())
            .filter(|at| self.slots[*at].as_ref().is_some_and(is_of_link))
            .collect()
    }

    /// The next frame that has arrived on a lane whose link has ended. After the last the slot is free.
    pub(super) fn last_frame(&mut self, slot: usize) -> Option<LinkEvent> {
        let frame = self.read(slot);
        self.slots[slot].take_if(|_| frame.is_none());
        frame
    }

    fn read(&mut self, slot: usize) -> Option<LinkEvent> {
        let reader = self.slots[slot].as_mut()?;
        match reader.poll_frame(&self.counters) {
            Poll::Pending => return None,
            Poll::Ready(Ok(Some(frame))) => return Some(frame),
            Poll::Ready(Ok(None)) => {}
            Poll::Ready(Err(error)) => error.close(&reader.link),
        }
        self.slots[slot] = None;
        None
    }
}

impl LaneReader {
    /// `None` at the end of the stream.
    fn poll_frame(
        &mut self,
        counters: &Counters,
    ) -> Poll<Result<Option<LinkEvent>, ReadLaneError>> {
        let lane = ready!(self.poll_lane())?;
        let cx = Context::from_waker(&self.waker);
        loop {
            if let Some(bytes) = self.decoder.poll_frame()? {
                counters.frames_received.add(1);
                counters.frame_bytes_received.add(bytes.len() as u64);
                self.link.count_received(place_of(lane).1, bytes.len());
                return Poll::Ready(Ok(Some(LinkEvent::Frame {
                    peer: self.link.key,
                    lane,
                    bytes,
                })));
            }
            match ready!(self.stream.poll_read(&cx, READ_BYTES))? {
                Some(chunk) => self.decoder.push(&chunk),
                None if self.decoder.is_empty() => return Poll::Ready(Ok(None)),
                None => return Poll::Ready(Err(ReadLaneError::Truncated)),
            }
        }
    }

    fn poll_lane(&mut self) -> Poll<Result<Lane, ReadLaneError>> {
        if let Some(lane) = self.lane {
            return Poll::Ready(Ok(lane));
        }
        let chunk = ready!(self.stream.poll_read(&Context::from_waker(&self.waker), 1))?;
        let number = chunk.and_then(|chunk| chunk.first().copied());
        let (number, kind) = (number.ok_or(ReadLaneError::Truncated)?, self.link.kind);
        let lane = lane_of_wire(kind, number);
        let lane = lane.ok_or(ReadLaneError::UnknownLane { number, kind: kind_name(kind) })?;
        Poll::Ready(match self.link.begin_read(place_of(lane).1) {
            true => Ok(*self.lane.insert(lane)),
            false => Err(ReadLaneError::SecondStream(number)),
        })
    }
}
