//! Keeps a step forward of this node's wall clock from expiring what the node has stored.

use parking_lot::RwLock;
use verge_model::clock_skips::ClockSkips;
use verge_model::{Now, UnixMillis};
use verge_mqtt_proto::message::Message;

/// What the wall clock has skipped since the start. It is not stored.
#[derive(Debug, Default)]
pub(crate) struct OwnClock(RwLock<ClockSkips>);

impl OwnClock {
    pub(crate) fn observe(&self, now: Now) {
        if self.0.read().has_stepped(now) {
            self.0.write().observe(now);
        }
    }

    /// A deadline by the clock as it was last observed.
    pub(crate) fn adjust(&self, deadline: UnixMillis) -> UnixMillis {
        self.0.read().adjust(deadline)
    }

    /// The time by the clock that set a message's expiry.
    #[inline]
    pub(crate) fn now_for(&self, message: &Message, now: Now) -> Now {
        match message.expires_at {
            Some(deadline) if deadline <= now.wall => self.before_skips(deadline, now),
            Some(_) | None => now,
        }
    }

    #[inline]
    pub(crate) fn is_expired(&self, message: &Message, now: Now) -> bool {
        message.is_expired(self.now_for(message, now).wall)
    }

    /// Like [`OwnClock::is_expired`], by the steps that were observed so far.
    pub(crate) fn has_passed(&self, message: &Message, wall: UnixMillis) -> bool {
        message.expires_at.is_some_and(|at| at <= wall && self.adjust(at) <= wall)
    }

    #[cold]
    fn before_skips(&self, deadline: UnixMillis, now: Now) -> Now {
        self.observe(now);
        let skipped = self.adjust(deadline).0 - deadline.0;
        Now { wall: UnixMillis(now.wall.0.saturating_sub(skipped)), ..now }
    }
}
