//! Keeps the rows of a client in order when its session moves (`docs/adr/0038-order-of-rows.md`).
//!
//! The old node names the ends of its outbox streams, and the new one appends a barrier to each of its own.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_broker_types::row_marks::{Author, Position, RowMarks, micros};
use verge_model::{NodeKey, UnixMillis};
use verge_rules::Destination;
use verge_storage::record::{OutboxRecord, Record as _};
use verge_storage::{Batch, LogKey};

use crate::shared::NodeShared;

/// Clients that share a counter only get needless barriers.
const COUNTERS: usize = 2_048;

/// An order that is further ahead of the clock, in microseconds, is from a wrong one and is not continued.
const LEAD_MAX: u64 = 60_000_000;

/// How long a row may take from its rule to its stream, in microseconds.
const COMMIT_MAX: u64 = 10_000_000;

/// Gives each input of rules its [order](RowMarks::order).
#[derive(Debug)]
pub(crate) struct RowClock {
    /// The last order of the clients with each hash.
    last: Box<[AtomicU64]>,
    /// What most nodes' clocks are ahead of this node's, in milliseconds.
    offset: AtomicI64,
}

/// What follows the header of a session whose client has made rows.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tails {
    order: u64,
    /// The streams that may still have such rows, each with its last sequence.
    ends: Vec<(u16, u64)>,
}

impl Default for RowClock {
    fn default() -> Self {
        Self { last: (0..COUNTERS).map(|_| AtomicU64::new(0)).collect(), offset: 0.into() }
    }
}

impl RowClock {
    pub(crate) fn set_offset(&self, millis: i64) {
        self.offset.store(millis, Relaxed);
    }

    pub(crate) fn next(&self, author: Author, wall: UnixMillis) -> u64 {
        let time = micros(UnixMillis(wall.0.saturating_add_signed(self.offset.load(Relaxed))));
        let follow = |last: u64| if last > time + LEAD_MAX { time } else { time.max(last + 1) };
        let before = self.of(author).fetch_update(Relaxed, Relaxed, |last| Some(follow(last)));
        follow(before.unwrap_or(0))
    }

    fn of(&self, Author(hash): Author) -> &AtomicU64 {
        &self.last[hash as usize % COUNTERS]
    }
}

impl Tails {
    /// Call it when all rows of the client are committed.
    pub(crate) fn of(author: Author, shared: &NodeShared) -> Option<Self> {
        let (order, store) = (shared.sql.clock.of(author).load(Relaxed), shared.store());
        let end_of = |stream| {
            let log = LogKey::Outbox { stream };
            let bounds = store.log_bounds(log).ok().filter(|it| !it.is_empty())?;
            let (_, first) = store.read_log(log, bounds.first, 1, 1).ok()?.pop()?;
            let first = OutboxRecord::decode(&first).ok()?;
            let oldest = RowMarks::parse(&first.client_id, first.published_at).order;
            let is_of_earlier_life = first.id.incarnation != store.identity().incarnation;
            (is_of_earlier_life || order + LEAD_MAX + COMMIT_MAX >= oldest)
                .then_some((stream, bounds.next - 1))
        };
        let ends = Vec::from_iter(shared.sql.active().rules.streams().filter_map(end_of));
        (order > 0 || !ends.is_empty()).then_some(Self { order, ends })
    }

    /// Continues the client's order at this node, and adds its barriers to a batch.
    pub(crate) fn follow(
        self,
        (author, node): (Author, NodeKey),
        shared: &NodeShared,
        batch: &mut Batch,
        wall: UnixMillis,
    ) {
        let (clock, active) = (&shared.sql.clock, shared.sql.active());
        clock.of(author).fetch_max(self.order.min(i64::MAX.unsigned_abs()), Relaxed);
        let mut ends = self.ends;
        ends.sort_unstable();
        ends.dedup_by_key(|(stream, _)| *stream);
        for (stream, seq) in ends.into_iter().filter(|_| !shared.storage.is_refusing()) {
            let is_ordered = |to: &&Destination| !to.text().starts_with(Destination::BRIDGE);
            let Some(to) = active.rules.destination(stream).filter(is_ordered) else { continue };
            let (order, after) = (clock.next(author, wall), Some(Position { node, seq }));
            let record = OutboxRecord {
                id: shared.next_message_id(),
                published_at: wall,
                client_id: RowMarks { order, author: Some(author), after }.behind("".into(), wall),
                topic: to.text().clone(),
                qos: 0,
                payload: Bytes::new(),
            };
            batch.append_outbox(stream, &record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_s_order_grows_unless_it_is_from_a_wrong_clock() {
        let (clock, car) = (RowClock::default(), Author(7));
        let orders = [5, 5, 4, 6].map(|wall| clock.next(car, UnixMillis(wall)));
        assert_eq!(orders, [5_000, 5_001, 5_002, 6_000]);
        assert_eq!(clock.next(Author(8), UnixMillis(5)), 5_000);
        assert_eq!(clock.next(car, UnixMillis(900_000)), 900_000_000);
        clock.set_offset(-800_000);
        assert_eq!(clock.next(car, UnixMillis(900_000)), 100_000_000);
    }
}
