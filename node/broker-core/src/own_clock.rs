//! Keeps a step forward of this node's wall clock from expiring what the node has stored.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use verge_model::clock_skips::ClockSkips;
use verge_model::internal::clock_steps::ClockSteps;
use verge_model::{NodeKey, Now, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Entry;
use verge_storage::internal::meta;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, Store};

use crate::extension::queue::QueueSettings;

/// What the wall clock has skipped.
#[derive(Debug, Default)]
pub(crate) struct OwnClock {
    steps: RwLock<ClockSteps>,
    /// Those of earlier incarnations.
    earlier: OnceLock<ClockSteps>,
    is_unstored: AtomicBool,
    node: OnceLock<NodeKey>,
}

impl OwnClock {
    /// Call it before the clock is first observed.
    pub(crate) fn restore(&self, store: &dyn Store) {
        self.node.get_or_init(|| store.identity().node_id.key());
        *self.steps.write() = self.earlier.get_or_init(|| meta::clock_steps(store)).clone();
    }

    pub(crate) fn observe(&self, now: Now) {
        if self.steps.read().skips.has_stepped(now)
            && now != Now::default()
            && self.steps.write().observe(now)
        {
            self.is_unstored.store(true, Ordering::Relaxed);
        }
    }

    /// Stores a new step, and returns whether there was one.
    pub(crate) fn store(&self, batch: &mut Batch) -> bool {
        let is_due = self.is_unstored.load(Ordering::Relaxed)
            && self.is_unstored.swap(false, Ordering::Relaxed);
        if is_due {
            let value =
                postcard::to_stdvec(&*self.steps.read()).expect("numbers can be encoded").into();
            batch.push(Op::Put {
                family: Family::Meta,
                key: KeyBuf::from_slice(meta::CLOCK_STEPS.prefix),
                value,
            });
        }
        is_due
    }

    pub(crate) fn skips(&self) -> ClockSkips {
        self.steps.read().skips.clone()
    }

    /// A time that an earlier incarnation stored, by the clock as it was when this one began.
    pub(crate) fn correct(&self, time: UnixMillis) -> UnixMillis {
        self.earlier.get().map_or(time, |it| it.correct(time))
    }

    /// A deadline by the clock as it was last observed.
    pub(crate) fn adjust(&self, deadline: UnixMillis) -> UnixMillis {
        self.steps.read().skips.adjust(deadline)
    }

    /// The same for a message, whose stamp also tells of steps that have not skipped its deadline.
    pub(crate) fn deadline_of(&self, message: &Message, deadline: UnixMillis) -> UnixMillis {
        let (steps, accepted) = (self.steps.read(), message.stamp.wall());
        // The stamp of another node's message is not by this clock.
        let is_own = self.node.get() == Some(&message.id.node);
        let skipped = steps.correct(accepted).since(accepted);
        steps.skips.adjust(deadline).max(if is_own { deadline + skipped } else { deadline })
    }

    /// The time by the clock that set a message's expiry.
    #[inline]
    pub(crate) fn now_for(&self, message: &Message, now: Now) -> Now {
        match message.expires_at {
            Some(deadline) if deadline <= now.wall => self.before_skips(message, deadline, now),
            Some(_) | None => now,
        }
    }

    #[inline]
    pub(crate) fn is_expired(&self, message: &Message, now: Now) -> bool {
        message.is_expired(self.now_for(message, now).wall)
    }

    #[inline]
    pub(crate) fn is_too_old(&self, queues: QueueSettings, entry: &Entry, now: Now) -> bool {
        queues.is_too_old(entry, now.wall)
            && queues.is_too_old(entry, self.now_as_of(entry.message.stamp.wall(), now))
    }

    /// The time by the clock that showed `earlier`.
    #[cold]
    fn now_as_of(&self, earlier: UnixMillis, now: Now) -> UnixMillis {
        self.observe(now);
        let skipped = self.steps.read().correct(earlier).0 - earlier.0;
        UnixMillis(now.wall.0.saturating_sub(skipped))
    }

    /// Like [`OwnClock::is_expired`], by the steps that were observed so far.
    pub(crate) fn has_passed(&self, message: &Message, wall: UnixMillis) -> bool {
        message.expires_at.is_some_and(|at| at <= wall && self.deadline_of(message, at) <= wall)
    }

    #[cold]
    fn before_skips(&self, message: &Message, deadline: UnixMillis, now: Now) -> Now {
        self.observe(now);
        let skipped = self.deadline_of(message, deadline).0 - deadline.0;
        Now { wall: UnixMillis(now.wall.0.saturating_sub(skipped)), ..now }
    }
}
