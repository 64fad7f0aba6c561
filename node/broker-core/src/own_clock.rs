//! Keeps a step forward of this node's wall clock from expiring what the node has stored.
//!
//! A step while the node was stopped looks like time that has passed. So a member of a mesh *doubts* its clock after
//! a start, and takes its lead over the first peers that it hears for such a step.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use verge_broker_types::queue::QueueSettings;
use verge_model::clock_skips::ClockSkips;
use verge_model::clock_steps::ClockSteps;
use verge_model::{NodeKey, Now, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Entry;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, Store, meta};

/// How long a node that hears no peer doubts its clock.
const DOUBT_MAX: Duration = Duration::from_mins(5);

/// How long a client or worker waits for that, before this clock decides what is too old to send.
const HOLD_MAX: Duration = Duration::from_secs(15);

/// How often it is looked whether the wait is over.
pub(crate) const HOLD_STEP: Duration = Duration::from_millis(200);

/// A smaller lead may be the delay of a path.
pub(crate) const LEAD_MIN: Duration = Duration::from_secs(30);

/// What the wall clock has skipped.
#[derive(Debug, Default)]
pub(crate) struct OwnClock {
    steps: RwLock<ClockSteps>,
    /// Those of earlier incarnations.
    earlier: OnceLock<ClockSteps>,
    is_unstored: AtomicBool,
    node: OnceLock<NodeKey>,
    doubted_since: OnceLock<Now>,
    /// It started past the end of the node's certificate, so no peer may ever tell the time.
    is_implausible: AtomicBool,
    /// Set when peers have ended the doubt.
    lead: OnceLock<Duration>,
}

impl crate::shared::NodeShared {
    /// Lets nothing that is stored expire until a peer has told its time.
    pub fn doubt_clock(&self, now: Now, certificate_ends: UnixMillis) {
        self.own_clock.is_implausible.store(certificate_ends < now.wall, Ordering::Relaxed);
        self.own_clock.doubted_since.get_or_init(|| now);
    }

    /// Whether that is still so.
    #[must_use]
    pub fn doubts_clock(&self, now: Now) -> bool {
        self.own_clock.is_doubted(now)
    }
}

impl verge_queues::StoredTimes for OwnClock {
    fn correct(&self, time: UnixMillis) -> UnixMillis {
        self.steps.read().correct(time)
    }

    fn must_wait(&self, looks_overdue: bool, now: Now) -> bool {
        self.is_unconfirmed(if looks_overdue { DOUBT_MAX } else { HOLD_MAX }, now)
    }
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

    pub(crate) fn is_doubted(&self, now: Now) -> bool {
        self.is_unconfirmed(DOUBT_MAX, now)
    }

    /// Whether a message from before the start, which this clock takes for too old, is to wait.
    pub(crate) fn holds(&self, message: &Message, now: Now) -> bool {
        self.is_unconfirmed(HOLD_MAX, now)
            && self.doubted_since.get().is_some_and(|since| message.stamp.wall() < since.wall)
    }

    fn is_unconfirmed(&self, time_max: Duration, now: Now) -> bool {
        self.lead.get().is_none()
            && self.doubted_since.get().is_some_and(|since| {
                // Setting the clock back makes it plausible.
                now.mono < since.mono + time_max
                    || self.is_implausible.load(Ordering::Relaxed) && since.wall <= now.wall
            })
    }

    /// Ends the doubt. The clock is ahead of its peers' by `lead`.
    pub(crate) fn confirm(&self, lead: Duration, now: Now) {
        let Some(started) = self.doubted_since.get() else { return };
        // Steps since the start are known already.
        let stepped = now.wall.since(started.wall).saturating_sub(now.mono.since(started.mono));
        let lead = Some(lead.saturating_sub(stepped)).filter(|lead| *lead >= LEAD_MIN);
        if let Some(lead) = lead {
            self.steps.write().add_lead(started.wall, lead.as_millis() as u64);
            self.is_unstored.store(true, Ordering::Relaxed);
        }
        self.lead.get_or_init(|| lead.unwrap_or_default());
    }

    /// By how much the clock was ahead at the start, once peers have shown that it was.
    pub(crate) fn lead(&self) -> Option<Duration> {
        self.lead.get().copied().filter(|lead| !lead.is_zero())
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
