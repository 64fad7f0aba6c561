//! The send queue of one lane: bounded in bytes, filled by the node and read by one writer. Frames
//! wait here, not in QUIC.
//!
//! A frame is either written or its link ends. *Perishable* frames (QoS 0) are the exception: when
//! they exceed the path's capacity, only the latest are sent, which leaves room for other frames.

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::SendError;
use crate::stats::LaneCount;

/// What a queued frame costs beside its bytes, so that empty frames have a bound too.
pub(crate) const FRAME_COST: usize = 48;

/// How long a perishable frame may wait: longer than a path stands still for lost packets.
const PERISHES_AFTER: Duration = Duration::from_secs(2);

/// The part of a lane up to which perishable frames are taken.
const PERISHABLE_PART: usize = 2;

/// The queue of one lane.
#[derive(Debug)]
pub(crate) struct LaneQueue {
    bytes_max: usize,
    // Held for a few pushes or pops, never across an await.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Each with when it perishes, if it does.
    frames: VecDeque<(Bytes, Option<Instant>)>,
    /// Cost of what is queued and of what the writer took and has not yet written.
    bytes: usize,
    /// Cost of all that was ever queued.
    pushed: u64,
    sent: LaneCount,
    /// Frames that perished since that was last asked.
    perished: u64,
    closed: bool,
}

/// What the writer finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Taken {
    Frames,
    Nothing,
    /// The queue is closed and empty.
    End,
}

impl LaneQueue {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, state: Mutex::default() }
    }

    /// Queues a frame. An empty lane takes one of any size.
    pub(crate) fn push(&self, frame: Bytes) -> Result<(), SendError> {
        self.push_until(frame, None, self.bytes_max)
    }

    /// The same for a frame that is not written if it has waited long.
    pub(crate) fn push_perishable(&self, frame: Bytes) -> Result<(), SendError> {
        let perishes = Instant::now() + PERISHES_AFTER;
        self.push_until(frame, Some(perishes), self.bytes_max / PERISHABLE_PART)
    }

    fn push_until(
        &self,
        frame: Bytes,
        perishes: Option<Instant>,
        bytes_max: usize,
    ) -> Result<(), SendError> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(SendError::NoLink);
        }
        let cost = cost(&frame);
        if state.bytes > 0 && state.bytes.saturating_add(cost) > bytes_max {
            return Err(SendError::Full);
        }
        state.bytes += cost;
        state.pushed += cost as u64;
        state.frames.push_back((frame, perishes));
        Ok(())
    }

    /// Moves frames of up to `bytes_max` together, and at least one, into `out`.
    pub(crate) fn take(&self, bytes_max: usize, out: &mut Vec<Bytes>) -> Taken {
        let mut state = self.state.lock();
        let (mut taken, now) = (0, LazyCell::new(Instant::now));
        while let Some((frame, perishes)) = state.frames.pop_front() {
            if perishes.is_some_and(|at| at <= *now) {
                state.bytes -= cost(&frame);
                state.perished += 1;
            } else if taken > 0 && taken + frame.len() > bytes_max {
                state.frames.push_front((frame, perishes));
                break;
            } else {
                taken += cost(&frame);
                out.push(frame);
            }
        }
        match (taken, state.closed) {
            (0, false) => Taken::Nothing,
            (0, true) => Taken::End,
            _ => Taken::Frames,
        }
    }

    /// The writer wrote what it took.
    pub(crate) fn written(&self, frames: &[Bytes]) {
        let bytes: usize = frames.iter().map(cost).sum();
        let mut state = self.state.lock();
        state.bytes = state.bytes.saturating_sub(bytes);
        state.sent.frames += frames.len() as u64;
        state.sent.bytes += frames.iter().map(|frame| frame.len() as u64).sum::<u64>();
    }

    /// What was written so far.
    pub(crate) fn sent(&self) -> LaneCount {
        self.state.lock().sent
    }

    /// How many frames perished since this was last asked.
    pub(crate) fn take_perished(&self) -> u64 {
        std::mem::take(&mut self.state.lock().perished)
    }

    /// Takes no more frames; those queued are still written.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
    }

    /// Takes no more frames and forgets those queued.
    pub(crate) fn discard(&self) {
        let mut state = self.state.lock();
        *state = State { closed: true, sent: state.sent, pushed: state.pushed, ..State::default() };
    }

    /// Cost of what is not yet written.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// The same as positions in all that was ever queued.
    pub(crate) fn span(&self) -> Range<u64> {
        let state = self.state.lock();
        state.pushed.saturating_sub(state.bytes as u64)..state.pushed
    }
}

fn cost(frame: &Bytes) -> usize {
    frame.len() + FRAME_COST
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(len: usize) -> Bytes {
        Bytes::from(vec![0; len])
    }

    fn take(queue: &LaneQueue, max: usize) -> Vec<usize> {
        let mut out = Vec::new();
        queue.take(max, &mut out);
        queue.written(&out);
        out.iter().map(Bytes::len).collect()
    }

    #[test]
    fn a_full_lane_refuses_until_something_was_written() {
        let queue = LaneQueue::new(2 * (100 + FRAME_COST));
        assert_eq!(queue.push(frame(100)), Ok(()));
        assert_eq!(queue.push(frame(100)), Ok(()));
        assert_eq!(queue.push(frame(0)), Err(SendError::Full));
        assert_eq!(take(&queue, 1), [100]);
        assert_eq!(queue.push(frame(0)), Ok(()));
        assert_eq!(take(&queue, 1 << 20), [100, 0]);
        assert_eq!(queue.bytes(), 0);
    }

    #[test]
    fn perishable_frames_leave_room_for_others_and_are_not_written_late() {
        let queue = LaneQueue::new(4 * (100 + FRAME_COST));
        let pushed = [1, 2, 3].map(|less| queue.push_perishable(frame(100 - less)));
        assert_eq!(pushed, [Ok(()), Ok(()), Err(SendError::Full)]);
        assert_eq!(queue.push(frame(100)), Ok(()));
        assert_eq!(take(&queue, 1 << 20), [99, 98, 100]);
        queue.push_until(frame(97), Some(Instant::now()), usize::MAX).unwrap();
        queue.push_perishable(frame(96)).unwrap();
        assert_eq!(take(&queue, 1), [96]);
        assert_eq!((queue.take_perished(), queue.take_perished(), queue.bytes()), (1, 0, 0));
    }

    #[test]
    fn an_empty_lane_takes_one_frame_of_any_size() {
        let queue = LaneQueue::new(10);
        assert_eq!(queue.push(frame(1000)), Ok(()));
        assert_eq!(queue.push(frame(1)), Err(SendError::Full));
    }

    #[test]
    fn a_closed_lane_is_emptied_and_a_discarded_one_is_not() {
        let queue = LaneQueue::new(1000);
        queue.push(frame(1)).unwrap();
        queue.close();
        assert_eq!(queue.push(frame(1)), Err(SendError::NoLink));
        assert_eq!(take(&queue, 1000), [1]);
        assert_eq!(queue.take(1000, &mut Vec::new()), Taken::End);

        let queue = LaneQueue::new(1000);
        queue.push(frame(1)).unwrap();
        queue.discard();
        assert_eq!(queue.take(1000, &mut Vec::new()), Taken::End);
        assert_eq!(queue.bytes(), 0);
    }
}
