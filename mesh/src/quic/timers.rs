//! The next deadline of each connection.

use std::collections::BTreeSet;
use std::time::Instant;

use quinn_proto::ConnectionHandle;

#[derive(Default)]
pub(super) struct Timers {
    by_time: BTreeSet<(Instant, ConnectionHandle)>,
    by_connection: Vec<Option<Instant>>,
}

impl Timers {
    pub(super) fn set(&mut self, id: ConnectionHandle, deadline: Option<Instant>) {
        if self.by_connection.len() <= id.0 {
            self.by_connection.resize(id.0 + 1, None);
        }
        let before = std::mem::replace(&mut self.by_connection[id.0], deadline);
        if before != deadline {
            before.inspect(|at| _ = self.by_time.remove(&(*at, id)));
            deadline.inspect(|at| _ = self.by_time.insert((*at, id)));
        }
    }

    /// Takes a connection whose deadline has passed.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<ConnectionHandle> {
        let (_, id) = self.by_time.first().copied().filter(|(at, _)| *at <= now)?;
        self.set(id, None);
        Some(id)
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::clock::instant;

    #[test]
    fn only_the_last_deadline_of_a_connection_counts() {
        let (mut timers, start) = (Timers::default(), instant());
        let at = |secs| start + Duration::from_secs(secs);
        for (id, deadline) in [(0, Some(1)), (7, Some(2)), (0, Some(3)), (2, Some(1)), (2, None)] {
            timers.set(ConnectionHandle(id), deadline.map(at));
        }
        let due = [1, 3, 3, 9].map(|secs| timers.pop_due(at(secs)).map(|id| id.0));
        assert_eq!(due, [None, Some(7), Some(0), None]);
    }
}
