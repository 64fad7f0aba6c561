//! Pauses between chunks of long work while other clients have live traffic.
//!
//! Sending a backlog also occupies the store's threads, and the client's if it is on the same host.
//! When cores are scarce, live messages wait milliseconds for a free one, so the shard pauses after
//! each chunk. How late the thread wakes from a pause shows the delay that a live message would
//! see: pauses get longer if it wakes late, and shorter otherwise.

use std::time::{Duration, Instant};

/// A rest is at most so many times as long as the piece before it.
const TIMES_MAX: f32 = 6.0;

/// And at least so many: without rests nothing would tell that they are needed again.
const TIMES_MIN: f32 = 0.25;

/// The longest rest, after a piece in which the thread waited for the disk, say.
const REST_MAX: Duration = Duration::from_millis(2);

/// The shortest: about what it takes to set a timer.
const REST_MIN: Duration = Duration::from_micros(5);

/// Who comes so long after the end of a rest is late: a message through an idle node takes as long.
const LATE: Duration = Duration::from_micros(50);

/// What rests are multiplied by when the thread was late.
const LONGER: f32 = 2.0;

/// And when it was not: they stay as they are if it is late once in 1,400 times.
const SHORTER: f32 = 0.9995;

/// The rests of one shard.
#[derive(Debug)]
pub(super) struct Rests {
    /// How many times as long as its piece a rest is now.
    times: f32,
    until: Option<Instant>,
}

impl Default for Rests {
    fn default() -> Self {
        Self { times: TIMES_MAX, until: None }
    }
}

impl Rests {
    /// Whether there is one.
    pub(super) fn is_resting(&self) -> bool {
        self.until.is_some()
    }

    /// A piece was done from `began` to `now`; how long the rest is that begins.
    pub(super) fn begin(&mut self, began: Instant, now: Instant) -> Duration {
        let length = (now - began).mul_f32(self.times).clamp(REST_MIN, REST_MAX);
        self.until = Some(now + length);
        length
    }

    /// Ends the rest if it is over.
    pub(super) fn end_by(&mut self, now: Instant) {
        if let Some(until) = self.until.take_if(|until| *until <= now) {
            let change = if now - until > LATE { LONGER } else { SHORTER };
            self.times = (self.times * change).clamp(TIMES_MIN, TIMES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use verge_runtime::clock::instant;

    const PIECE: Duration = Duration::from_micros(100);

    /// The last rest of many, in pieces, where the thread is late once in so many times.
    fn settled(rests: &mut Rests, late_every: u32) -> f32 {
        let (mut now, mut length) = (instant(), Duration::ZERO);
        for number in 1..=12_000 {
            length = rests.begin(now, now + PIECE);
            now += PIECE + length + if number % late_every == 0 { LATE * 2 } else { LATE / 2 };
            rests.end_by(now);
        }
        length.div_duration_f32(PIECE)
    }

    #[test]
    fn rests_are_short_where_processors_are_free_and_long_where_they_are_not() {
        let mut rests = Rests::default();
        assert!(settled(&mut rests, u32::MAX) < 0.3);
        assert!(settled(&mut rests, 100) > 4.0);
        assert!(settled(&mut rests, 8_000) < 0.3);
    }

    #[test]
    fn a_rest_lasts_until_its_end_and_is_bounded() {
        let (mut rests, began) = (Rests::default(), instant());
        let now = began + Duration::from_secs(1);
        assert_eq!(rests.begin(began, now), REST_MAX);
        rests.end_by(now + REST_MAX / 2);
        assert!(rests.is_resting());
        rests.end_by(now + REST_MAX);
        assert!(!rests.is_resting());
    }
}
