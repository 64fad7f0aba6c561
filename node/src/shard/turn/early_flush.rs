//! Ends a turn early when a longer one would save no writes.
//!
//! A turn normally reads all ready sockets before it writes any, so that a subscriber of many
//! publishers costs one write. If each publisher has its own subscribers, that saves nothing and
//! only delays the first message until the last is read.

use verge_broker_core::shard::api::SoFar;

/// Publishers from which on it is believed that they are apart.
const PUBLISHERS_MIN: usize = 8;

/// Writes for which a turn is worth ending: to begin another costs about as much as one.
const WRITES_MIN: usize = 16;

/// Watches whether the publishers of a turn are apart: each makes as many more connections dirty as the first.
#[derive(Debug)]
pub(super) struct Apart {
    /// `None` once they are not.
    last: Option<SoFar>,
    /// How many the first made dirty.
    each: Option<usize>,
    publishers: usize,
}

impl Apart {
    pub(super) fn from(begun: Option<SoFar>) -> Self {
        Self { last: begun, each: None, publishers: 0 }
    }

    /// A connection was looked after; whether that is enough for this turn.
    pub(super) fn is_enough(&mut self, now: Option<SoFar>) -> bool {
        let Some((last, now)) = self.last.take().zip(now) else { return false };
        if now.work > last.work {
            let more = now.dirty.saturating_sub(last.dirty);
            if more == 0 || more != *self.each.get_or_insert(more) {
                return false;
            }
            self.publishers += 1;
        }
        self.last = Some(now);
        self.publishers >= PUBLISHERS_MIN && now.dirty >= WRITES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many connections a turn ends, of a hundred.
    fn ends(after: fn(usize) -> Option<(usize, usize)>) -> Option<usize> {
        let mut apart = Apart::from(Some(SoFar::default()));
        (1..=100)
            .find(|read| apart.is_enough(after(*read).map(|(work, dirty)| SoFar { work, dirty })))
    }

    #[test]
    fn only_a_turn_that_saves_no_write_ends_early() {
        assert_eq!(ends(|read| Some((read, read))), Some(16), "pairs");
        assert_eq!(ends(|read| Some((read / 2, read / 2 * 2))), Some(16), "and acknowledgements");
        assert_eq!(ends(|read| Some((read, read + 1))), None, "fan-in at QoS 1");
        assert_eq!(ends(|read| Some((read, 20))), None, "all to all");
        assert_eq!(ends(|read| (read < 3).then_some((read, read))), None, "something is stored");
    }
}
