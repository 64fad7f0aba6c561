//! The rate of one entry of `[[radios.send]]`, which its publishers share.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use verge_broker_core::meter::Bucket;
use verge_model::Millis;

const WINDOW: Duration = Duration::from_secs(1);

/// Publishers that are counted in a window. Further ones have no share.
const PUBLISHERS_MAX: usize = 4_096;

/// A publisher that exceeds an equal share gets only what the others leave.
pub(super) struct SharedRate {
    per_sec: u64,
    /// Beyond a second's messages, it holds a reserve for those within their share.
    bucket: Bucket,
    reserve: u64,
    hasher: RandomState,
    window_began: Millis,
    attempts: HashMap<u64, Attempts>,
}

#[derive(Default)]
struct Attempts {
    current: u64,
    previous: u64,
}

impl SharedRate {
    pub(super) fn new(per_sec: u64) -> Self {
        let reserve = per_sec.div_ceil(4);
        Self {
            per_sec,
            bucket: Bucket::new(per_sec, per_sec + reserve, Millis(0)),
            reserve,
            hasher: RandomState::new(),
            window_began: Millis(0),
            attempts: HashMap::new(),
        }
    }

    pub(super) fn take(&mut self, publisher: &str, now: Millis) -> bool {
        let age = now.since(self.window_began);
        if age >= WINDOW {
            self.window_began = now;
            self.attempts.retain(|_, it| {
                it.previous = std::mem::take(&mut it.current);
                it.previous > 0 && age < 2 * WINDOW
            });
        }
        let key = self.hasher.hash_one(publisher);
        let mut attempts = u64::MAX;
        if self.attempts.len() < PUBLISHERS_MAX || self.attempts.contains_key(&key) {
            let own = self.attempts.entry(key).or_default();
            own.current += 1;
            attempts = own.current.max(own.previous);
        }
        let has_share = attempts <= self.per_sec.div_ceil(self.attempts.len() as u64);
        self.bucket.take_leaving(1, if has_share { 0 } else { self.reserve }, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_a_flood_gets_what_others_leave_and_the_rate_holds() {
        let (mut rate, mut flood, mut other) = (SharedRate::new(100), 0, 0);
        for now in (0..10_000).map(Millis) {
            flood += u32::from(rate.take("flood", now));
            other += u32::from(now.0 % 50 == 49 && rate.take("other", now));
        }
        assert_eq!(other, 200);
        assert!((880..=925).contains(&flood), "{flood}");
    }

    #[test]
    fn one_publisher_has_a_burst_of_one_second() {
        let mut rate = SharedRate::new(100);
        assert_eq!((0..200).filter(|_| rate.take("one", Millis(5_000))).count(), 100);
    }
}
