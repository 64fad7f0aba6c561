//! Which signatures of a repeated message are stored.
//!
//! A station signs each repetition anew, and vehicles discard old signatures. The accepting node keeps
//! the latest in memory. A stored one is replicated, which costs backhaul, so those become rarer as
//! the record gets older.

use std::time::Duration;

use bytes::Bytes;

use super::record::{Rank, Record, Version};

const PERIOD_MIN: Duration = Duration::from_secs(1);

/// A repetition of the current version that is signed later.
#[derive(Debug, Clone)]
pub(crate) struct Fresher {
    pub(crate) signed_at: u64,
    pub(crate) payload: Bytes,
}

/// The rank of a repetition of `stored`: a higher one if its signature is to be stored.
pub(crate) fn rank(
    record: &Record,
    stored: &Version,
    signed_at: u64,
    period_max: Duration,
) -> Rank {
    let age = record.raised.map_or(0, |since| stored.rank.renewed.saturating_sub(since.0));
    // What is cut short goes to every node.
    let age = (!record.is_cut_short()).then(|| Duration::from_millis(age));
    let waited = Duration::from_millis(signed_at.saturating_sub(stored.rank.renewed));
    match waited > period(age, period_max) {
        true => Rank { renewed: signed_at, ..stored.rank },
        false => stored.rank,
    }
}

fn period(age: Option<Duration>, max: Duration) -> Duration {
    age.map_or(max, |it| (it / 2).max(PERIOD_MIN).min(max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_repetitions_stores_few_and_none_gets_older_than_the_limit() {
        let (max, mut stored) = (Duration::from_secs(300), vec![Duration::ZERO]);
        for now in (1..86_400).map(Duration::from_secs) {
            let last = stored[stored.len() - 1];
            assert!(now - last <= max + PERIOD_MIN);
            stored.extend((now - last > period(Some(last), max)).then_some(now));
        }
        assert_eq!(stored.len(), 299);
    }
}
