//! Backfills messages for routes that arrived late ([`late`](crate::late)), one batch at a time,
//! serving clients in between.

use std::sync::Arc;

use verge_model::Now;
use verge_storage::Promise;

use crate::late::Notice;
use crate::shard::Shard;
use crate::shard::turn::Effect;

/// How far that is.
#[derive(Debug, Default)]
pub(in crate::shard) struct Backfill {
    /// Whether a batch is on its way to the disk.
    storing: bool,
    /// Whether the hub waits to hear that all that was planned is stored. A log that its session has left
    /// closes on that word, and what is backfilled may be that log's.
    barrier: bool,
    /// Stored notices whose last backfill is in that batch.
    finished: Vec<Arc<Notice>>,
}

impl Shard {
    /// Goes on with it, unless the last batch is still to be stored.
    pub(in crate::shard) fn make_up(&mut self, now: Now) {
        if let Some(recent) = &mut self.planner.recent
            && recent.follow_cut(&self.shared, now, &mut self.turn.batch)
        {
            // They are acknowledged already, at any level.
            self.turn.promise(Promise::Synced);
        }
        if self.backfill.storing {
            return;
        }
        let stores = self.planner.make_up(now, &mut self.turn.batch);
        let owes = self.planner.recent.as_ref().is_some_and(|recent| recent.owes());
        if stores {
            self.turn.promise(self.config.promise);
        }
        self.backfill
            .finished
            .extend(self.planner.recent.iter_mut().flat_map(|it| it.take_finished()));
        if stores || owes || !self.backfill.finished.is_empty() {
            self.backfill.storing = true;
            self.turn.when_durable(Effect::MadeUp);
        }
        if !owes && std::mem::take(&mut self.backfill.barrier) {
            self.turn.when_durable(Effect::Barrier);
        }
    }

    /// A batch of it is stored, or will not be.
    pub(in crate::shard) fn made_up(&mut self, is_stored: bool, now: Now) {
        self.shared.counters.late_routes_missed(usize::from(!is_stored));
        self.backfill.storing = false;
        self.backfill.finished.clear();
        self.make_up(now);
    }

    /// The hub wants to hear when all that was planned so far is stored.
    pub(in crate::shard) fn handle_barrier(&mut self, now: Now) {
        self.backfill.barrier = true;
        self.make_up(now);
    }

    /// A batch was not stored. Its messages were refused, and must not go anywhere after all.
    pub(in crate::shard) fn forget_recent(&mut self) {
        if let Some(recent) = &mut self.planner.recent {
            recent.forget_all();
        }
        if let Some(log) = &mut self.planner.unrouted {
            log.distrust_tail();
        }
    }
}
