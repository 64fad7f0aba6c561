//! Token buckets for rate limits.

use std::time::Duration;

use verge_model::Millis;
use verge_mqtt_proto::PublishProperties;

/// A bucket that fills at a rate and holds what comes in a second.
#[derive(Debug, Clone)]
pub struct Bucket {
    per_sec: u64,
    /// Most that may be taken at once.
    size: u64,
    /// What is left, in thousandths.
    left: u64,
    at: Millis,
}

impl Bucket {
    /// A full bucket; what is taken at once may be as much as `at_once` even if that is more than
    /// comes in a second.
    #[must_use]
    pub fn new(per_sec: u64, at_once: u64, now: Millis) -> Self {
        let size = per_sec.max(at_once);
        Self { per_sec, size, left: size.saturating_mul(1_000), at: now }
    }

    /// Takes `count`, if there is as much.
    pub fn take(&mut self, count: u64, now: Millis) -> bool {
        self.take_leaving(count, 0, now)
    }

    /// Takes `count`, if `reserve` is left after that.
    #[inline]
    pub fn take_leaving(&mut self, count: u64, reserve: u64, now: Millis) -> bool {
        let elapsed = now.0.saturating_sub(self.at.0);
        self.at = self.at.max(now);
        let filled = self.left.saturating_add(elapsed.saturating_mul(self.per_sec));
        self.left = filled.min(self.size.saturating_mul(1_000));
        let left = self.left.checked_sub(count.saturating_mul(1_000));
        match left.filter(|it| *it >= reserve.saturating_mul(1_000)) {
            Some(left) => {
                self.left = left;
                true
            }
            None => false,
        }
    }
}

/// What a rate counts of a PUBLISH's properties: those whose length a publisher chooses.
pub(crate) fn property_bytes(properties: &PublishProperties<'_>) -> usize {
    let pairs = properties.user_properties.iter().map(|(name, value)| 5 + name.len() + value.len());
    let texts =
        [properties.content_type, properties.response_topic].into_iter().flatten().map(str::len);
    pairs.chain(texts).chain(properties.correlation_data.map(<[u8]>::len)).sum()
}

/// Limits messages and their bytes, with buckets of one second that can be overdrawn.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rates {
    messages: Rate,
    bytes: Rate,
}

#[derive(Debug, Clone, Default)]
struct Rate {
    /// 0 is unlimited.
    per_sec: u64,
    /// What the bucket lacks to be full, in thousandths.
    used: u64,
    at: Millis,
}

impl Rates {
    /// Changes the limits, and keeps what was taken of those that stay.
    pub(crate) fn set(&mut self, messages_per_sec: u64, bytes_per_sec: u64) {
        for (rate, per_sec) in
            [(&mut self.messages, messages_per_sec), (&mut self.bytes, bytes_per_sec)]
        {
            if rate.per_sec != per_sec {
                *rate = Rate { per_sec, ..Rate::default() };
            }
        }
    }

    pub(crate) fn last_used(&self) -> Millis {
        self.messages.at.max(self.bytes.at)
    }

    pub(crate) fn are_full(&mut self, now: Millis) -> bool {
        [&mut self.messages, &mut self.bytes]
            .into_iter()
            .all(|rate| rate.wait_for(rate.per_sec, now).is_zero())
    }

    /// Takes all that the buckets hold.
    pub(crate) fn empty(&mut self, now: Millis) {
        self.messages.take(self.messages.per_sec, now);
        self.bytes.take(self.bytes.per_sec, now);
    }

    /// How long a message must wait. One above a second's bytes waits for a full bucket, and overdraws it.
    pub(crate) fn wait_for(&mut self, bytes: usize, now: Millis) -> Duration {
        self.messages.wait_for(1, now).max(self.bytes.wait_for(bytes as u64, now))
    }

    /// Takes a message, whether or not there is room.
    pub(crate) fn take(&mut self, bytes: usize, now: Millis) {
        self.messages.take(1, now);
        self.bytes.take(bytes as u64, now);
    }
}

impl Rate {
    fn wait_for(&mut self, count: u64, now: Millis) -> Duration {
        self.take(0, now);
        let room = self.per_sec.saturating_sub(count).saturating_mul(1_000);
        Duration::from_millis(self.used.saturating_sub(room).div_ceil(self.per_sec.max(1)))
    }

    fn take(&mut self, count: u64, now: Millis) {
        if self.per_sec > 0 {
            let filled = now.0.saturating_sub(self.at.0).saturating_mul(self.per_sec);
            self.used =
                self.used.saturating_sub(filled).saturating_add(count.saturating_mul(1_000));
            self.at = self.at.max(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_message_waits_for_a_full_bucket_and_leaves_a_debt() {
        let mut rates = Rates::default();
        rates.take(1_000_000, Millis(0));
        rates.set(2, 100);
        let wait = |rates: &mut Rates, bytes, at| rates.wait_for(bytes, Millis(at)).as_millis();
        assert_eq!(wait(&mut rates, 300, 0), 0);
        rates.take(10, Millis(0));
        assert_eq!([90, 91, 300].map(|bytes| wait(&mut rates, bytes, 0)), [0, 10, 100]);
        rates.take(300, Millis(100));
        assert_eq!([1, 100].map(|bytes| wait(&mut rates, bytes, 100)), [2_010, 3_000]);
        rates.set(2, 0);
        assert_eq!(wait(&mut rates, 300, 100), 400);
    }

    #[test]
    fn a_bucket_gives_what_came_and_no_more_than_it_holds() {
        let mut bucket = Bucket::new(2, 1, Millis(0));
        let transcript =
            [(0, true), (0, true), (0, false), (499, false), (500, true), (500, false)];
        for (at, given) in transcript {
            assert_eq!(bucket.take(1, Millis(at)), given, "at {at}");
        }
        assert!(bucket.take(2, Millis(60_000)));
        assert!(!bucket.take(1, Millis(60_000)), "a long silence saves nothing up");
        assert!(!bucket.take(1, Millis(0)), "time does not go back");
        assert!(Bucket::new(1, 9, Millis(0)).take(9, Millis(0)));
    }
}
