//! Replays the messages that were accepted [before the routes were known](crate::unrouted), a page for
//! each commit.

use std::time::Duration;

use verge_model::Now;
use verge_storage::Promise;

use super::Source;
use crate::shard::turn::Effect;
use crate::shard::{Shard, Timer};

/// When the replay begins again after the disk has failed.
const RETRY: Duration = Duration::from_secs(1);

/// The routes are known, or it is time for another attempt.
pub(in crate::shard) fn begin(shard: &mut Shard) {
    if shard.planner.unrouted.as_mut().is_some_and(|log| log.begin()) {
        await_commit(shard);
    }
}

pub(in crate::shard) fn release_qos0(shard: &mut Shard, now: Now) {
    // The next change may have begun.
    if shard.shared.leaves.holds_qos0() {
        return;
    }
    for row in shard.planner.held_qos0.take() {
        let plan = shard.planner.plan_unrouted(row, now, &mut shard.turn.batch);
        shard.send_transients(&plan);
        shard.accept(plan, Source::Node, false, now);
    }
}

pub(in crate::shard) fn page_stored(shard: &mut Shard, now: Now) {
    let Some(log) = &mut shard.planner.unrouted else { return };
    if !log.page_stored(&shard.shared.unrouted) {
        return;
    }
    let Ok(rows) = log.take_page(shard.shared.store(), &mut shard.turn.batch) else {
        return page_failed(shard, now);
    };
    for row in rows {
        let plan = shard.planner.plan_unrouted(row, now, &mut shard.turn.batch);
        shard.accept(plan, Source::Node, false, now);
    }
    await_commit(shard);
}

pub(in crate::shard) fn page_failed(shard: &mut Shard, now: Now) {
    if let Some(log) = &mut shard.planner.unrouted {
        log.page_failed();
        shard.timers.set(now.mono + RETRY, Timer::Unrouted);
    }
}

/// The page holds messages of any level, and the next one must find this turn's rows in the store.
fn await_commit(shard: &mut Shard) {
    shard.turn.promise(Promise::Synced);
    shard.turn.when_durable(Effect::UnroutedPage);
}
