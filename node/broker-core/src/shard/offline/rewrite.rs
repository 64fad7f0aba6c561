//! Schedules the rewrite of sessions after a failed batch.
//!
//! While the disk refuses writes, sessions in memory can hold state that has no rows: a
//! subscription, a received packet id, imported messages. A crash would lose that state although
//! clients and peers were told of it. So every session that was in memory during a failure is
//! written again, a few at a time, and is not evicted until that is stored.
//! [`resync`](crate::shard::offline::resync) writes the rows.

use std::collections::VecDeque;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_model::Millis;

use crate::shard::turn::deadline::Due;
use crate::shard::turn::timers::{Timer, Timers};

/// The pause after a failure. It lets deletions free disk space first.
const AFTER_FAILURE: Duration = Duration::from_secs(1);

/// The pause between two chunks.
const BETWEEN_CHUNKS: Duration = Duration::from_millis(10);

/// Sessions in a chunk. Each takes some microseconds, and as much again per message in memory.
const CHUNK: usize = 32;

/// Sessions that are to be written again.
#[derive(Debug, Default)]
pub(in crate::shard) struct Rewrite {
    left: VecDeque<SessionNo>,
    armed: Due,
}

impl Rewrite {
    /// A batch failed: starts over after a pause.
    pub(in crate::shard) fn restart(&mut self, now: Millis, timers: &mut Timers) {
        self.left.clear();
        timers.cancel(std::mem::take(&mut self.armed), Timer::Restate);
        timers.rearm(&mut self.armed, now + AFTER_FAILURE, Timer::Restate);
    }

    /// The timer fired: returns the next sessions to write. A new pass takes them from `stale`.
    pub(super) fn next_chunk(
        &mut self,
        stale: impl Iterator<Item = SessionNo>,
        now: Millis,
        timers: &mut Timers,
    ) -> Vec<SessionNo> {
        self.armed = Due::NEVER;
        if self.left.is_empty() {
            self.left = stale.collect();
        }
        let chunk = self.left.drain(..self.left.len().min(CHUNK)).collect();
        if !self.left.is_empty() {
            timers.rearm(&mut self.armed, now + BETWEEN_CHUNKS, Timer::Restate);
        }
        chunk
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_failure_starts_the_pass_again_after_a_pause() {
        let (mut rewrite, mut timers) = (Rewrite::default(), Timers::default());
        let stale = || (0..CHUNK as u64 + 1).map(SessionNo);
        assert_eq!(rewrite.next_chunk(stale(), Millis(0), &mut timers).len(), CHUNK);
        assert_eq!(timers.next_due(), Some(Millis(0) + BETWEEN_CHUNKS));
        rewrite.restart(Millis(5), &mut timers);
        let due = Millis(5) + AFTER_FAILURE;
        assert_eq!(timers.next_due(), Some(due));
        assert_eq!(rewrite.next_chunk(stale(), due, &mut timers)[0], SessionNo(0));
        assert_eq!(rewrite.next_chunk(stale(), due, &mut timers), [SessionNo(CHUNK as u64)]);
    }
}
