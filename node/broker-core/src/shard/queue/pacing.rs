//! Pauses busy publishers for some milliseconds while a fast subscriber's window is full.
//!
//! Such a subscriber is only waiting for this node to read its acknowledgements. If its messages were
//! queued meanwhile, each would be written, read back and deleted, and an overloaded node would deliver
//! far less than its peak. A subscriber that stops being fast is left to
//! [`backpressure`](super::backpressure), which lets its queue fill first.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_model::{Millis, Now};

use crate::shard::api::SessionNo;
use crate::shard::{Shard, Timer};

/// The longest pause. A subscriber that is silent for half as long is no longer fast.
pub(in crate::shard) const PAUSE_MAX: Duration = Duration::from_millis(40);

/// The sessions that publishers pause for, and until when.
#[derive(Debug, Default)]
pub(in crate::shard) struct Pacing(BTreeMap<SessionNo, Millis>);

impl Pacing {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a publisher pauses for a subscriber. One that others pause for does not, because its
    /// acknowledgements use the same connection.
    pub(super) fn pauses(&self, publisher: SessionNo, subscriber: SessionNo) -> bool {
        self.0.contains_key(&subscriber) && !self.0.contains_key(&publisher)
    }
}

/// A session could not send a message at once.
pub(in crate::shard) fn begin(shard: &mut Shard, no: SessionNo, now: Now) {
    let session = shard.sessions.get(&no).filter(|it| it.outbound.is_fast());
    if let Some(conn) = session.and_then(|it| it.conn)
        && !shard.holds.pacing.0.contains_key(&no)
        && !shard.is_slow(no)
        && shard.conns.get(&conn).is_some_and(|it| !it.held)
    {
        shard.holds.pacing.0.insert(no, now.mono + PAUSE_MAX);
        shard.timers.set(now.mono + PAUSE_MAX, Timer::Paced(no));
    }
}

/// A session is owed less than before, or has lost its connection.
pub(super) fn review(shard: &mut Shard, no: SessionNo) {
    let goes_on = |shard: &Shard| {
        let session = shard.sessions.get(&no);
        session.is_some_and(|it| it.outbound.is_fast() && !it.outbound.has_free_window())
    };
    if shard.holds.pacing.0.contains_key(&no) && !goes_on(shard) {
        end(shard, no);
    }
}

/// Reads the paused publishers again, unless they also wait for another reason.
pub(in crate::shard) fn end(shard: &mut Shard, no: SessionNo) {
    if let Some(due) = shard.holds.pacing.0.remove(&no) {
        shard.timers.cancel(due, Timer::Paced(no));
        if !shard.holds.is_awaited(no) && !shard.turn.uncommitted.is_full(no) {
            shard.relieved(no);
        }
    }
}
