//! Tracks what a peer has not acknowledged on a link's stream, so that the sender can stop before
//! the stream is full.

use std::collections::VecDeque;

/// Frames under way, by numbers that grow. Whoever sends bounds it.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// Number and bytes, the oldest first.
    frames: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl Window {
    pub(super) fn len(&self) -> usize {
        self.frames.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of the last that was sent, if that is not acknowledged.
    pub(super) fn last(&self) -> Option<u64> {
        self.frames.back().map(|(number, _)| *number)
    }

    pub(super) fn sent(&mut self, number: u64, bytes: usize) {
        self.frames.push_back((number, bytes));
        self.bytes += bytes;
    }

    /// A lane keeps order: those before it have arrived, too.
    pub(super) fn acknowledged(&mut self, number: u64) {
        while let Some((_, bytes)) = self.frames.pop_front_if(|(sent, _)| *sent <= number) {
            self.bytes -= bytes;
        }
        if self.frames.is_empty() {
            // There is one for each of hundreds of peers.
            self.frames.shrink_to(4);
        }
    }
}
