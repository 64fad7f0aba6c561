//! The shard's timers, ordered by deadline.

use std::collections::BTreeSet;

use verge_broker_types::ids::SessionNo;
use verge_model::Millis;

use crate::shard::api::ConnId;
use crate::shard::turn::deadline::Due;

/// What a timer stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard) enum Timer {
    Connection(ConnId),
    Session(SessionNo),
    Lookup(u64),
    Delayed,
    /// Retained messages were sent, and the client is read from again.
    Replay(ConnId),
    /// A client that came back should have sent again what it has in flight.
    Repeated(SessionNo),
    /// A session may have room for more retained messages.
    Retained(SessionNo),
    /// A session may have missed a warning or its end.
    Warnings(SessionNo),
    /// A session does not keep up.
    Slow(SessionNo),
    /// A client is owed more than there is memory for.
    Hoard(SessionNo),
    /// Sessions may leave memory.
    Leave,
    /// Something may be due for sessions that are not in memory.
    Attend,
    /// A row was not there, and is looked for again.
    Late(SessionNo),
    /// A full queue is looked at again.
    Full(SessionNo),
    /// The oldest message of a session may be too old.
    Aged(SessionNo),
    /// A node that was asked to claim a session has had its time.
    Offer(SessionNo),
    /// A CONNECT has waited for a client that has its session elsewhere.
    Rival(ConnId),
    /// What a client published elsewhere has had its time.
    Trail(SessionNo),
    /// The next ones are told to go.
    Drain,
    /// The new buddy is told more.
    Fill,
    /// The replay of unrouted messages is tried again.
    Unrouted,
    /// Sessions are written again.
    Restate,
    /// Nobody may ask any more what waits for a silent node.
    Waiting,
    /// The queues of realms with quotas are measured.
    Tenants,
    /// An interval of usage ends.
    Usage,
    /// A client's realm may publish again.
    Throttle(ConnId),
    /// A session's delivery rate has room again.
    Paced(ConnId),
    /// Workers may have room, or be overdue.
    Workers,
    /// A SUBSCRIBE has waited for a server.
    Consent(ConnId),
}

/// Timers that are set. Whoever may cancel or move one remembers its deadline.
#[derive(Debug, Default)]
pub(in crate::shard) struct Timers(BTreeSet<(Millis, Timer)>);

impl Timers {
    /// Sets a timer. The same timer may be set for several deadlines.
    pub(in crate::shard) fn set(&mut self, due: Millis, timer: Timer) {
        self.0.insert((due, timer));
    }

    /// Cancels the timer that was set for `due`, if there is one.
    pub(in crate::shard) fn cancel(&mut self, due: impl Into<Due>, timer: Timer) {
        if let Some(due) = due.into().at() {
            self.0.remove(&(due, timer));
        }
    }

    /// Makes a timer fire no later than `due`. `armed` holds its current deadline.
    #[inline]
    pub(in crate::shard) fn rearm(&mut self, armed: &mut Due, due: Millis, timer: Timer) {
        if armed.at().is_none_or(|armed| due < armed) {
            self.cancel(std::mem::replace(armed, due.into()), timer);
            self.set(due, timer);
        }
    }

    /// Removes the earliest timer, if it is due.
    pub(in crate::shard) fn pop_due(&mut self, now: Millis) -> Option<Timer> {
        self.next_due().filter(|due| *due <= now)?;
        self.0.pop_first().map(|(_, timer)| timer)
    }

    /// The earliest deadline.
    pub(in crate::shard) fn next_due(&self) -> Option<Millis> {
        self.0.first().map(|(due, _)| *due)
    }

    #[cfg(test)]
    pub(in crate::shard) fn iter(&self) -> impl Iterator<Item = &(Millis, Timer)> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rearming_moves_a_timer_earlier_and_never_later() {
        let (mut timers, mut armed) = (Timers::default(), Due::NEVER);
        for due in [20, 30, 10] {
            timers.rearm(&mut armed, Millis(due), Timer::Drain);
        }
        assert_eq!(timers.pop_due(Millis(9)), None);
        assert_eq!(timers.pop_due(Millis(10)), Some(Timer::Drain));
        assert_eq!(timers.next_due(), None);
    }
}
