//! Closes the connections that hold the most memory when the node reaches its memory limit.
//!
//! Each buffer has a limit, but their sum does not. While memory is full, the shard adds them up
//! and closes the largest holders until the rest hold little. It keeps two sums: memory that
//! clients tie up (incomplete packets, unread output, long aliased topics) and input that waits for
//! the node. A busy gateway is therefore not closed because of the first.

use std::cmp::Reverse;
use std::time::Duration;

use verge_broker_core::shard::api::{ConnId, PIECES_BYTES};
use verge_broker_types::memory::Memory;
use verge_model::{Millis, Now};

use super::{Driver, SCRATCH_BYTES};
use crate::listener::transport::Transport;
use crate::memory;

/// What each sum may be in a shard, in bytes. Memory is looked at whenever connections were given as much to keep.
const HELD_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Less where those of all shards would be more than this part of what lies between full and the ceiling.
const HEADROOM_PART: u64 = 8;

/// But what one connection is read in a turn, twice.
const HELD_BYTES_MAX_LEAST: usize = 2 * SCRATCH_BYTES;

/// What a connection may always hold, in bytes: a V2X message, or what one segment brings.
const HELD_BYTES_LEAST: usize = 2 * 1024;

/// Bytes of topics with aliases that do not count: with [`HELD_BYTES_LEAST`], 32 of 128 bytes in each direction.
const ALIAS_BYTES_USUAL: usize = 6 * 1024;

/// Where nobody was to be ended, connections are added up again when memory has grown by so many bytes: it takes a
/// microsecond for each, and a node may be full for days.
const GROWTH_BYTES: u64 = 4 * 1024 * 1024;

/// Or after so long.
const QUIET: Duration = Duration::from_secs(5);

/// For so long after somebody was ended, more are expected. They fill what was freed, and that is no growth.
const ABUSED: Duration = Duration::from_secs(1);

/// How often a shard that has turns looks itself while memory is short: the node's look may wait for a processor.
const LOOK_EVERY_WHILE_SHORT: Duration = Duration::from_millis(2);

/// The last time that connections were added up, while memory is full.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shortage {
    /// Bytes that were in use.
    used: u64,
    at: Millis,
    /// Until when more are expected to be ended.
    abused_until: Millis,
}

impl Shortage {
    /// Whether it is time for the next.
    fn is_due(self, used: u64, has_kept_much: bool, now: Millis) -> bool {
        let goes_on =
            self.at < self.abused_until && (has_kept_much || now >= self.at + memory::LOOK_EVERY);
        goes_on || used >= self.used + GROWTH_BYTES || now >= self.at + QUIET
    }
}

impl Driver {
    /// Connections were given so many bytes that they may keep.
    pub(in crate::shard) fn note_kept(&mut self, bytes: usize) {
        self.kept_bytes = self.kept_bytes.saturating_add(bytes);
    }

    /// Whether a turn is due for what connections have kept.
    pub(super) fn has_kept_much(&self) -> bool {
        self.kept_bytes >= self.held_bytes_max
    }

    /// Ends those who take memory that there is not.
    pub(super) fn look_at_memory(&mut self, now: Now) {
        let has_kept_much = self.has_kept_much();
        if has_kept_much {
            self.kept_bytes = 0;
        }
        if has_kept_much || (self.core.memory().is_short() && now.mono >= self.look_due) {
            self.look_due = now.mono + LOOK_EVERY_WHILE_SHORT;
            // Sockets that are full bring hundreds of megabytes between two looks of the node's.
            memory::look(self.core.memory());
        }
        if !self.core.memory().is_full() {
            self.shortage = None;
            return;
        }
        let used = self.core.memory().used();
        match self.shortage {
            None => self.core.handle_memory_full(now),
            Some(last) if last.is_due(used, has_kept_much, now.mono) => {}
            Some(_) => return,
        }
        let holders = self.holders();
        let abused_until = match self.shortage {
            _ if !holders.is_empty() => now.mono + ABUSED,
            last => last.map_or(now.mono, |last| last.abused_until),
        };
        self.shortage = Some(Shortage { used, at: now.mono, abused_until });
        for id in holders {
            self.end_holder(id, now);
        }
    }

    /// Those to be ended, each once.
    fn holders(&mut self) -> Vec<ConnId> {
        let (mut ended, mut undone, mut waiting) = (Vec::new(), Vec::new(), Vec::new());
        let (mut slow, mut beside_output) = (Vec::new(), Vec::new());
        for (id, connection) in self.connections.iter() {
            let held = connection.held();
            if let Some(closing) = &connection.closing {
                let bytes = closing.last.len() + held.begun + held.unread + held.unsent;
                ended.extend((bytes > HELD_BYTES_LEAST).then_some(id));
                continue;
            }
            if held.begun > PIECES_BYTES {
                ended.push(id);
                continue;
            }
            waiting.push((id, held.unread));
            let said = held.begun + self.core.alias_bytes(id).saturating_sub(ALIAS_BYTES_USUAL);
            if connection.write_blocked || self.connections.owed.has_slow_streams(id) {
                slow.push(id);
                beside_output.push(said + held.unsent);
            } else {
                undone.push((id, said));
            }
        }
        let outputs = self.core.output_memory(&slow).into_iter().zip(beside_output);
        undone.extend(slow.into_iter().zip(outputs.map(|(output, other)| output + other)));
        ended.extend(
            [undone, waiting].into_iter().flat_map(|sum| largest(sum, self.held_bytes_max)),
        );
        ended.sort_unstable();
        ended.dedup();
        ended
    }

    /// It is told why if it takes that now: nothing lingers. It gets no more from this moment; its socket is closed in
    /// turn, since thousands of them take a tenth of a second.
    fn end_holder(&mut self, id: ConnId, now: Now) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let is_cut = connection.write_blocked || connection.closing.is_some();
        if let Transport::Quic(transport) = &mut connection.transport {
            if is_cut { transport.give_up() } else { transport.streams().shed() }
        }
        if is_cut {
            self.connections.cut_short(id, now.mono);
        }
        self.core.end_for_memory(id, now);
    }
}

/// What each sum may be in one of so many shards, in bytes.
pub(super) fn bytes_max(memory: &Memory, shards: usize) -> usize {
    let of_all = (memory.bytes_max() - memory.bytes_full()) / HEADROOM_PART;
    (usize::try_from(of_all).unwrap_or(usize::MAX) / shards)
        .clamp(HELD_BYTES_MAX_LEAST, HELD_BYTES_MAX)
}

/// Those who hold most, as many as leave the rest within so many bytes.
fn largest(mut holders: Vec<(ConnId, usize)>, bytes_max: usize) -> impl Iterator<Item = ConnId> {
    holders.retain(|(_, bytes)| *bytes > HELD_BYTES_LEAST);
    holders.sort_unstable_by_key(|(id, bytes)| (Reverse(*bytes), *id));
    let mut left: usize = holders.iter().map(|(_, bytes)| bytes).sum();
    holders.into_iter().map_while(move |(id, bytes)| {
        let is_too_much = left > bytes_max;
        left -= bytes;
        is_too_much.then_some(id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_those_who_hold_most_are_ended_until_the_rest_hold_little() {
        const EIGHTH: usize = HELD_BYTES_MAX / 8;
        let ended = |held: &[usize]| {
            let holders = (0..).map(ConnId).zip(held.iter().copied()).collect();
            largest(holders, HELD_BYTES_MAX).map(|id| id.0).collect::<Vec<_>>()
        };
        assert_eq!(ended(&[EIGHTH; 8]), [0_u64; 0]);
        assert_eq!(ended(&[3 * EIGHTH, 30_000, 6 * EIGHTH, 5 * EIGHTH]), [2, 3]);
        assert_eq!(ended(&vec![HELD_BYTES_LEAST; 100_000]), [0_u64; 0], "however many they are");
    }

    #[test]
    fn a_node_that_stays_full_adds_up_seldom() {
        let quiet = Shortage { used: 100, at: Millis(0), abused_until: Millis(0) };
        assert!(!quiet.is_due(101, true, Millis(4_999)));
        assert!(quiet.is_due(100 + GROWTH_BYTES, false, Millis(1)));
        assert!(quiet.is_due(100, false, Millis(5_000)));
        let abused = Shortage { abused_until: Millis(1_000), ..quiet };
        assert!(!abused.is_due(100, false, Millis(99)));
        assert!(abused.is_due(100, true, Millis(1)) && abused.is_due(100, false, Millis(100)));
    }
}
