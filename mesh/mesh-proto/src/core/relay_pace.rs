//! Congestion control for opening relayed links.
//!
//! When a region starts, every pair of units may ask the same relay for two links. Unpaced, their
//! handshakes queue there until they time out and are repeated, and none completes.

use crate::limits::RELAY_SEEKS_MAX;

/// So few missing links are all opened at once.
const FEW: usize = 8;

/// How many links a node opens in one period.
#[derive(Debug)]
pub(super) struct RelayPace(usize);

impl Default for RelayPace {
    fn default() -> Self {
        Self(1)
    }
}

impl RelayPace {
    /// The number for this period, given the links that are `due` and the openings that are `unanswered` and not overdue.
    pub(super) fn next(&mut self, due: usize, unanswered: usize) -> usize {
        if due + unanswered <= FEW {
            *self = Self::default();
            return due;
        }
        self.0 =
            if 2 * unanswered < self.0 { self.0 * 2 } else { self.0 / 2 }.clamp(1, RELAY_SEEKS_MAX);
        self.0.saturating_sub(unanswered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_doubles_while_most_are_answered_and_halves_otherwise() {
        let mut pace = RelayPace::default();
        assert_eq!([0, 0, 0, 1, 1, 1].map(|it| pace.next(500, it)), [2, 4, 8, 15, 31, 31]);
        assert_eq!([31, 31, 0, 16, 16].map(|it| pace.next(500, it)), [0, 0, 16, 0, 0]);
        assert_eq!(pace.next(4, 4), 4);
    }
}
