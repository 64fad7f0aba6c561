//! Counts the deliveries that reach a session's queue only when they are committed.
//!
//! Backpressure includes them. Otherwise a saturated shard would take many queues' worth of messages
//! before the first of them showed that their subscriber lags.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;

use crate::shard::api::Ticket;

/// The shards together may have this part of a queue uncommitted.
const QUEUE_PART: usize = 4;

/// The range of one shard's limit. Below it commits would be too small, and above it no cheaper.
const LIMIT: (usize, usize) = (256, 4_096);

/// So many messages are not counted by session, which spares a broadcast that work.
const UNCOUNTED: usize = 64;

#[derive(Debug)]
struct Batch {
    ticket: Ticket,
    messages: usize,
    sessions: BTreeMap<SessionNo, usize>,
}

/// Such deliveries of one shard. A large message counts as several.
#[derive(Debug)]
pub(in crate::shard) struct Uncommitted {
    batches: VecDeque<Batch>,
    messages: usize,
    sessions: FxHashMap<SessionNo, usize>,
    /// Sessions that have reached the limit, until half of it is free.
    full: BTreeSet<SessionNo>,
    limit: usize,
}

impl Uncommitted {
    pub(super) fn new(queue_messages_max: usize, shards: usize) -> Self {
        Self {
            batches: VecDeque::new(),
            messages: 0,
            sessions: FxHashMap::default(),
            full: BTreeSet::new(),
            limit: (queue_messages_max / QUEUE_PART / shards).clamp(LIMIT.0, LIMIT.1),
        }
    }

    pub(super) fn resize(&mut self, queue_messages_max: usize, shards: usize) {
        self.limit = Self::new(queue_messages_max, shards).limit;
    }

    pub(super) fn add(
        &mut self,
        ticket: Ticket,
        messages: usize,
        sessions: impl Iterator<Item = SessionNo>,
    ) {
        let open = self.batches.pop_back_if(|it| it.ticket == ticket);
        let mut batch = open.unwrap_or(Batch { ticket, messages: 0, sessions: <_>::default() });
        batch.messages += messages;
        self.messages += messages;
        if self.messages > UNCOUNTED {
            for no in sessions {
                *batch.sessions.entry(no).or_default() += messages;
                let count = self.sessions.entry(no).or_default();
                *count += messages;
                if *count >= self.limit {
                    self.full.insert(no);
                }
            }
        }
        self.batches.push_back(batch);
    }

    #[inline]
    pub(in crate::shard) fn is_any_full(&self) -> bool {
        !self.full.is_empty()
    }

    pub(in crate::shard) fn is_full(&self, no: SessionNo) -> bool {
        self.full.contains(&no)
    }

    /// A batch is committed or has failed. Returns the sessions that are full no longer.
    pub(in crate::shard) fn end(&mut self, ticket: Ticket) -> Vec<SessionNo> {
        let Some(batch) = self.batches.pop_front_if(|it| it.ticket <= ticket) else {
            return Vec::new();
        };
        self.messages -= batch.messages;
        let mut freed = Vec::new();
        for (no, count) in batch.sessions {
            let left = self.sessions.remove(&no).map_or(0, |it| it - count);
            self.sessions.extend((left > 0).then_some((no, left)));
            if left <= self.limit / 2 && self.full.remove(&no) {
                freed.push(no);
            }
        }
        freed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_session_with_a_shard_s_share_of_a_quarter_of_a_queue_is_full() {
        let (mut it, both @ [busy, _]) = (Uncommitted::new(8_000, 2), [1, 2].map(SessionNo));
        it.add(Ticket(2), 100, both.into_iter());
        it.add(Ticket(3), 899, [busy].into_iter());
        assert!(!it.is_any_full());
        it.add(Ticket(3), 1, both.into_iter());
        assert_eq!(both.map(|no| it.is_full(no)), [true, false]);
        assert_eq!([1, 2, 3].map(|batch| it.end(Ticket(batch))), [vec![], vec![], vec![busy]]);
        assert_eq!((it.messages, it.sessions.len()), (0, 0));
    }
}
