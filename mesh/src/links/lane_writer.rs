//! Moves a link's queued frames into its streams, just before QUIC sends.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quinn_proto::{Connection, Dir, StreamId, WriteError};
use tokio::sync::oneshot;
use verge_mesh_proto::{Lane, LinkKind};

use crate::frame::Encoder;
use crate::lanes::{LANES_PER_LINK, lanes_of, priority, wire_number};
use crate::queue::{LaneQueue, Taken};
use crate::quic::{Fed, Feed};
use crate::stats::Counters;

/// Bytes that one write takes from the queue, at most.
const WRITE_BYTES: u64 = 256 << 10;

/// Congestion windows that QUIC is given of a lane: enough for the window to double twice. It would take megabytes,
/// which are minutes on a narrow path; in the lane's queue what waits is seen, and can perish.
const WINDOWS_AHEAD: u64 = 4;

/// The least that it is given: a quarter of a second at 1 Mbit/s.
const AHEAD_BYTES_MIN: u64 = 32 << 10;

/// Frames for which an idle lane keeps room.
const FRAMES_KEPT: usize = 16;

/// Writes both lanes until their queues are closed and the peer has all that was in them.
pub(super) struct LaneWriters {
    writers: [LaneWriter; LANES_PER_LINK],
    queues: Arc<[LaneQueue; LANES_PER_LINK]>,
    counters: Arc<Counters>,
    /// Dropped with this.
    _running: oneshot::Sender<()>,
}

struct LaneWriter {
    lane: Lane,
    stream: Option<StreamId>,
    encoder: Encoder,
    /// The frames that were taken from the queue, and what QUIC has yet to take of their bytes.
    frames: Vec<Bytes>,
    unwritten: VecDeque<Bytes>,
}

impl LaneWriters {
    /// The receiver ends when they do.
    pub(super) fn new(
        kind: LinkKind,
        queues: Arc<[LaneQueue; LANES_PER_LINK]>,
        counters: Arc<Counters>,
    ) -> (Self, oneshot::Receiver<()>) {
        let (running, ended) = oneshot::channel();
        let writers = lanes_of(kind).map(|lane| LaneWriter {
            lane,
            stream: None,
            encoder: Encoder::new(wire_number(lane)),
            frames: Vec::new(),
            unwritten: VecDeque::new(),
        });
        (Self { writers, queues, counters, _running: running }, ended)
    }
}

impl Feed for LaneWriters {
    fn feed(&mut self, quic: &mut Connection) -> Fed {
        let ahead = AHEAD_BYTES_MIN.max(WINDOWS_AHEAD * quic.congestion_state().window());
        let mut fed = Fed::Done;
        for (place, (writer, queue)) in self.writers.iter_mut().zip(&*self.queues).enumerate() {
            // The bound is the connection's. The more urgent lane has room beyond the other's.
            quic.set_send_window(ahead * (LANES_PER_LINK - place) as u64);
            let batch_bytes = WRITE_BYTES.min(ahead) as usize;
            if writer.write(quic, queue, batch_bytes, &self.counters) == Fed::MayHaveMore {
                fed = Fed::MayHaveMore;
            }
        }
        // The hello has room beyond both, or a backlog would keep the peer from reading anything.
        quic.set_send_window(ahead * (LANES_PER_LINK as u64 + 1));
        fed
    }
}

impl LaneWriter {
    fn write(
        &mut self,
        quic: &mut Connection,
        queue: &LaneQueue,
        batch_bytes: usize,
        counters: &Counters,
    ) -> Fed {
        loop {
            if self.unwritten.is_empty() {
                match queue.take(batch_bytes, &mut self.frames) {
                    Taken::Frames => self.encoder.encode(&self.frames, &mut self.unwritten),
                    Taken::Nothing => break,
                    Taken::End => return self.finish(quic),
                }
            }
            let Some(stream) = self.open(quic) else { return Fed::MayHaveMore };
            while !self.unwritten.is_empty() {
                match quic.send_stream(stream).write_chunks(self.unwritten.make_contiguous()) {
                    Ok(written) => drop(self.unwritten.drain(..written.chunks)),
                    Err(WriteError::Blocked) => return Fed::MayHaveMore,
                    // The peer has given the link up.
                    Err(WriteError::Stopped(_) | WriteError::ClosedStream) => return Fed::Done,
                }
            }
            queue.written(&self.frames);
            counters.frames_sent.add(self.frames.len() as u64);
            counters.frame_bytes_sent.add(self.frames.drain(..).map(|it| it.len() as u64).sum());
        }
        self.frames.shrink_to(FRAMES_KEPT);
        Fed::MayHaveMore
    }

    fn open(&mut self, quic: &mut Connection) -> Option<StreamId> {
        if self.stream.is_none() {
            let stream = self.stream.insert(quic.streams().open(Dir::Uni)?);
            let _ = quic.send_stream(*stream).set_priority(priority(self.lane));
        }
        self.stream
    }

    fn finish(&self, quic: &mut Connection) -> Fed {
        let Some(mut stream) = self.stream.map(|id| quic.send_stream(id)) else { return Fed::Done };
        // It has no effect the second time.
        let _ = stream.finish();
        if stream.stopped() == Ok(None) { Fed::MayHaveMore } else { Fed::Done }
    }
}
