//! Detects dead links at a cost that does not grow with the mesh.
//!
//! QUIC's keep-alive and idle timeout are fixed when a connection is made. In a mesh of 200 nodes,
//! values that suit three nodes cost each node ten times as much as membership does. So the node
//! checks its links itself. A *probe* is an empty datagram, which the peer's QUIC acknowledges. By
//! default a node with many links probes about ten a second, and each within about
//! [`Timing::keep_alive_max`].
//!
//! | link | action |
//! |---|---|
//! | silent for its period, which grows with the number of links | probe |
//! | silent for [`Timing::keep_alive`], the pair's other link missing or unresponsive | probe |
//! | silent for as long, and all other links are silent too | probe |
//! | sent data unanswered for as long | probe again |
//! | silent for [`Timing::idle`], with most of that time to answer | declare lost |
//!
//! A *quiet* link, that of a leaf, has a fixed period, and the silence of other links says nothing about it.
//! While all links are quiet and no packet passes, nothing is checked until a probe is due.
//!
//! The loss of a link in use is therefore detected as quickly in a large mesh as in a small one.
//! Time is counted in checks, so a pause of this process does not count as waiting for an answer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use verge_mesh_proto::LinkKind;

use super::Shared;
use super::link::Link;
use crate::close::{CloseCode, NO_ANSWER};
use crate::config::Timing;

/// Looks within [`Timing::keep_alive`].
const LOOKS: u32 = 3;

/// Links that came up together are due together, and are asked within this part of their period.
const SPREAD: u32 = 4;

/// How far a connection has counted frames.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Frames {
    /// Those that came.
    pub(super) heard: u64,
    /// Those that were sent, and are to be acknowledged.
    pub(super) sent: u64,
}

/// What is known of the other end of a link.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Silence {
    frames: Frames,
    /// Since anything came.
    lasts: Duration,
    /// Since the first thing was sent that nothing came after; zero if there is none.
    unanswered: Duration,
    /// The period of a quiet link.
    pub(super) quiet: Option<Duration>,
}

/// What becomes of a link after a look.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Wait,
    Ask,
    Lost,
}

/// One look at all links.
struct Look {
    timing: Timing,
    /// How long a link may be silent that nothing speaks against.
    period: Duration,
    /// How many of those may still be asked.
    asks_left: u128,
}

/// Looks after a node's links until it stops.
pub(super) async fn watch(shared: Weak<Shared>, timing: Timing) {
    let step = timing.keep_alive / LOOKS;
    loop {
        sleep(step).await;
        let Some(shared) = shared.upgrade().filter(|shared| !*shared.stop.borrow()) else { return };
        let activity = Arc::clone(&shared.endpoint.socket().activity);
        let mut rest = if activity.take() { Duration::ZERO } else { timing.keep_alive_max };
        let links = shared.table.lock().live();
        drop(shared);
        let seen: Vec<(Arc<Link>, Silence)> =
            links.into_iter().map(|link| (Arc::clone(&link), link.silence_after(step))).collect();
        let is_alone = seen.iter().all(|(_, silence)| silence.lasts >= timing.keep_alive);
        let mut look = Look::at(seen.iter().filter(|(_, it)| it.quiet.is_none()).count(), timing);
        for pair in seen.chunk_by(|(one, _), (other, _)| one.key == other.key) {
            let is_in_doubt = is_alone && pair.iter().all(|(_, silence)| silence.quiet.is_none())
                || pair.len() < LinkKind::ALL.len()
                || pair.iter().any(|(_, silence)| silence.unanswered > step);
            for (link, silence) in pair {
                rest = rest.min(if is_in_doubt { Duration::ZERO } else { silence.rest(step) });
                match look.judge(*silence, is_in_doubt) {
                    Verdict::Wait => {}
                    Verdict::Ask => link.ask(),
                    Verdict::Lost => link.close(CloseCode::Silent, NO_ANSWER),
                }
            }
        }
        if !rest.is_zero() {
            // A link that ends meanwhile must free its connection.
            let links = Vec::from_iter(seen.into_iter().map(|(link, _)| Arc::downgrade(&link)));
            let since = Instant::now();
            let _ = timeout(rest, activity.wait()).await;
            let rested = since.elapsed().min(rest);
            links.iter().filter_map(Weak::upgrade).for_each(|link| link.note_rest(rested));
        }
    }
}

impl Silence {
    /// For how long at least data has been unanswered, if the connection has counted so far now.
    pub(super) fn unanswered(&self, timing: Timing, frames: Frames) -> Option<Duration> {
        // The data may have been sent just before the look that first counted it.
        self.unanswered
            .checked_sub(timing.keep_alive / LOOKS)
            .filter(|_| frames.heard == self.frames.heard)
    }

    /// For how long the link needs no look, unless a packet passes.
    fn rest(&self, step: Duration) -> Duration {
        let period = self.quiet.filter(|_| self.unanswered.is_zero());
        period.unwrap_or_default().saturating_sub(self.lasts + step)
    }

    /// No packet has passed for so long.
    pub(super) fn note_rest(&mut self, time: Duration) {
        self.lasts += time;
    }

    /// So much time has passed since the last look, and the connection has counted so far.
    pub(super) fn pass(&mut self, step: Duration, frames: Frames) {
        let before = std::mem::replace(&mut self.frames, frames);
        if frames.heard != before.heard {
            // What was sent after it is sent again, or probed for, if it has no answer.
            (self.lasts, self.unanswered) = (Duration::ZERO, Duration::ZERO);
            return;
        }
        self.lasts += step;
        if frames.sent != before.sent || !self.unanswered.is_zero() {
            self.unanswered += step;
        }
    }
}

impl Look {
    fn at(links: usize, timing: Timing) -> Self {
        let links = u32::try_from(links).unwrap_or(u32::MAX);
        let shared = timing.keep_alive_each.saturating_mul(links).min(timing.keep_alive_max);
        let period = shared.max(timing.keep_alive);
        let step = (timing.keep_alive / LOOKS).as_nanos().max(1);
        let looks = (period / SPREAD).as_nanos().div_ceil(step);
        Self { timing, period, asks_left: u128::from(links).div_ceil(looks.max(1)) }
    }

    fn judge(&mut self, silence: Silence, is_in_doubt: bool) -> Verdict {
        let Timing { idle, keep_alive, .. } = self.timing;
        let Silence { lasts, unanswered, .. } = silence;
        if lasts >= idle && unanswered >= idle.saturating_sub(keep_alive) {
            Verdict::Lost
        } else if unanswered >= keep_alive || (is_in_doubt && lasts >= keep_alive) {
            Verdict::Ask
        } else if let Some(period) = silence.quiet {
            if lasts >= period && unanswered.is_zero() { Verdict::Ask } else { Verdict::Wait }
        } else if lasts >= self.period && unanswered.is_zero() && self.asks_left > 0 {
            self.asks_left -= 1;
            Verdict::Ask
        } else {
            Verdict::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// When one of so many links, whose other end is gone, is first asked and when it is lost, in seconds. The
    /// node sends something on it in the second `used`.
    fn gone(links: usize, used: Option<u32>, is_in_doubt: bool) -> (u32, u32) {
        let (mut silence, mut frames, mut asked) = (Silence::default(), Frames::default(), None);
        for second in 1..1_000 {
            frames.sent += u64::from(used == Some(second));
            silence.pass(SECOND, frames);
            match Look::at(links, Timing::default()).judge(silence, is_in_doubt) {
                Verdict::Wait => {}
                Verdict::Ask => (frames.sent, asked) = (frames.sent + 1, asked.or(Some(second))),
                Verdict::Lost => return (asked.unwrap(), second),
            }
        }
        panic!("it is never lost");
    }

    #[test]
    fn a_link_that_is_used_or_in_doubt_is_lost_as_soon_among_many_as_among_few() {
        assert_eq!(gone(4, None, false), (3, 10));
        assert_eq!(gone(400, None, false), (40, 47));
        assert_eq!(gone(8_000, None, false), (90, 97));
        assert_eq!(gone(400, None, true), (3, 10));
        assert_eq!(gone(4, Some(1), false), (3, 10));
        assert_eq!(gone(400, Some(1), false), (3, 10));
        assert_eq!(gone(400, Some(30), false), (32, 36));
    }

    #[test]
    fn a_quiet_link_is_probed_after_its_period_or_soon_after_unanswered_data() {
        let first_probe = |used| {
            let mut silence = Silence { quiet: Some(20 * SECOND), ..Silence::default() };
            (1..100).find(|second| {
                silence.pass(SECOND, Frames { heard: 0, sent: u64::from(*second >= used) });
                Look::at(0, Timing::default()).judge(silence, false) == Verdict::Ask
            })
        };
        assert_eq!([first_probe(99), first_probe(5)], [Some(20), Some(7)]);
    }

    #[test]
    fn only_a_quiet_link_with_nothing_unanswered_rests_and_is_then_probed_in_time() {
        let mut quiet = Silence { quiet: Some(20 * SECOND), lasts: SECOND, ..Silence::default() };
        let others = [Silence { quiet: None, ..quiet }, Silence { unanswered: SECOND, ..quiet }];
        assert_eq!(others.map(|it| it.rest(SECOND)), [Duration::ZERO; 2]);
        quiet.note_rest(quiet.rest(SECOND));
        quiet.pass(SECOND, Frames::default());
        assert_eq!(quiet.lasts, 20 * SECOND);
        assert_eq!(Look::at(0, Timing::default()).judge(quiet, false), Verdict::Ask);
    }

    #[test]
    fn as_many_are_asked_in_a_second_whatever_their_number_and_never_all_at_once() {
        for count in [30, 400, 900] {
            let mut links = vec![(Silence::default(), Frames::default()); count];
            let asked: Vec<usize> = (0..3_600)
                .map(|_| {
                    let mut look = Look::at(count, Timing::default());
                    let asks = links.iter_mut().map(|(silence, frames)| {
                        silence.pass(SECOND, *frames);
                        let verdict = look.judge(*silence, false);
                        assert!(silence.lasts <= look.period + look.period / SPREAD);
                        frames.heard += u64::from(verdict == Verdict::Ask);
                        verdict
                    });
                    asks.filter(|verdict| *verdict == Verdict::Ask).count()
                })
                .collect();
            let each_second = asked.iter().sum::<usize>() / asked.len();
            assert!((7..=10).contains(&each_second), "{count}: {each_second}");
            assert!(asked.iter().all(|asked| *asked <= 40), "{count}");
        }
    }
}
