//! Deals with slow consumers while the node's [memory](verge_broker_types::memory) is full.
//!
//! Each queue has a limit but their sum has none: forty clients that never read would hold forty
//! full queues. While memory is full, a client may therefore have only [a little](HOARD_BYTES)
//! pending. Beyond that:
//!
//! - A client that has been [silent](SILENCE) is disconnected with 0x97. A persistent session loses
//!   nothing by that, and leaves memory.
//! - Any other client whose queue is only in memory causes
//!   [backpressure](crate::shard::queue::backpressure) as if the queue were half full. It is
//!   disconnected when publishers stop waiting for it, or when its queue [grows](GROWTH_BYTES_MAX)
//!   by messages whose publishers cannot be paused.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::memory::Memory;
use verge_model::Now;

use crate::shard::{Session, Shard, Timer};

/// What a client may be owed, in bytes: half of what its socket holds.
pub(in crate::shard) const HOARD_BYTES: usize = 64 * 1024;

/// And where memory grows though it is full, since thousands are owed that much: a few V2X messages.
const HOARD_BYTES_LEAST: usize = 2 * 1024;

/// Who has not acknowledged a message for so long is silent.
pub(in crate::shard) const SILENCE: Duration = Duration::from_secs(1);

/// How much a queue may grow while it is awaited, in bytes: more than is under way between shards of small messages.
pub(in crate::shard) const GROWTH_BYTES_MAX: usize = 1024 * 1024;

impl Session {
    /// While memory is short, a queue that is stored keeps little of itself there.
    #[inline]
    pub(in crate::shard) fn mind(&mut self, memory: &Memory) {
        let is_thrifty = memory.is_short() && self.is_durable();
        self.outbound.set_thrifty(is_thrifty);
    }
}

impl Shard {
    /// The node's memory has become full.
    pub fn handle_memory_full(&mut self, now: Now) {
        let hoarders = self.sessions.values().filter(|session| self.hoards(session));
        let mut hoarders: Vec<_> = hoarders.map(|session| session.no).collect();
        hoarders.sort_unstable();
        for no in hoarders {
            self.note_hoard(no, now);
        }
    }

    /// Whether a client is owed more than there is memory for.
    #[inline]
    pub(super) fn hoards(&self, session: &Session) -> bool {
        let memory = &self.shared.memory;
        let allowed = || if memory.is_overfull() { HOARD_BYTES_LEAST } else { HOARD_BYTES };
        memory.is_full() && session.conn.is_some() && session.outbound.bytes() >= allowed()
    }

    /// Looks at a session that may hoard. It is ended by a timer, since a message may be on its way to many.
    pub(in crate::shard) fn note_hoard(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get(&no).filter(|it| self.hoards(it)) else { return };
        let bytes = session.outbound.bytes();
        let mut ends = self.is_silent(session, SILENCE, now);
        if !ends && !session.is_durable() {
            self.note_filling(no, now);
            ends = self
                .owed_when_awaited(no, bytes)
                .is_none_or(|then| bytes > then + GROWTH_BYTES_MAX);
        }
        if ends {
            self.timers.set(now.mono, Timer::Hoard(no));
        }
    }

    /// Ends its connection.
    pub(in crate::shard) fn hoard_timeout(&mut self, no: SessionNo, now: Now) {
        let session = self.sessions.get(&no).filter(|session| self.hoards(session));
        if let Some(conn) = session.and_then(|session| session.conn) {
            self.end_for_memory(conn, now);
        }
    }
}
