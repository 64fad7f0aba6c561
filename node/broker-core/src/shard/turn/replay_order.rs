//! Keeps deliveries from other shards and nodes behind a retained message that waits for its commit.
//!
//! Otherwise a new subscriber would end with the older value. Publishers of this shard
//! [wait themselves](super::publish_order).

use std::collections::VecDeque;

use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;

/// Most deliveries held for a session. Beyond that they pass, since its queue's limits do not apply here.
const HELD_MAX: usize = 1_024;

#[derive(Debug)]
pub(in crate::shard) struct ReplayOrder<T> {
    sessions: FxHashMap<SessionNo, Waiting<T>>,
}

#[derive(Debug)]
struct Waiting<T> {
    begun: u64,
    ended: u64,
    /// Each with the number of replays before it.
    held: VecDeque<(u64, T)>,
}

impl<T> Default for ReplayOrder<T> {
    fn default() -> Self {
        Self { sessions: FxHashMap::default() }
    }
}

impl<T> ReplayOrder<T> {
    pub(super) fn begin(&mut self, no: SessionNo) {
        let none = || Waiting { begun: 0, ended: 0, held: VecDeque::new() };
        self.sessions.entry(no).or_insert_with(none).begun += 1;
    }

    #[inline]
    pub(in crate::shard) fn has(&self, no: SessionNo) -> bool {
        !self.sessions.is_empty() && self.sessions.contains_key(&no)
    }

    /// Takes a delivery, and returns the one to make now.
    #[inline]
    pub(in crate::shard) fn admit(&mut self, no: SessionNo, delivery: T) -> Option<T> {
        let Some(Waiting { begun, held, .. }) = self.sessions.get_mut(&no) else {
            return Some(delivery);
        };
        held.push_back((*begun, delivery));
        if held.len() > HELD_MAX { held.pop_front().map(|it| it.1) } else { None }
    }

    /// Ends the session's oldest replay, and returns what waited only for that.
    pub(in crate::shard) fn end(&mut self, no: SessionNo) -> Vec<T> {
        let Some(Waiting { begun, ended, held }) = self.sessions.get_mut(&no) else {
            return Vec::new();
        };
        *ended += 1;
        let due = held.drain(..held.partition_point(|it| it.0 <= *ended)).map(|it| it.1).collect();
        if begun == ended {
            self.sessions.remove(&no);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliveries_wait_only_for_earlier_replays_and_keep_their_order_at_the_limit() {
        let (mut order, no) = (ReplayOrder::default(), SessionNo(1));
        order.begin(no);
        assert_eq!(order.admit(SessionNo(2), 7), Some(7));
        assert!((0..HELD_MAX).all(|number| order.admit(no, number).is_none()));
        order.begin(no);
        assert_eq!(order.admit(no, HELD_MAX), Some(0));
        assert_eq!(order.end(no), Vec::from_iter(1..HELD_MAX));
        assert_eq!(order.end(no), [HELD_MAX]);
        assert!(!order.has(no));
    }
}
