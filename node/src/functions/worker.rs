//! The thread that runs all functions of a node, one call of each in turn.
//!
//! It has a low priority, and shards never wait for it. It waits for them when too many of its
//! outputs are not yet stored; calls then queue up, and are dropped at their queue's limit.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use verge_broker_core::rules::{Custody, Outputs};
use verge_broker_core::shard::api::Mail;
use verge_functions::{Count, Function, Report, Runner};
use verge_runtime::clock::wall;

use crate::mailbox::shard::{ShardMail, ShardMailbox};

/// Added to the thread's niceness.
const NICER: i32 = 5;

/// Most calls whose outputs a shard has not yet taken into custody.
const UNSTORED_MAX: usize = 64;

/// The longest wait, which bounds the effect of a step of the clock.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A function and its module.
pub(super) type Program = (Arc<Function>, Bytes);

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
    has_news: bool,
    unstored: usize,
    is_closed: bool,
}

/// The outputs of one call, until they are stored or lost.
struct Unstored(Arc<Inbox>);

impl Inbox {
    /// A function has a call.
    pub(super) fn wake(&self) {
        self.tell(|_| {});
    }

    pub(super) fn replace(&self, programs: Vec<Program>) {
        self.tell(|state| state.programs = Some(programs));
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

    fn reserve(self: &Arc<Self>) -> Unstored {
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

/// Runs until the inbox is closed. All outputs go to one shard, which keeps their order.
pub(super) fn run(inbox: &Arc<Inbox>, shard: &ShardMailbox, node: &Arc<str>) {
    if let Err(error) = rustix::process::nice(NICER) {
        tracing::debug!(%error, "functions run at the normal priority");
    }
    let (mut runners, mut wait) = (Vec::new(), Duration::ZERO);
    loop {
        let mut state = inbox.state.lock();
        if !state.has_news && !wait.is_zero() {
            inbox.changed.wait_for(&mut state, wait);
        }
        if state.is_closed {
            return;
        }
        state.has_news = false;
        let programs = state.programs.take();
        drop(state);
        if let Some(programs) = programs {
            runners = replaced(runners, programs, node);
        }
        let mut has_run = false;
        for runner in &mut runners {
            let Some(Report { effects, callers, .. }) = poll(runner) else { continue };
            has_run = true;
            if !effects.is_empty() {
                let unstored = inbox.reserve();
                let custody = Custody(Box::new(move |_| drop(unstored)));
                let function = Arc::clone(runner.function());
                shard.put(ShardMail(Mail::Outputs(Box::new(Outputs {
                    function,
                    effects,
                    callers,
                    custody,
                }))));
            }
        }
        let due = runners.iter().filter_map(Runner::poll_timeout).min();
        let until_due =
            due.map(|due| Duration::from_millis(due.saturating_sub(wall().0)).min(WAIT_MAX));
        wait = if has_run { Duration::ZERO } else { until_due.unwrap_or(WAIT_MAX) };
    }
}

/// A panic of the interpreter fails one call, and not the node.
fn poll(runner: &mut Runner) -> Option<Report> {
    let now = wall().0;
    catch_unwind(AssertUnwindSafe(|| runner.poll(now))).unwrap_or_else(|_| {
        runner.function().activity().note_error(Count::Failed, "the interpreter failed", now);
        Some(Report::default())
    })
}

/// Keeps the runners of unchanged functions, and the state of those with a new version.
fn replaced(mut runners: Vec<Runner>, programs: Vec<Program>, node: &Arc<str>) -> Vec<Runner> {
    let runner_of = |(function, module): Program| {
        let is_earlier = |it: &Runner| Arc::ptr_eq(it.function().activity(), function.activity());
        match runners.iter().position(is_earlier).map(|place| runners.swap_remove(place)) {
            Some(same) if Arc::ptr_eq(same.function(), &function) => same,
            earlier => {
                let mut runner = Runner::new(function, module, Arc::clone(node), wall().0);
                earlier.into_iter().for_each(|earlier| runner.inherit(earlier));
                runner
            }
        }
    };
    programs.into_iter().map(runner_of).collect()
}
