//! Decides whether the node has memory for more clients.
//!
//! Outputs and caches have their own limits. This module limits what grows with client demand:
//! connections, subscriptions, partly received packets and unread queues. When memory is *full*,
//! the node refuses or ends those and keeps serving the rest. That threshold is somewhat below the
//! memory limit (`node.memory_bytes_max`), because data in transit still arrives. At a lower
//! threshold memory is *short*: whatever can wait on disk stays there.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// There is room again when so small a part of what is full is free.
const FREE_PART: u64 = 16;

/// It is short when less than this part is.
const SHORT_PART: u64 = 4;

/// So small a part of the ceiling is left for what comes while memory is full.
const HEADROOM_PART: u64 = 8;

/// And at least so many bytes, where that is no more than a third: more than any case of `make bench-abuse` takes.
const HEADROOM_BYTES_LEAST: u64 = 32 * 1024 * 1024;

/// The memory of a node. Somebody must [look](Memory::note) at it.
#[derive(Debug)]
pub struct Memory {
    bytes_max: u64,
    used: AtomicU64,
    is_short: AtomicBool,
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
        Self { bytes_max, used: 0.into(), is_short: false.into(), is_full: false.into() }
    }

    /// Takes note of how many bytes are in use; gives whether there is room, if that changed.
    pub fn note(&self, used: u64) -> Option<bool> {
        self.used.store(used, Ordering::Relaxed);
        let before = self.is_full();
        let full = self.bytes_full();
        self.is_short.store(used > full - full / SHORT_PART, Ordering::Relaxed);
        let limit = if before { full - full / FREE_PART } else { full };
        let is_full = used > limit;
        self.is_full.store(is_full, Ordering::Relaxed);
        (is_full != before).then_some(!is_full)
    }

    /// Whether there is little room for more, or none.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Whether there is no room for more.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Whether it went on growing when it was full, by a quarter of what was left then.
    #[must_use]
    pub fn is_overfull(&self) -> bool {
        let full = self.bytes_full();
        self.used() > full + (self.bytes_max - full) / 4
    }

    /// Bytes that were in use when somebody last looked.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Bytes above which it is full.
    #[must_use]
    pub fn bytes_full(&self) -> u64 {
        let least = HEADROOM_BYTES_LEAST.min(self.bytes_max / 3);
        self.bytes_max - least.max(self.bytes_max / HEADROOM_PART)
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
    fn it_is_full_before_the_ceiling() {
        let full = [48, 128, 384].map(|mib| Memory::with_max(mib << 20).bytes_full() >> 20);
        assert_eq!(full, [32, 96, 336]);
    }

    #[test]
    fn there_is_room_again_when_some_is_free() {
        let memory = Memory::with_max(2_400);
        assert_eq!((memory.note(1_600), memory.is_full()), (None, false));
        assert_eq!((memory.note(1_601), memory.is_full()), (Some(false), true));
        assert_eq!((memory.note(1_550), memory.is_full()), (None, true));
        assert_eq!((memory.note(1_500), memory.is_full()), (Some(true), false));
        assert_eq!(memory.used(), 1_500);
    }
}
