//! Divides the memory limit among caches and stores.
//!
//! They release nothing when memory is full, and disconnecting clients does not shrink them. If
//! they could exceed the limit, the node would refuse all clients permanently. Their shares
//! therefore add up to less than the limit.

use verge_broker_types::memory::Memory;
use verge_runtime::memory::of_machine;

const MIB: u64 = 1 << 20;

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

/// The ceiling: as configured, or three quarters of what the machine, or the process's control group, has.
/// The rest is for the system's cache of files, which the store reads through.
#[must_use]
pub fn ceiling(configured: u64) -> Memory {
    let bytes = if configured > 0 { configured } else { of_machine() / 4 * 3 };
    Memory::with_max(if bytes > 0 { bytes } else { u64::MAX })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_limit_leaves_memory_to_the_system() {
        assert_eq!(ceiling(7).bytes_max(), 7);
        assert!(ceiling(0).bytes_max() < of_machine());
    }
}
