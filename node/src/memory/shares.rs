//! Divides the memory limit among caches and stores.
//!
//! They release nothing when memory is full, and disconnecting clients does not shrink them. If
//! they could exceed the limit, the node would refuse all clients permanently. Their shares
//! therefore add up to less than the limit.

use super::{MIB, ceiling};

/// The lowest ceiling, in bytes: it leaves 8 MiB beside the program and the headroom.
pub const CEILING_BYTES_LEAST: u64 = 48 * MIB;

/// What a node without clients has resident, in bytes.
const PROGRAM_BYTES: u64 = 24 * MIB;

/// Most bytes for each.
#[derive(Debug, Clone, Copy)]
pub struct Shares {
    /// Retained messages.
    pub retained: usize,
    /// Removals of them that are remembered.
    pub tombstones: usize,
    /// The store's buffers for writing.
    pub write_buffer: usize,
    /// Each of: the store's cache, delayed messages, messages kept for late routes, a QUIC listener's tickets.
    pub other: usize,
}

impl Shares {
    /// Of a node with this `node.memory_bytes_max`.
    #[must_use]
    pub fn of(configured: u64) -> Self {
        let room = ceiling(configured).bytes_full().max(ceiling(CEILING_BYTES_LEAST).bytes_full());
        let room = usize::try_from(room - PROGRAM_BYTES).unwrap_or(usize::MAX);
        Self { retained: room / 4, tombstones: room / 8, write_buffer: room / 6, other: room / 16 }
    }
}
