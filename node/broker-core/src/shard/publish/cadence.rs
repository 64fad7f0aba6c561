//! Tells a publisher that waits for each acknowledgement from one that sends by its own clock.
//!
//! Delaying the first kind would limit it to a window per `storage.gather`. A *round* lasts from the
//! first PUBLISH after an acknowledgement to the next such PUBLISH: a *wait*, then a *gap*. A
//! publisher with short gaps is taken to wait, unless it shows a clock: it publishes during the wait,
//! or its rounds keep their length when the wait changes.

use rustc_hash::{FxHashMap, FxHashSet};
use verge_model::Millis;

use crate::shard::api::ConnId;

/// Beyond this gap, in milliseconds, the default wait costs at most an eighth of the rate.
const GAP_MAX: u8 = 80;

/// A gap of a client nearby, given that the clock counts whole milliseconds.
const GAP_NONE: u8 = 1;

/// The least difference of times that is not noise.
const CLEAR: u8 = 3;

/// From this score on, a publisher never waits.
const EAGER: u8 = 3;
const SCORE_MAX: u8 = 8;

/// How connections publish. One that does not takes no memory here.
#[derive(Debug, Default)]
pub(in crate::shard) struct Publishers {
    cadences: FxHashMap<ConnId, Cadence>,
    /// Those that have published a `safety` message.
    pub(in crate::shard) warners: FxHashSet<ConnId>,
}

impl Publishers {
    pub(super) fn may_wait(&mut self, id: ConnId, now: Millis) -> bool {
        self.cadences.entry(id).or_default().may_wait(now)
    }

    pub(in crate::shard) fn acknowledged(&mut self, id: ConnId, now: Millis) {
        self.cadences.get_mut(&id).into_iter().for_each(|it| it.acknowledged(now));
    }

    pub(in crate::shard) fn ended(&mut self, id: ConnId) {
        if !self.cadences.is_empty() {
            self.cadences.remove(&id);
        }
        if !self.warners.is_empty() {
            self.warners.remove(&id);
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    New,
    Hurried,
    Waiting,
    /// It has published again while it waited.
    Streaming,
}

/// The timing of one connection's stored QoS 1 publications.
#[derive(Debug, Default)]
struct Cadence {
    /// When this round began, modulo 65 s.
    began: u16,
    /// Its wait, if it is acknowledged.
    wait: Option<u8>,
    /// The wait and the length of the round before.
    last: (u8, u8),
    score: u8,
    has_period: bool,
    phase: Phase,
}

impl Cadence {
    fn acknowledged(&mut self, now: Millis) {
        self.wait = Some(self.age(now));
    }

    /// Notes a PUBLISH, and returns whether its acknowledgement may wait.
    fn may_wait(&mut self, now: Millis) -> bool {
        match (self.phase, self.wait.take()) {
            (Phase::New, _) => {
                (self.began, self.phase) = (now.0 as u16, Phase::Hurried);
                (self.score, self.last) = (1, (0, u8::MAX));
            }
            (_, Some(wait)) => self.begin_round(wait, now),
            (_, None) if self.age(now) >= CLEAR => {
                self.score = self.score.saturating_sub(2);
                self.phase = if self.score < EAGER { Phase::Streaming } else { Phase::Hurried };
            }
            (_, None) => {}
        }
        self.phase != Phase::Hurried
    }

    fn begin_round(&mut self, wait: u8, now: Millis) {
        let length = self.age(now);
        let gap = if length == u8::MAX { length } else { length.saturating_sub(wait) };
        let (last_wait, last_length) = std::mem::replace(&mut self.last, (wait, length));
        self.has_period = gap > GAP_NONE
            && length.abs_diff(last_length) < CLEAR
            && (self.has_period || wait.abs_diff(last_wait) >= 2 * CLEAR);
        self.score = if gap > GAP_MAX || self.has_period || self.phase == Phase::Streaming {
            self.score / 2
        } else if gap <= GAP_NONE && (wait >= CLEAR || self.score >= EAGER) {
            // This outlasts the pause between two bursts.
            SCORE_MAX
        } else {
            SCORE_MAX.min(self.score + 1)
        };
        self.phase = if self.score >= EAGER { Phase::Hurried } else { Phase::Waiting };
        self.began = now.0 as u16;
    }

    fn age(&self, now: Millis) -> u8 {
        u8::try_from((now.0 as u16).wrapping_sub(self.began)).unwrap_or(u8::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 200 messages wait 10 ms, if `next` gives the time of each from the PUBLISH and the
    /// PUBACK before it.
    fn waiting(cadence: &mut Cadence, mut next: impl FnMut(u64, u64) -> u64) -> usize {
        let (mut now, mut commit) = (65_000, None);
        let waits = |_: &u32| {
            if let Some(at) = commit.take_if(|at| *at <= now) {
                cadence.acknowledged(Millis(at));
            }
            let waits = cadence.may_wait(Millis(now));
            let at = if waits { commit.unwrap_or(now + 10) } else { now };
            (now, commit) = (next(now, at), Some(at));
            waits
        };
        (0..200).filter(waits).count()
    }

    #[test]
    fn a_publisher_that_awaits_each_acknowledgement_waits_once() {
        for round_trip in [0, 1, 2, 5, 30, 80] {
            assert_eq!(
                waiting(&mut <_>::default(), |_, acked| acked + round_trip),
                1,
                "{round_trip}"
            );
        }
    }

    #[test]
    fn a_publisher_with_its_own_clock_is_grouped() {
        for period in [1, 2, 5, 20, 50, 100, 1_000] {
            let count = waiting(&mut <_>::default(), |sent, _| sent + period);
            assert!(count >= 190, "{period}: {count}");
        }
    }

    #[test]
    fn jitter_and_pauses_do_not_hide_a_publisher_that_awaits_acknowledgements() {
        for gaps in [&[2, 8, 3, 7, 5][..], &[25, 15, 30, 10, 12], &[0, 120], &[120, 0, 0]] {
            let mut next = gaps.iter().cycle();
            let count = waiting(&mut <_>::default(), |_, acked| acked + next.next().unwrap());
            assert!(count <= 3, "{gaps:?}: {count}");
        }
    }

    #[test]
    fn a_change_of_habit_is_noticed() {
        for (round_trip, most) in [(0, 4), (30, 4)] {
            let mut cadence = Cadence::default();
            waiting(&mut cadence, |sent, _| sent + 100);
            assert!(waiting(&mut cadence, |_, acked| acked + round_trip) <= most, "{round_trip}");
            assert!(waiting(&mut cadence, |sent, _| sent + 100) >= 195, "{round_trip}");
        }
    }
}
