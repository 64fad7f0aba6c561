//! Keeps the rows of a client in order when its session moves (`docs/adr/0038-order-of-rows.md`).
//!
//! The old node names the ends of its outbox streams, and the new one appends a barrier to each of its own.
//! If the old node is silent, the barriers are [open](Position::open) until its header comes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_broker_types::row_marks::{Author, Corrections, Position, RowMarks};
use verge_model::{NodeKey, Now};
use verge_rules::Destination;
use verge_storage::record::{OutboxRecord, Record as _};
use verge_storage::{Batch, LogKey};

use super::row_clock::LEAD_MAX;
use crate::shared::NodeShared;

/// How long a row may take from its rule to its stream, in microseconds.
const COMMIT_MAX: u64 = 10_000_000;

/// What follows the header of a session whose client has made rows.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tails {
    order: u64,
    /// The streams that may still have such rows, each with its last sequence.
    ends: Vec<(u16, u64)>,
    /// The client was served before they came.
    #[serde(skip)]
    are_late: bool,
}

impl Tails {
    /// Call it when all rows of the client are committed.
    pub(crate) fn of(author: Author, shared: &NodeShared) -> Option<Self> {
        let (order, store) = (shared.sql.clock.last(author), shared.store());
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
        (order > 0 || !ends.is_empty()).then_some(Self { order, ends, are_late: false })
    }

    pub(crate) fn late_if(self, are_late: bool) -> Self {
        Self { are_late, ..self }
    }

    /// Continues the client's order at this node, and adds its barriers to a batch.
    pub(crate) fn follow(self, left: Move, shared: &NodeShared, batch: &mut Batch, now: Now) {
        shared.sql.clock.raise(left.author, self.order);
        let end_of = |stream| {
            let end = self.ends.iter().find(|(it, _)| *it == stream).map(|(_, seq)| *seq);
            Some(Position { node: left.from, seq: end.or(self.are_late.then_some(0))? })
        };
        add_barriers(left.author, end_of, shared, batch, now);
    }
}

/// A client, and the node that it has left.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Move {
    pub(crate) author: Author,
    pub(crate) from: NodeKey,
}

impl Move {
    /// The client is served although that node has not answered.
    pub(crate) fn leave_open(self, shared: &NodeShared, batch: &mut Batch, now: Now) {
        if !shared.places.is_forgotten(self.from) {
            add_barriers(self.author, |_| Some(Position::open(self.from)), shared, batch, now);
        }
    }
}

fn add_barriers(
    author: Author,
    end_of: impl Fn(u16) -> Option<Position>,
    shared: &NodeShared,
    batch: &mut Batch,
    now: Now,
) {
    if !shared.sql.is_active() || shared.storage.is_refusing() {
        return;
    }
    let active = shared.sql.active();
    for stream in active.rules.streams() {
        let is_ordered = |to: &&Destination| !to.text().starts_with(Destination::BRIDGE);
        let to = active.rules.destination(stream).filter(is_ordered);
        let Some((to, after)) = to.zip(end_of(stream)) else { continue };
        let order = shared.sql.clock.next(author, now);
        let marks = RowMarks { order, author: Some(author), after: Some(after), ..<_>::default() };
        let record = OutboxRecord {
            id: shared.next_message_id(),
            published_at: now.wall,
            client_id: marks.behind("".into(), now.wall),
            topic: to.text().clone(),
            qos: 0,
            payload: Bytes::new(),
        };
        batch.append_outbox(stream, &record);
    }
}

impl NodeShared {
    /// What the uplink changes in the rows that it sends.
    #[must_use]
    pub fn row_corrections(&self) -> Corrections {
        Corrections { incarnation: self.incarnation, spans: self.sql.clock.corrections() }
    }
}
