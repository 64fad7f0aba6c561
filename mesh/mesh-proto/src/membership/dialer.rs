//! Schedules redial attempts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt, SeedableRng};
use verge_model::{Millis, NodeKey};

use crate::limits::{DIAL_BACKOFF_MAX, DIAL_BACKOFF_MIN};
use crate::output::LinkKind;

/// What is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// Whoever answers at an address the operator gave.
    Join(SocketAddr),
    /// A link to a member.
    Member(NodeKey, LinkKind),
}

/// The bounds of the waits between attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Waits {
    pub(crate) min: Duration,
    pub(crate) max: Duration,
}

impl Waits {
    /// Unless there are many who dial.
    pub(crate) const USUAL: Self = Self { min: DIAL_BACKOFF_MIN, max: DIAL_BACKOFF_MAX };
}

/// Targets, each with its next attempt. The waits double within their bounds, and each is shortened by up to half
/// at random, so that a mesh that lost a node does not meet it again all at once.
#[derive(Debug)]
pub(crate) struct Dialer {
    targets: BTreeMap<Target, Attempt>,
    /// No target is due before.
    next: Option<Millis>,
    rng: StdRng,
}

#[derive(Debug)]
struct Attempt {
    due: Millis,
    backoff_millis: u64,
    attempts: u32,
}

impl Dialer {
    pub(crate) fn new(seed: u64) -> Self {
        Self { targets: BTreeMap::new(), next: None, rng: StdRng::seed_from_u64(seed) }
    }

    /// Wants a target from `due` on, unless it is wanted already.
    pub(crate) fn want(&mut self, target: Target, due: Millis) {
        self.targets.entry(target).or_insert(Attempt { due, backoff_millis: 0, attempts: 0 });
        self.next = Some(self.next.map_or(due, |next| next.min(due)));
    }

    /// Any time up to so long.
    pub(crate) fn some_time(&mut self, within: Duration) -> Duration {
        match millis(within) {
            0 => Duration::ZERO,
            within => Duration::from_millis(self.rng.random_range(0..within)),
        }
    }

    pub(crate) fn drop_target(&mut self, target: Target) {
        self.targets.remove(&target);
    }

    /// These targets are due, and waited for as if they were new.
    pub(crate) fn hurry(&mut self, now: Millis, applies: impl Fn(Target) -> bool) {
        for (_, attempt) in self.targets.iter_mut().filter(|(target, _)| applies(**target)) {
            (attempt.due, attempt.backoff_millis) = (now, 0);
            self.next = Some(now);
        }
    }

    /// The targets whose time has come, and how often each was tried before; their next times are set.
    pub(crate) fn take_due(
        &mut self,
        now: Millis,
        mut waits: impl FnMut(Target, u32) -> Waits,
    ) -> Vec<(Target, u32)> {
        if self.next.is_none_or(|next| next > now) {
            return Vec::new();
        }
        let mut due = Vec::new();
        for (target, attempt) in self.targets.iter_mut().filter(|(_, attempt)| attempt.due <= now) {
            let Waits { min, max } = waits(*target, attempt.attempts);
            attempt.backoff_millis = (attempt.backoff_millis * 2).min(millis(max)).max(millis(min));
            let wait = self.rng.random_range(attempt.backoff_millis / 2..=attempt.backoff_millis);
            attempt.due = Millis(now.0 + wait);
            due.push((*target, attempt.attempts));
            attempt.attempts = attempt.attempts.saturating_add(1);
        }
        self.next = self.targets.values().map(|attempt| attempt.due).min();
        // Else all would begin with the same.
        due.shuffle(&mut self.rng);
        due
    }

    /// The target needs nothing for now: look again in a while, with patience renewed.
    pub(crate) fn rest(&mut self, target: Target, now: Millis) {
        if let Some(attempt) = self.targets.get_mut(&target) {
            *attempt = Attempt { due: now + DIAL_BACKOFF_MAX, backoff_millis: 0, attempts: 0 };
        }
    }

    /// When [`take_due`](Self::take_due) may have something: a mesh of hundreds asks after each packet.
    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.next
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("the constants are seconds")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_to_half_a_minute_and_differ_by_chance() {
        let target = Target::Join("127.0.0.1:1".parse().unwrap());
        let mut dialer = Dialer::new(1);
        dialer.want(target, Millis(0));
        let (mut now, mut waits) = (Millis(0), Vec::new());
        for attempt in 0..14 {
            assert_eq!(dialer.take_due(now, |_, _| Waits::USUAL), [(target, attempt)]);
            assert_eq!(dialer.take_due(now, |_, _| Waits::USUAL), []);
            let due = dialer.poll_timeout().unwrap();
            waits.push(due.0 - now.0);
            now = due;
        }
        for (at, wait) in waits.iter().enumerate() {
            let full = (200_u64 << at).min(30_000);
            assert!((full / 2..=full).contains(wait), "attempt {at} waits {wait}");
        }
    }
}
