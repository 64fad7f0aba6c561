//! Tracks the outputs that have new bytes, and the [`Flow`] of each.
//!
//! A socket write takes fifty times as long as appending a message to an output, so writes are what
//! waits on a busy shard. The driver does the shortest work first. This module classifies an output
//! by how many packets it got and by how many other outputs grew for the same *cause*: one read
//! from a client, one effect of a commit, or one message in the mail.

use verge_model::Class;

use crate::shard::Shard;
use crate::shard::api::{ConnId, Flow, Growth, StreamNo};
use crate::shard::connection::streams::api::Via;
use crate::shard::turn::read_budget::SPARSE_PACKETS;

/// Most outputs of a cause that is sparse: a tenth of a millisecond of writes.
const SPARSE_OUTPUTS_MAX: usize = 8;

/// Most of one that is no broadcast: the vehicles around one.
const BULK_OUTPUTS_MAX: usize = 128;

/// What an output was given since the driver was told of it, in the one byte that a connection has to spare: the lowest
/// bit says that there was a warning, the others count packets, up to [`SPARSE_PACKETS`] or a little more.
#[derive(Debug, Default)]
pub(in crate::shard) struct Grown(u8);

/// Those of which the driver was not told, each once, in the order in which they grew: an answer goes out before what it
/// caused.
#[derive(Debug)]
pub(in crate::shard) struct Dirty<T> {
    /// Emptied when the driver has been told of all, as it is in every turn.
    outputs: Vec<(T, Flow)>,
    /// Of how many of the first it has been told.
    told: usize,
    /// How many of the first are of causes that have ended.
    earlier: usize,
}

impl<T: Copy> Dirty<T> {
    pub(super) fn new() -> Self {
        Self { outputs: Vec::new(), told: 0, earlier: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.outputs.len() - self.told
    }

    /// An output was given so many packets, one at least.
    #[inline(always)]
    pub(in crate::shard) fn mark(&mut self, output: T, grown: &mut Grown, packets: usize) {
        if grown.packets() < SPARSE_PACKETS {
            if grown.packets() == 0 {
                self.outputs.push((output, Flow::Sparse));
            }
            grown.0 += (packets.clamp(1, SPARSE_PACKETS) as u8) << 1;
        }
    }

    /// What grows from now on has another cause.
    #[inline]
    pub(super) fn end_cause(&mut self) {
        let first = std::mem::replace(&mut self.earlier, self.outputs.len());
        if self.earlier - first > SPARSE_OUTPUTS_MAX {
            self.end_wide_cause(first);
        }
    }

    #[inline(never)]
    fn end_wide_cause(&mut self, first: usize) {
        let outputs = &mut self.outputs[first..];
        let flow = if outputs.len() > BULK_OUTPUTS_MAX { Flow::Broadcast } else { Flow::Bulk };
        outputs.iter_mut().for_each(|output| output.1 = flow);
    }

    #[inline]
    fn pop(&mut self) -> Option<(T, Flow)> {
        let next = self.outputs.get(self.told).copied();
        if next.is_some() {
            self.told += 1;
        } else {
            self.outputs.clear();
            (self.told, self.earlier) = (0, 0);
        }
        next
    }
}

impl Grown {
    /// A message of this class is written to the output.
    #[inline]
    pub(in crate::shard) fn note_class(&mut self, class: Class) {
        self.0 |= u8::from(class == Class::Safety);
    }

    /// The growth of an output whose cause has this flow. It counts anew.
    #[inline]
    fn take(&mut self, cause: Flow) -> Growth {
        let grown = std::mem::take(self);
        let flow = if grown.packets() < SPARSE_PACKETS { cause } else { cause.max(Flow::Bulk) };
        Growth { flow, has_warning: grown.0 & 1 == 1 }
    }

    #[inline]
    fn packets(&self) -> usize {
        usize::from(self.0 >> 1)
    }
}

impl Shard {
    /// The next connection whose output has grown. A driver asks until there is none.
    #[inline]
    pub fn poll_dirty(&mut self) -> Option<(ConnId, Growth)> {
        loop {
            let (conn, cause) = self.turn.dirty.pop()?;
            if let Some(state) = self.conns.get_mut(&conn) {
                return Some((conn, state.grown.take(cause)));
            }
        }
    }

    /// The next stream beside control streams whose output has grown.
    pub fn poll_dirty_stream(&mut self) -> Option<(ConnId, StreamNo, Growth)> {
        loop {
            let (via @ Via { conn, stream }, cause) = self.turn.dirty_streams.pop()?;
            if let Some(state) = self.stream_mut(via) {
                return Some((conn, stream, state.grown.take(cause)));
            }
        }
    }
}
