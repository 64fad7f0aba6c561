//! The thread that runs all functions of a node, one call of each in turn.
//!
//! It has a low priority, and shards never wait for it. It waits for them when too many of its
//! outputs are not yet stored; calls then queue up, and are dropped at their queue's limit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use verge_functions::Function;
use verge_runtime::clock::wall;

use super::running::Running;

/// Added to the thread's niceness.
const NICER: i32 = 5;

/// Most calls whose outputs a shard has not yet taken into custody.
const UNSTORED_MAX: usize = 64;

/// The longest wait, which bounds the effect of a step of the clock.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A function with its module and time of creation.
pub(super) type Program = (Arc<Function>, Bytes, Option<u64>);

/// What other threads tell the worker.
#[derive(Default)]
pub(super) struct Inbox {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The functions to run from now on.
    programs: Option<Vec<Program>>,
    /// Those whose durable state is to be deleted first.
    removed: Vec<String>,
    has_news: bool,
    unstored: usize,
    is_closed: bool,
}

/// The outputs of one call, until they are stored or lost.
pub(super) struct Unstored(Arc<Inbox>);

impl Inbox {
    /// A function has a call, or its state is stored.
    pub(super) fn wake(&self) {
        self.tell(|_| {});
    }

    pub(super) fn replace(&self, programs: Vec<Program>, removed: Vec<String>) {
        self.tell(|state| {
            state.programs = Some(programs);
            state.removed.extend(removed);
        });
    }

    pub(super) fn close(&self) {
        self.tell(|state| state.is_closed = true);
    }

    fn tell(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        state.has_news = true;
        drop(state);
        self.changed.notify_one();
    }

    pub(super) fn reserve(self: &Arc<Self>) -> Unstored {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |it| it.unstored == UNSTORED_MAX && !it.is_closed);
        state.unstored += 1;
        Unstored(Arc::clone(self))
    }
}

impl Drop for Unstored {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        if state.unstored == UNSTORED_MAX {
            self.0.changed.notify_one();
        }
        state.unstored -= 1;
    }
}

/// Runs until the inbox is closed.
pub(super) fn run(inbox: &Inbox, mut running: Running) {
    if let Err(error) = rustix::process::nice(NICER) {
        tracing::debug!(%error, "functions run at the normal priority");
    }
    let mut wait = Duration::ZERO;
    loop {
        let mut state = inbox.state.lock();
        if !state.has_news && !wait.is_zero() {
            inbox.changed.wait_for(&mut state, wait);
        }
        if state.is_closed {
            return;
        }
        state.has_news = false;
        let (programs, removed) = (state.programs.take(), std::mem::take(&mut state.removed));
        drop(state);
        if let Some(programs) = programs {
            running.replace(programs, &removed);
        }
        let (has_run, due) = (running.take_turns(), running.poll_timeout());
        let until_due =
            due.map(|due| Duration::from_millis(due.saturating_sub(wall().0)).min(WAIT_MAX));
        wait = if has_run { Duration::ZERO } else { until_due.unwrap_or(WAIT_MAX) };
    }
}
