//! Orders the connections of one client, so that a retained message which an earlier one leaves late does
//! not replace that of a later one.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::HLC_AHEAD_MAX;
use crate::{Epoch, UnixMillis};

/// A clock that was compared with no other is taken for wrong if it contradicts epochs by more.
const UNCHECKED_MAX: Duration = Duration::from_secs(600);

/// The connection on which a retained message or a Will was received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    /// The ownership epoch of its session.
    pub epoch: Epoch,
    /// When it began, by the median of the clocks that its node knew.
    pub since: UnixMillis,
    /// Whether that node knew any clock but its own.
    pub is_checked: bool,
}

impl Writer {
    /// The greater epoch is later. But epochs begin again with a new session, and diverge in a partition:
    /// that has happened if the lesser one clearly began later.
    #[must_use]
    pub fn follows(self, other: Self) -> bool {
        let apart = Duration::from_millis(self.since.0.abs_diff(other.since.0));
        let is_credible = self.is_checked && other.is_checked || apart <= UNCHECKED_MAX;
        match apart > HLC_AHEAD_MAX && is_credible {
            true => self.since > other.since,
            false => (self.epoch, self.since) > (other.epoch, other.since),
        }
    }

    /// For a connection that is known to be later than this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self { since: UnixMillis(self.since.0.saturating_add(1)), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_decide_unless_they_have_begun_again() {
        let writer =
            |epoch, since, is_checked| Writer { epoch, since: UnixMillis(since), is_checked };
        let first = writer(7, 9_000_000, true);
        for later in [
            writer(8, 8_999_700, true),
            writer(8, 5, false),
            writer(1, 9_002_000, false),
            first.next(),
        ] {
            assert!(later.follows(first) && !first.follows(later), "{later:?}");
        }
    }
}
