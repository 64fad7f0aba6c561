//! Suspends a function for the senders whose calls keep trapping, so that they cost the others no time.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};

use crate::function::{Call, Trigger};
use crate::sender::Sender;

/// So many traps in a row suspend a sender, for this long.
pub(crate) const TRAPS_MAX: u32 = 10;
pub(crate) const SUSPENSION_MS: u64 = 60_000;

/// Most senders whose traps are counted.
const SENDERS_MAX: usize = 1_024;

/// The timer, or a principal's client on one topic. The topic tells the clients behind a bridge apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Suspect(u64);

#[derive(Default)]
pub(crate) struct Suspensions {
    hasher: RandomState,
    /// Each sender's traps in a row, and the time of the last.
    traps: BTreeMap<Suspect, (u32, u64)>,
    /// When the last suspension began, unless a call has succeeded since.
    latest: Option<u64>,
}

impl Suspensions {
    /// `None` for a rule, whose rows can be anybody's.
    pub(crate) fn suspect(&self, sender: &Sender, call: &Call) -> Option<Suspect> {
        (call.trigger != Trigger::Rule).then(|| {
            Suspect(self.hasher.hash_one((sender.levels().principal, &call.client_id, &call.topic)))
        })
    }

    pub(crate) fn drops(&self, sender: &Sender, call: &Call, now: u64) -> bool {
        let found = || self.traps.get(&self.suspect(sender, call)?);
        !self.traps.is_empty()
            && found().is_some_and(|(count, at)| *count >= TRAPS_MAX && lasts(*at, now))
    }

    /// Returns whether the sender is suspended now. After a suspension, one trap begins the next.
    pub(crate) fn note_trap(&mut self, sender: Option<Suspect>, now: u64) -> bool {
        let Some(sender) = sender else { return false };
        if self.traps.len() == SENDERS_MAX && !self.traps.contains_key(&sender) {
            let oldest = self.traps.iter().min_by_key(|(_, (_, at))| *at).map(|(it, _)| *it);
            oldest.and_then(|it| self.traps.remove(&it));
        }
        let (count, at) = self.traps.entry(sender).or_default();
        (*count, *at) = (count.saturating_add(1), now);
        if *count >= TRAPS_MAX {
            self.latest = Some(now);
        }
        *count >= TRAPS_MAX
    }

    /// A call has returned, with any value.
    pub(crate) fn note_return(&mut self, sender: Option<Suspect>) {
        sender.and_then(|it| self.traps.remove(&it));
        self.latest = None;
    }

    /// The end of the last suspension, while the function has served nobody since its start.
    pub(crate) fn shown_until(&self) -> Option<u64> {
        self.latest.map(|since| since + SUSPENSION_MS)
    }

    /// Returns whether [`Self::shown_until`] has changed.
    pub(crate) fn handle_timeout(&mut self, now: u64) -> bool {
        self.latest.take_if(|since| !lasts(*since, now)).is_some()
    }
}

/// A clock that was set back ends a suspension.
fn lasts(since: u64, now: u64) -> bool {
    (since..since + SUSPENSION_MS).contains(&now)
}
