//! The next deadline of each connection, behind one timer of the runtime.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::task::Context;
use std::time::Instant;

use quinn_proto::ConnectionHandle;
use tokio::time::{Sleep, sleep_until};

pub(super) struct Timers {
    by_time: BTreeSet<(Instant, ConnectionHandle)>,
    by_connection: Vec<Option<Instant>>,
    /// It may be early: setting it costs more than waking in vain once, while packets keep moving the deadlines.
    sleep: Pin<Box<Sleep>>,
}

impl Timers {
    pub(super) fn new() -> Self {
        let sleep = Box::pin(sleep_until(super::now().into()));
        Self { by_time: BTreeSet::new(), by_connection: Vec::new(), sleep }
    }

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

    /// Has the task woken by the next deadline.
    pub(super) fn sleep(&mut self, cx: &mut Context<'_>) {
        let Some(next) = self.by_time.first().map(|(at, _)| (*at).into()) else { return };
        if self.sleep.is_elapsed() || next < self.sleep.deadline() {
            self.sleep.as_mut().reset(next);
        }
        if self.sleep.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn only_the_last_deadline_of_a_connection_counts() {
        let (mut timers, start) = (Timers::new(), Instant::now());
        let at = |secs| start + Duration::from_secs(secs);
        for (id, deadline) in [(0, Some(1)), (7, Some(2)), (0, Some(3)), (2, Some(1)), (2, None)] {
            timers.set(ConnectionHandle(id), deadline.map(at));
        }
        let due = [1, 3, 3, 9].map(|secs| timers.pop_due(at(secs)).map(|id| id.0));
        assert_eq!(due, [None, Some(7), Some(0), None]);
    }
}
