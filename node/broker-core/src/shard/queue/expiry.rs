//! Schedules the removal of expired messages from the queues of offline sessions.
//!
//! A message expires by its Message Expiry Interval or by `queue.age_max`. A connected client's
//! expired messages are dropped when they are next in its queue. An offline session has a timer
//! for its first message instead, and is loaded when that fires. A message is dropped at most a
//! sixteenth of `queue.age_max` late. One that expires behind many that do not is found among the
//! first thousand.

use std::time::Duration;

use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;
use verge_model::{Millis, Now, UnixMillis};
use verge_mqtt_proto::session::{OrderKey, Outbound};

use crate::shard::turn::deadline::Due;
use crate::shard::turn::timers::{Timer, Timers};

/// The shortest wait for a check. A session that lost its connection is still in memory then.
const CHECK_SOON: Duration = Duration::from_secs(1);

/// A session is checked at most this many times per `queue.age_max`.
const CHECKS_PER_AGE: u32 = 16;

/// Most sessions checked in one turn: each may have to be loaded.
const AT_ONCE: usize = 64;

/// The pause before the next as many are checked.
const NEXT: Duration = Duration::from_millis(10);

/// The shortest time between two deep searches of one queue.
const DEEP_AGAIN: Duration = Duration::from_secs(60);

/// Offline sessions whose messages may expire.
#[derive(Debug)]
pub(in crate::shard) struct Expiry {
    /// `queue.age_max`.
    age_max: Option<Duration>,
    /// When each is checked. At most one entry per session.
    watched: FxHashMap<SessionNo, Due>,
    /// The time of the latest check, and how many were due at that time.
    turn: (Millis, usize),
}

impl Expiry {
    pub(in crate::shard) fn new(age_max: Option<Duration>) -> Self {
        Self { age_max, watched: FxHashMap::default(), turn: Default::default() }
    }

    /// Follows a reload. Returns whether messages may be too old sooner.
    pub(in crate::shard) fn set_age_max(&mut self, age_max: Option<Duration>) -> bool {
        let before = std::mem::replace(&mut self.age_max, age_max);
        age_max.is_some_and(|age| before.is_none_or(|it| age < it))
    }

    /// Watches a session with a message that was queued at `since`, and one that `expires`.
    pub(in crate::shard) fn watch(
        &mut self,
        no: SessionNo,
        since: UnixMillis,
        expires: Option<UnixMillis>,
        now: Now,
        timers: &mut Timers,
    ) {
        if let Some(due) = self.age_max.map(|age| since + age).into_iter().chain(expires).min() {
            self.check_by(no, now.mono + due.since(now.wall).max(CHECK_SOON), timers);
        }
    }

    /// Watches a session that went offline or was found in the store; `queue` if it is in memory.
    pub(super) fn watch_queue(
        &mut self,
        no: SessionNo,
        queue: Option<&Outbound>,
        now: Now,
        timers: &mut Timers,
    ) {
        match self.age_max {
            Some(_) => self.check_by(no, now.mono + CHECK_SOON, timers),
            None => self.watch(no, now.wall, queue.and_then(first_to_expire), now, timers),
        }
    }

    /// A session's timer fired. False if the check is postponed because too many are due together.
    pub(super) fn begin_check(&mut self, no: SessionNo, now: Millis, timers: &mut Timers) -> bool {
        self.watched.remove(&no);
        let before = if self.turn.0 == now { self.turn.1 } else { 0 };
        self.turn = (now, before + 1);
        // Each of a million that are due together is postponed once, not a thousand times.
        let turns_before = before / AT_ONCE;
        if turns_before > 0 {
            self.check_by(no, now + NEXT * turns_before as u32, timers);
        }
        turns_before == 0
    }

    pub(super) fn check_soon(&mut self, no: SessionNo, now: Millis, timers: &mut Timers) {
        self.check_by(no, now + CHECK_SOON, timers);
    }

    /// The session could not be loaded: it is checked again later.
    pub(super) fn retry(&mut self, no: SessionNo, now: Millis, timers: &mut Timers) {
        self.check_by(no, now + self.age_max.unwrap_or(DEEP_AGAIN), timers);
    }

    /// Whether messages expire only by their own intervals, and so in any order.
    pub(super) fn is_unordered(&self) -> bool {
        self.age_max.is_none()
    }

    /// Whether this check may search deep in its queue. Only the first of a turn may; the others
    /// are postponed.
    pub(super) fn begin_deep_search(
        &mut self,
        no: SessionNo,
        now: Millis,
        timers: &mut Timers,
    ) -> bool {
        let (_, count) = self.turn;
        if count > 1 {
            self.check_by(no, now + NEXT * count as u32, timers);
        }
        count <= 1
    }

    /// Schedules the next check of a queue from which `dropped` messages were just removed.
    pub(super) fn end_check(
        &mut self,
        no: SessionNo,
        queue: &Outbound,
        dropped: usize,
        now: Now,
        timers: &mut Timers,
    ) {
        let firsts = queue.firsts().filter(|entry| !entry.retain);
        let first = firsts.map(|entry| entry.message.stamp.wall()).min();
        let expires = first_to_expire(queue).map(|at| at.since(now.wall).max(CHECK_SOON));
        let too_old = self.age_max.map(|age| {
            let left = first.map_or(age, |first| (first + age).since(now.wall));
            left.clamp((age / CHECKS_PER_AGE).max(CHECK_SOON), age.max(CHECK_SOON))
        });
        // Messages that are only in the store may expire too, if those in memory do.
        let is_more = !queue.is_recalled() && (dropped > 0 || expires.is_some());
        let waits = too_old.into_iter().chain(expires).chain(is_more.then_some(DEEP_AGAIN));
        if let Some(wait) = waits.min() {
            self.check_by(no, now.mono + wait, timers);
        }
    }

    fn check_by(&mut self, no: SessionNo, due: Millis, timers: &mut Timers) {
        timers.rearm(self.watched.entry(no).or_default(), due, Timer::Aged(no));
    }
}

/// When the first of a queue's messages in memory expires.
fn first_to_expire(queue: &Outbound) -> Option<UnixMillis> {
    queue.after(OrderKey::default()).filter_map(|(entry, _)| entry.message.expires_at).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Now = Now { mono: Millis(0), wall: UnixMillis(100_000) };

    #[test]
    fn a_session_is_checked_at_the_earlier_of_age_and_expiry() {
        let (mut expiry, mut timers) =
            (Expiry::new(Some(Duration::from_secs(60))), Timers::default());
        expiry.watch(SessionNo(1), UnixMillis(70_000), None, NOW, &mut timers);
        assert_eq!(timers.next_due(), Some(Millis(30_000)));
        expiry.watch(SessionNo(1), NOW.wall, Some(UnixMillis(105_000)), NOW, &mut timers);
        assert_eq!(
            timers.iter().collect::<Vec<_>>(),
            [&(Millis(5_000), Timer::Aged(SessionNo(1)))]
        );
    }

    #[test]
    fn checks_beyond_a_turns_share_are_postponed() {
        let (mut expiry, mut timers) = (Expiry::new(None), Timers::default());
        let due = (0..2 * AT_ONCE as u64).map(SessionNo);
        assert_eq!(
            due.filter(|no| expiry.begin_check(*no, NOW.mono, &mut timers)).count(),
            AT_ONCE
        );
        assert_eq!(timers.next_due(), Some(NOW.mono + NEXT));
    }
}
