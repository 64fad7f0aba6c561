//! Whether the node has memory for more clients.
//!
//! Outputs and caches have bounds of their own. What grows with what clients ask for, connections,
//! subscriptions, packets that come in pieces and queues that nobody reads, ends here: beyond the ceiling a
//! node refuses or ends those, and goes on serving the others.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// There is room again when so small a part of the ceiling is free.
const FREE_PART: u64 = 16;

/// The memory of a node. Somebody must [look](Memory::note) at it.
#[derive(Debug)]
pub struct Memory {
    bytes_max: u64,
    used: AtomicU64,
    is_full: AtomicBool,
}

impl Default for Memory {
    fn default() -> Self {
        Self::with_max(u64::MAX)
    }
}

impl Memory {
    /// So many bytes may be in use.
    #[must_use]
    pub fn with_max(bytes_max: u64) -> Self {
        Self { bytes_max, used: AtomicU64::new(0), is_full: AtomicBool::new(false) }
    }

    /// Takes note of how many bytes are in use; gives whether there is room, if that changed.
    pub fn note(&self, used: u64) -> Option<bool> {
        self.used.store(used, Ordering::Relaxed);
        let before = self.is_full();
        let limit =
            if before { self.bytes_max - self.bytes_max / FREE_PART } else { self.bytes_max };
        let is_full = used > limit;
        self.is_full.store(is_full, Ordering::Relaxed);
        (is_full != before).then_some(!is_full)
    }

    /// Whether the ceiling was reached.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Bytes that were in use when somebody last looked.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// The ceiling, in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_room_again_when_some_is_free() {
        let memory = Memory::with_max(1_600);
        assert_eq!((memory.note(1_600), memory.is_full()), (None, false));
        assert_eq!((memory.note(1_601), memory.is_full()), (Some(false), true));
        assert_eq!((memory.note(1_550), memory.is_full()), (None, true));
        assert_eq!((memory.note(1_500), memory.is_full()), (Some(true), false));
        assert_eq!(memory.used(), 1_500);
    }
}
