//! Extends [backpressure](crate::pressure) to the forward logs of other nodes.
//!
//! The hub withholds its acknowledgements from a log that feeds a lagging subscriber. The sender
//! stops when its window is full, and keeps the rest on its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use verge_model::{Class, Millis, NodeKey};

use super::Custody;
use crate::pressure::{Pressure, Slow};
use crate::shard::api::SessionNo;

/// A log that has sent fewer bytes to lagging subscribers is acknowledged, since handovers may wait for that.
const FREE_BYTES: usize = 32 * 1024;

/// How often those subscribers are checked.
const CHECK_PERIOD: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
struct Log {
    sessions: BTreeSet<SessionNo>,
    bytes: usize,
    /// At most the sender's window.
    withheld: Vec<Custody>,
}

/// The logs that feed lagging subscribers, by origin and class.
#[derive(Debug, Default)]
pub(super) struct PausedLogs {
    logs: BTreeMap<(NodeKey, Class), Log>,
    checked_at: Millis,
}

impl PausedLogs {
    /// A record of so many bytes is queued for these sessions.
    pub(super) fn note(
        &mut self,
        (origin, class): (NodeKey, Class),
        bytes: usize,
        mut sessions: impl Iterator<Item = SessionNo>,
        pressure: &Pressure,
    ) {
        if class != Class::Safety
            && pressure.is_any()
            && let Some(session) = sessions.find(|it| pressure.get(*it) == Some(Slow::Awaited))
        {
            let log = self.logs.entry((origin, class)).or_default();
            log.sessions.insert(session);
            log.bytes += bytes;
        }
    }

    /// Keeps an acknowledgement if its log is paused, and says so.
    pub(super) fn withholds(&mut self, custody @ (origin, _, class, _): Custody) -> bool {
        let log = self.logs.get_mut(&(origin, class)).filter(|it| it.bytes >= FREE_BYTES);
        log.map(|it| it.withheld.push(custody)).is_some()
    }

    /// The acknowledgements of the logs whose subscribers are awaited no longer, in order.
    pub(super) fn release(&mut self, pressure: &Pressure, now: Millis) -> Vec<Custody> {
        self.checked_at = now;
        let mut released = Vec::new();
        self.logs.retain(|_, log| {
            log.sessions.retain(|it| pressure.get(*it) == Some(Slow::Awaited));
            if log.sessions.is_empty() {
                released.append(&mut log.withheld);
            }
            !log.sessions.is_empty()
        });
        released
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        (!self.logs.is_empty()).then(|| self.checked_at + CHECK_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_that_fills_a_queue_waits_and_only_while_that_is_awaited() {
        let (mut logs, pressure) = (PausedLogs::default(), Pressure::default());
        pressure.set(SessionNo(1), Slow::Awaited);
        let mut is_withheld = |origin, class, session, bytes| {
            logs.note((NodeKey(origin), class), bytes, [SessionNo(session)].into_iter(), &pressure);
            logs.withholds((NodeKey(origin), 0, class, 7))
        };
        assert!(is_withheld(1, Class::Bulk, 1, FREE_BYTES));
        assert!(!is_withheld(1, Class::Safety, 1, FREE_BYTES));
        assert!(!is_withheld(2, Class::Bulk, 2, FREE_BYTES));
        assert!(!is_withheld(3, Class::Bulk, 1, 100));
        assert_eq!(logs.release(&pressure, Millis(0)), []);
        pressure.set(SessionNo(1), Slow::GivenUp);
        assert_eq!(logs.release(&pressure, Millis(5)), [(NodeKey(1), 0, Class::Bulk, 7)]);
        assert_eq!(logs.poll_timeout(), None);
    }
}
