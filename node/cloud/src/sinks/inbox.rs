//! The frames that wait while a sink's task is writing.
//!
//! The bound is in bytes, since each of thousands of nodes may send a small batch during one write.
//! A frame beyond it is dropped, and its node sends it again.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use verge_model::NodeKey;

use super::Addressed;

/// Bytes that wait for one sink.
const BYTES_MAX: usize = 32 << 20;

/// What a frame costs beside its bytes.
const FRAME_COST: usize = 128;

type Waiting = (Addressed, OwnedSemaphorePermit);

pub(super) struct Inbox {
    frames: mpsc::Sender<Waiting>,
    room: Arc<Semaphore>,
}

pub(super) struct Frames(mpsc::Receiver<Waiting>);

pub(super) fn channel() -> (Inbox, Frames) {
    let (frames, receiver) = mpsc::channel(BYTES_MAX / FRAME_COST);
    (Inbox { frames, room: Arc::new(Semaphore::new(BYTES_MAX)) }, Frames(receiver))
}

impl Inbox {
    pub(super) fn put(&self, from: NodeKey, frame: &[u8]) {
        let cost = u32::try_from(frame.len() + FRAME_COST).unwrap_or(u32::MAX);
        if let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(cost) {
            // A copy does not keep the larger buffer that the frame came in.
            drop(self.frames.try_send(((from, Bytes::copy_from_slice(frame)), room)));
        }
    }
}

impl Frames {
    pub(super) async fn recv(&mut self) -> Option<Addressed> {
        self.0.recv().await.map(|(frame, _)| frame)
    }

    /// Those that wait now.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = Addressed> {
        (0..self.0.len()).filter_map(|_| self.0.try_recv().ok().map(|(frame, _)| frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_a_full_window_of_small_batches_from_a_region_and_few_large_ones() {
        let (inbox, mut frames) = channel();
        for (bytes, put, taken) in [(1 << 20, 40, 31), (2_000, 8_000, 8_000)] {
            (0..put).for_each(|node| inbox.put(NodeKey(node), &vec![0; bytes]));
            assert_eq!(frames.drain().count(), taken);
        }
    }
}
