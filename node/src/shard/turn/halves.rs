//! Packets that have begun and do not end, while the node's memory is full.
//!
//! The core ends a client that goes on with a long one. Here those end that have stopped, and crowds that have little
//! each.

use verge_broker_core::shard::api::PIECES_BYTES;
use verge_model::Now;

use super::Driver;
use crate::memory;

/// What such packets of all connections of a shard may take, in bytes. They are looked at whenever as much was kept.
const HALVES_BYTES_MAX: usize = 8 * 1024 * 1024;

/// What one may take where they take more, in bytes: a V2X message, or what one segment brings.
const HALF_BYTES_LEAST: usize = 2 * 1024;

impl Driver {
    /// Whether a turn is due for what connections have kept.
    pub(super) fn has_kept_much(&self) -> bool {
        self.kept_bytes >= HALVES_BYTES_MAX
    }

    /// Ends those who take memory that there is not.
    pub(super) fn look_at_memory(&mut self, now: Now) {
        let has_kept_much = self.has_kept_much();
        if has_kept_much {
            self.kept_bytes = 0;
            // Sockets that are full bring hundreds of megabytes between two looks of the node's.
            memory::look(self.core.memory());
        }
        let is_full = self.core.memory().is_full();
        let is_new = !std::mem::replace(&mut self.was_full, is_full) && is_full;
        if is_new {
            self.core.handle_memory_full(now);
        }
        if !(is_new || is_full && has_kept_much) {
            return;
        }
        let halves = self.connections.halves();
        let are_many = halves.iter().map(|(_, bytes)| bytes).sum::<usize>() > HALVES_BYTES_MAX;
        let most = if are_many { HALF_BYTES_LEAST } else { PIECES_BYTES };
        for (id, _) in halves.into_iter().filter(|(_, bytes)| *bytes > most) {
            self.core.end_for_memory(id, now);
        }
    }
}
