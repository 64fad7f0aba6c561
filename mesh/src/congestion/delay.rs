//! What a link knows of its path's round trip: how short it can be, and how much it varies by itself.

use std::time::{Duration, Instant};

/// Packets may wait for so long on the path: a tenth of what a warning may take.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(12);

/// A queue that others hold counts as part of the path up to this length. Beyond it a link competes.
const FOREIGN_MAX: Duration = Duration::from_millis(40);

/// A queue stands if no packet has passed without it for three round trips, within these bounds.
const STANDING_MIN: Duration = Duration::from_millis(500);
const STANDING_MAX: Duration = Duration::from_secs(2);

/// The shortest round trip is that of the last one to two of these: routes change.
const BASE_PERIOD: Duration = Duration::from_secs(60);

/// How long a path is known to be narrow. Then its link tries a larger window again.
const NARROW_FOR: Duration = Duration::from_secs(120);

/// Acknowledgements over which short pauses are averaged, and the longest pause that counts among them.
const PAUSES_OVER: f64 = 256.0;
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The queue that bridges short pauses is so many times their mean, less what every path has.
const PAUSES_BRIDGED: f64 = 5.0;
const PAUSES_USUAL: Duration = Duration::from_millis(5);

/// The time over which stalls are averaged, and the longest that counts.
const STALLS_OVER: Duration = Duration::from_secs(8);
const STALL_MAX: Duration = Duration::from_secs(1);

/// Stalls count by as much as their mean length exceeds this.
const STALLS_USUAL: Duration = Duration::from_millis(25);

/// The most that is queued for both.
const JITTER_MAX: Duration = Duration::from_millis(100);

/// The parts of a path's round trip.
#[derive(Debug, Clone, Copy)]
pub(super) struct Delay {
    base: Shortest,
    /// How much of it beyond the shortest is spent behind the packets of others.
    foreign: Duration,
    /// When a packet last found no queue.
    short_at: Instant,
    last: Duration,
    narrow: Option<Narrow>,
    pub(super) jitter: Jitter,
}

/// A path on which the smallest window has this floor by itself, because each packet takes long to send.
#[derive(Debug, Clone, Copy)]
struct Narrow {
    floor: Duration,
    until: Instant,
}

impl Delay {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            base: Shortest::new(Duration::MAX, now),
            foreign: Duration::ZERO,
            short_at: now,
            last: Duration::MAX,
            narrow: None,
            jitter: Jitter::default(),
        }
    }

    pub(super) fn note(&mut self, took: Duration, now: Instant) {
        let floor = self.floor().min(took);
        self.base.note(took, now);
        self.set_floor(floor);
        self.last = took;
        if took <= self.base() + WAIT_MAX + self.jitter.queue() {
            self.short_at = now;
        }
    }

    /// The last round trip.
    pub(super) fn last(&self) -> Duration {
        self.last
    }

    /// The round trip without any queue.
    pub(super) fn base(&self) -> Duration {
        self.base.get()
    }

    /// The round trip without this link's own queue.
    pub(super) fn floor(&self) -> Duration {
        self.base() + self.foreign
    }

    pub(super) fn set_floor(&mut self, floor: Duration) {
        self.foreign = floor.saturating_sub(self.base());
    }

    /// The route has become longer.
    pub(super) fn set_base(&mut self, base: Duration, now: Instant) {
        (self.base, self.foreign) = (Shortest::new(base, now), Duration::ZERO);
    }

    /// This floor was the link's own work.
    pub(super) fn note_narrow(&mut self, floor: Duration, now: Instant) {
        self.narrow = Some(Narrow { floor, until: now + NARROW_FOR });
    }

    /// Whether the link's own packets are known to explain a floor.
    pub(super) fn is_narrow(&self, floor: Duration, now: Instant) -> bool {
        self.narrow.is_some_and(|it| now < it.until && floor <= it.floor * 3 / 2)
    }

    /// The highest floor that is no reason to compete, on a path with this base.
    pub(super) fn floor_max(&self, base: Duration) -> Duration {
        base + FOREIGN_MAX + self.jitter.queue()
    }

    pub(super) fn has_standing_queue(&self, now: Instant) -> bool {
        now > self.short_at + (self.base() * 3).clamp(STANDING_MIN, STANDING_MAX)
    }
}

/// The shortest round trip of this period and the one before.
#[derive(Debug, Clone, Copy)]
struct Shortest {
    began: Instant,
    now: Duration,
    before: Duration,
}

impl Shortest {
    fn new(took: Duration, now: Instant) -> Self {
        Self { began: now, now: took, before: Duration::MAX }
    }

    fn note(&mut self, took: Duration, now: Instant) {
        if now.saturating_duration_since(self.began) > BASE_PERIOD {
            (self.began, self.before, self.now) = (now, self.now, took);
        }
        self.now = self.now.min(took);
    }

    fn get(&self) -> Duration {
        self.now.min(self.before)
    }
}

/// How long a path stands still although packets wait. A radio link does that between its grants, and then takes
/// a burst: without a queue to take it from, that room is lost.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Jitter {
    /// The mean pause before an acknowledgement, in seconds.
    pause: f64,
    /// The mean length of the pause in which a random moment lies.
    stall: f64,
    /// What the last acknowledgement showed. It counts once no loss explains it.
    last: Option<Wait>,
}

#[derive(Debug, Clone, Copy)]
struct Wait {
    pause: Duration,
    gap: Duration,
}

impl Jitter {
    /// An acknowledgement came `gap` after the last one, of which the path stood still for `pause`.
    pub(super) fn note(&mut self, pause: Duration, gap: Duration) {
        let Some(Wait { pause, gap }) = self.last.replace(Wait { pause, gap }) else { return };
        self.pause += (pause.min(PAUSE_MAX).as_secs_f64() - self.pause) / PAUSES_OVER;
        let kept = 1.0 - gap.min(STALL_MAX).div_duration_f64(STALLS_OVER);
        let stall = pause.min(STALL_MAX);
        self.stall = self.stall * kept + stall.as_secs_f64() * stall.div_duration_f64(STALLS_OVER);
    }

    /// A packet was lost: a path that drops them is not helped by a queue.
    pub(super) fn forget_last(&mut self) {
        self.last = None;
    }

    /// The queue that keeps such a path busy.
    pub(super) fn queue(&self) -> Duration {
        let pauses = Duration::from_secs_f64(self.pause * PAUSES_BRIDGED);
        let stalls = Duration::from_secs_f64(self.stall).saturating_sub(STALLS_USUAL) * 2;
        pauses.saturating_sub(PAUSES_USUAL).max(stalls).min(JITTER_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::super::path::{ms, now};
    use super::*;

    #[test]
    fn a_round_trip_is_the_shortest_for_one_to_two_periods() {
        let (start, mut shortest) = (now(), Shortest::new(ms(20), now()));
        shortest.note(ms(50), start + ms(61_000));
        assert_eq!(shortest.get(), ms(20));
        shortest.note(ms(60), start + ms(122_000));
        assert_eq!(shortest.get(), ms(50));
    }

    #[test]
    fn a_path_that_stalls_gets_a_bounded_queue_until_it_is_steady_again() {
        let mut jitter = Jitter::default();
        (0..1_000).for_each(|_| jitter.note(Duration::from_micros(500), ms(10)));
        assert_eq!(jitter.queue(), Duration::ZERO);
        jitter.note(ms(60_000), ms(60_000));
        jitter.forget_last();
        jitter.note(ms(60_000), ms(60_000));
        assert_eq!(jitter.queue(), Duration::ZERO);
        jitter.note(Duration::ZERO, ms(10));
        assert_eq!(jitter.queue(), JITTER_MAX);
        (0..2_000).for_each(|_| jitter.note(Duration::ZERO, ms(10)));
        assert_eq!(jitter.queue(), Duration::ZERO);
    }
}
