//! Backpressure: the list of lagging sessions that all shards of a node share.
//!
//! ```text
//!                 half of its queue is full                a quarter, or its connection is lost
//!  (not listed) ─────────────────────────────▶ awaited ─────────────────────────────▶ (not listed)
//!                                                 │  too long                              ▲
//!                                                 └──────────▶ given up ───────────────────┘
//!                                                                       a quarter, and a while later
//! ```
//!
//! While a session is *awaited*, shards pause reading from clients that publish heavily to it above
//! QoS 0, so that acknowledged messages find room and none is dropped. Publishers no longer wait
//! for a session that is *given up*: its queue grows in the store while it makes progress, or else to its
//! bound. A session that has already been silent too long is given up immediately.
//! Shared-subscription groups skip members in either state while another member has room.
//!
//! The list also holds sessions whose full queue causes a PUBLISH to be refused
//! ([`QueuePolicy::Reject`]), whether they are connected, offline or evicted from memory.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::queue::QueuePolicy;
use verge_broker_types::report::Metric;
use verge_model::NodeKey;

use crate::full_routes::{Marker, RemoteMarkers};
use crate::router::RemoteMatch;

/// What is done about a session that does not keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slow {
    /// Its publishers wait for it.
    Awaited,
    /// They do not.
    GivenUp,
}

/// Sessions that do not keep up, and full ones.
#[derive(Debug, Default)]
pub struct Pressure {
    /// How many there are: every PUBLISH above QoS 0 reads it, and nearly always nothing else.
    count: AtomicUsize,
    /// How many of them are full.
    count_full: AtomicUsize,
    // A lock: written when a queue fills or drains, and read only while one is half full. Each of
    // these is connected, so there are no more than connections.
    slow: RwLock<FxHashMap<SessionNo, Slow>>,
    // A lock, as the other. The policy of each session, for messages whose topic has none. No more
    // than sessions.
    full: RwLock<FxHashMap<SessionNo, QueuePolicy>>,
    /// Each of these counts like a full session.
    elsewhere: RwLock<RemoteMarkers>,
    /// Queues that have reached half their bound.
    pub(crate) half_full: AtomicUsize,
    held: AtomicU64,
    rejected: AtomicU64,
    awaited: AtomicU64,
    given_up: AtomicU64,
}

impl Pressure {
    /// Whether some session does not keep up, or is full.
    #[must_use]
    pub fn is_any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// What is done about a session, if it does not keep up.
    #[must_use]
    pub fn get(&self, session: SessionNo) -> Option<Slow> {
        if !self.is_any() {
            return None;
        }
        self.slow.read().get(&session).copied()
    }

    /// Whether a session has room: it keeps up, and is not full.
    #[must_use]
    pub fn has_room(&self, session: SessionNo) -> bool {
        !self.is_any()
            || !(self.slow.read().contains_key(&session)
                || self.is_any_full() && self.full.read().contains_key(&session))
    }

    /// Whether some session is full.
    #[must_use]
    pub(crate) fn is_any_full(&self) -> bool {
        self.count_full.load(Ordering::Relaxed) > 0
    }

    /// Whether one of these sessions is full, and its policy, or that of the topic, refuses what
    /// comes.
    #[must_use]
    pub fn rejects(
        &self,
        topic: Option<QueuePolicy>,
        mut sessions: impl Iterator<Item = SessionNo>,
    ) -> bool {
        let full = self.full.read();
        let policy = |session| full.get(&session).map(|own| topic.unwrap_or(*own));
        sessions.any(|session| policy(session) == Some(QueuePolicy::Reject))
    }

    /// Lists a full session with its policy.
    pub(crate) fn set_full(&self, session: SessionNo, policy: QueuePolicy) {
        if self.full.write().insert(session, policy).is_none() {
            self.count_full.fetch_add(1, Ordering::Relaxed);
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Lists a full session no longer.
    pub(crate) fn clear_full(&self, session: SessionNo) {
        if self.full.write().remove(&session).is_some() {
            self.count_full.fetch_sub(1, Ordering::Relaxed);
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Another node has a full queue.
    pub(crate) fn add_marker(&self, node: NodeKey, marker: Marker) {
        if self.elsewhere.write().set_of(node, &marker).insert(marker.filter) {
            self.count_full.fetch_add(1, Ordering::Relaxed);
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn remove_marker(&self, node: NodeKey, marker: &Marker) {
        if self.elsewhere.write().set_of(node, marker).remove(&marker.filter) {
            self.count_full.fetch_sub(1, Ordering::Relaxed);
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Whether a full queue at another node refuses a message.
    pub(crate) fn rejects_for(
        &self,
        to: &RemoteMatch,
        topic: &str,
        rule: Option<QueuePolicy>,
    ) -> bool {
        self.elsewhere.read().rejects(to, topic, rule)
    }

    /// How many queues have reached half their bound.
    #[must_use]
    pub fn half_full_queues(&self) -> usize {
        self.half_full.load(Ordering::Relaxed)
    }

    /// A PUBLISH is refused.
    pub(crate) fn count_rejected(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }

    /// The first of these sessions that is awaited, unless the publisher itself does not keep up:
    /// its acknowledgements come by the connection that would not be read.
    #[must_use]
    pub fn awaited(
        &self,
        publisher: SessionNo,
        mut sessions: impl Iterator<Item = SessionNo>,
    ) -> Option<SessionNo> {
        let slow = self.slow.read();
        if slow.contains_key(&publisher) {
            return None;
        }
        sessions.find(|session| slow.get(session) == Some(&Slow::Awaited))
    }

    /// Lists a session.
    pub(crate) fn set(&self, session: SessionNo, how: Slow) {
        let counter = if how == Slow::Awaited { &self.awaited } else { &self.given_up };
        counter.fetch_add(1, Ordering::Relaxed);
        if self.slow.write().insert(session, how).is_none() {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Lists a session no longer.
    pub(crate) fn clear(&self, session: SessionNo) {
        if self.slow.write().remove(&session).is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// A publisher is held.
    pub(crate) fn count_held(&self) {
        self.held.fetch_add(1, Ordering::Relaxed);
    }

    /// What happened, for operators.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let one = |name, help, count: &AtomicU64| Metric {
            name,
            help,
            labels: Vec::new(),
            value: count.load(Ordering::Relaxed),
        };
        vec![
            one(
                "publishers_held_total",
                "Times backpressure paused a publisher until a subscriber's queue had room",
                &self.held,
            ),
            one(
                "slow_subscribers_awaited_total",
                "Times the queue of a connected subscriber became half full",
                &self.awaited,
            ),
            one(
                "slow_subscribers_given_up_total",
                "Times publishers waited too long for a subscriber's queue to have room",
                &self.given_up,
            ),
            one(
                "publishes_rejected_total",
                "Publications refused with Quota exceeded since a subscriber's queue was full",
                &self.rejected,
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_does_not_keep_up_itself_waits_for_nobody() {
        let pressure = Pressure::default();
        let no = |numbers: &[u64]| numbers.iter().copied().map(SessionNo).collect::<Vec<_>>();
        let awaited = |publisher, of: &[u64]| {
            pressure.awaited(SessionNo(publisher), no(of).into_iter()).map(|session| session.0)
        };
        assert!(!pressure.is_any());
        pressure.set(SessionNo(1), Slow::Awaited);
        pressure.set(SessionNo(2), Slow::GivenUp);
        assert_eq!(awaited(9, &[3, 2, 1]), Some(1));
        assert_eq!(awaited(9, &[2, 3]), None);
        assert_eq!((awaited(1, &[1]), awaited(2, &[1])), (None, None));
        pressure.set(SessionNo(1), Slow::GivenUp);
        assert_eq!(awaited(9, &[1]), None);
        pressure.clear(SessionNo(1));
        assert_eq!((pressure.get(SessionNo(1)), pressure.is_any()), (None, true));
        let counted: Vec<_> = pressure.metrics().iter().map(|metric| metric.value).collect();
        assert_eq!(counted, [0, 1, 2, 0]);
    }

    #[test]
    fn a_full_session_refuses_what_its_policy_or_the_topics_says() {
        let pressure = Pressure::default();
        let rejects =
            |topic, of: &[u64]| pressure.rejects(topic, of.iter().copied().map(SessionNo));
        pressure.set_full(SessionNo(1), QueuePolicy::Reject);
        pressure.set_full(SessionNo(2), QueuePolicy::DropOldest);
        assert!(pressure.is_any() && pressure.is_any_full() && !pressure.has_room(SessionNo(2)));
        assert!(rejects(None, &[9, 2, 1]) && !rejects(None, &[9, 2]));
        assert!(
            rejects(Some(QueuePolicy::Reject), &[2]) && !rejects(Some(QueuePolicy::Reject), &[9])
        );
        assert!(!rejects(Some(QueuePolicy::DropNewest), &[1, 2]));
        assert_eq!(pressure.get(SessionNo(1)), None, "it may keep up");
        pressure.clear_full(SessionNo(1));
        pressure.clear_full(SessionNo(1));
        pressure.clear_full(SessionNo(2));
        assert!(!pressure.is_any() && !pressure.is_any_full());
    }
}
