//! Bounds the messages that reach their subscribers' queues only when they are committed.
//!
//! Backpressure does not see them until then. Without a bound, one slow fsync under load would
//! deliver more at once than a queue holds, and acknowledged messages would be dropped.

use std::collections::VecDeque;

use crate::shard::api::Ticket;

/// The shards together may have this part of a queue uncommitted.
const QUEUE_PART: usize = 4;

/// The range of one shard's bound. Below it commits would be too small, and above it no cheaper.
const BOUND: (usize, usize) = (256, 4_096);

/// Such messages of one shard. A large one counts as several.
#[derive(Debug)]
pub(in crate::shard) struct Uncommitted {
    batches: VecDeque<(Ticket, usize)>,
    count: usize,
    max: usize,
}

impl Uncommitted {
    pub(super) fn new(queue_messages_max: usize, shards: usize) -> Self {
        let max = (queue_messages_max / QUEUE_PART / shards).clamp(BOUND.0, BOUND.1);
        Self { batches: VecDeque::new(), count: 0, max }
    }

    pub(super) fn add(&mut self, batch: Ticket, messages: usize) {
        self.count += messages;
        match self.batches.back_mut() {
            Some((last, count)) if *last == batch => *count += messages,
            _ => self.batches.push_back((batch, messages)),
        }
    }

    #[inline]
    pub(in crate::shard) fn is_full(&self) -> bool {
        self.count >= self.max
    }

    /// A batch is committed or has failed. Returns whether that has freed half of the bound.
    pub(in crate::shard) fn end(&mut self, batch: Ticket) -> bool {
        let Some((_, count)) = self.batches.pop_front_if(|it| it.0 <= batch) else { return false };
        self.count -= count;
        self.count <= self.max / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_has_its_share_of_a_quarter_of_a_queue() {
        let mut it = Uncommitted::new(8_000, 2);
        [(2, 100), (3, 400), (3, 499)]
            .into_iter()
            .for_each(|(of, count)| it.add(Ticket(of), count));
        assert!(!it.is_full());
        it.add(Ticket(4), 1);
        assert!(it.is_full());
        assert_eq!([1, 2, 3].map(|batch| it.end(Ticket(batch))), [false, false, true]);
    }
}
