//! The functions of the worker thread. All outputs go to one shard, which keeps their order.
//!
//! A call that changes durable state is the last of its function until the shard has stored it, so
//! that no call builds on state that is then lost. Other functions go on meanwhile.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use verge_broker_core::mail::Mail;
use verge_broker_core::rules::{Custody, Outputs};
use verge_broker_core::shared::NodeShared;
use verge_broker_core::usage::Amount;
use verge_functions::{Count, Function, Report, Runner, StateChanges};
use verge_runtime::clock::wall;
use verge_storage::{Family, KeyRange, StoreError};

use super::worker::{Inbox, Program};
use crate::mailbox::shard::ShardMailbox;

/// Rows of durable state that are read at once.
const PAGE_ROWS: usize = 1_024;

/// Tells whether a call's state and outputs are stored.
type Commit = Receiver<bool>;

pub(super) struct Running {
    runners: Vec<Slot>,
    outlet: Outlet,
    /// Weak, so that this thread does not keep the store open.
    shared: Weak<NodeShared>,
    node: Arc<str>,
}

#[derive(Debug, thiserror::Error)]
enum StateError {
    #[error("its state cannot be read: {0}")]
    Unreadable(#[from] StoreError),
    #[error("the state of a removed function of its name cannot be deleted")]
    Undeleted,
}

struct Slot {
    runner: Runner,
    commit: Option<Commit>,
    /// The row [`StateChanges::CREATED_AT`], until a commit has stored it.
    created_at: Option<Bytes>,
}

struct Outlet {
    inbox: Arc<Inbox>,
    shard: ShardMailbox,
}

impl Running {
    pub(super) fn new(
        inbox: Arc<Inbox>,
        shard: ShardMailbox,
        shared: Weak<NodeShared>,
        node: Arc<str>,
    ) -> Self {
        Self { runners: Vec::new(), outlet: Outlet { inbox, shard }, shared, node }
    }

    /// Runs one call of each function that has one. Returns whether any did.
    pub(super) fn take_turns(&mut self) -> bool {
        let mut has_run = false;
        for Slot { runner, commit, created_at } in &mut self.runners {
            let now = wall().0;
            match commit.as_ref().map(Commit::try_recv) {
                Some(Err(TryRecvError::Empty)) => continue,
                Some(Ok(false) | Err(TryRecvError::Disconnected)) => runner.undo(now),
                Some(Ok(true)) => *created_at = None,
                None => {}
            }
            *commit = None;
            match catch_unwind(AssertUnwindSafe(|| runner.poll(now))) {
                Ok(None) => continue,
                Ok(Some(report)) => {
                    if let Some((author, shared)) = runner.last_author().zip(self.shared.upgrade())
                    {
                        shared.realms.charge(author, Amount::FunctionFuel, report.fuel);
                    }
                    let mut changes = runner.changes();
                    if let Some(changes) = changes.as_mut().filter(|_| created_at.is_some()) {
                        changes.rows.push((StateChanges::CREATED_AT.into(), created_at.clone()));
                    }
                    *commit =
                        self.outlet.send(runner.function(), runner.last_author(), report, changes)
                }
                Err(_) => runner.function().activity().note_error(
                    Count::Failed,
                    "the compiler failed",
                    now,
                ),
            }
            has_run = true;
        }
        has_run
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let ready = self.runners.iter().filter(|it| it.commit.is_none());
        ready.filter_map(|it| it.runner.poll_timeout()).min()
    }

    /// Keeps the runners of unchanged functions, and the state of those with a new version.
    pub(super) fn replace(&mut self, programs: Vec<Program>, removed: &[String]) {
        let mut earlier = Vec::new();
        for Slot { mut runner, commit, .. } in self.runners.drain(..) {
            if commit.is_some_and(|it| it.recv() != Ok(true)) {
                runner.undo(wall().0);
            }
            earlier.push(runner);
        }
        for function in removed.iter().filter(|name| self.delete_state(name).is_none()) {
            tracing::error!(function, "the state of a removed function is not deleted yet");
        }
        for (function, module, created_at) in programs {
            let created_at = created_at.map(|it| Bytes::copy_from_slice(&it.to_be_bytes()));
            let is_same = |it: &Runner| Arc::ptr_eq(it.function().activity(), function.activity());
            let earlier = earlier.iter().position(is_same).map(|at| earlier.swap_remove(at));
            let new =
                || Runner::new(Arc::clone(&function), module, Arc::clone(&self.node), wall().0);
            let runner = match earlier {
                Some(same) if Arc::ptr_eq(same.function(), &function) => Ok(same),
                Some(earlier) => {
                    let mut runner = new();
                    runner.inherit(earlier);
                    Ok(runner)
                }
                None => self.restore(new(), created_at.as_ref()),
            };
            match runner {
                Ok(runner) => self.runners.push(Slot { runner, commit: None, created_at }),
                Err(error) => {
                    let cause = format!("it does not run, because {error}");
                    function.activity().note_error(Count::Failed, &cause, wall().0);
                }
            }
        }
    }

    /// The stored state can be of a function of this name that was removed while this node was away.
    fn restore(
        &self,
        mut runner: Runner,
        created_at: Option<&Bytes>,
    ) -> Result<Runner, StateError> {
        let name = runner.function().name();
        let mut rows = self.rows_of(name)?;
        let stored = rows.extract_if(.., |(key, _)| key == StateChanges::CREATED_AT).next();
        if created_at.is_none() || created_at == stored.as_ref().map(|(_, at)| at) {
            runner.restore(&rows);
        } else {
            self.delete_state(name).ok_or(StateError::Undeleted)?;
        }
        Ok(runner)
    }

    /// `None` after a failure. The next start finds the removal among the settings, and tries again.
    fn delete_state(&self, name: &str) -> Option<()> {
        let mut changes = StateChanges::default();
        changes.rows.extend(self.rows_of(name).ok()?.into_iter().map(|(key, _)| (key, None)));
        if changes.rows.is_empty() {
            return Some(());
        }
        let function = Arc::new(Function::new(name, <_>::default(), Arc::default()).ok()?);
        self.outlet
            .send(&function, None, Report::default(), Some(changes))?
            .recv()
            .ok()?
            .then_some(())
    }

    fn rows_of(&self, name: &str) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let prefix = StateChanges::prefix(name);
        let (mut rows, mut range) = (Vec::new(), Some(KeyRange::prefix(&prefix)));
        while let Some((rest, shared)) = range.zip(self.shared.upgrade()) {
            let page = shared.store().scan(Family::Meta, &rest, PAGE_ROWS)?;
            let all = page.rows.into_iter();
            rows.extend(all.map(|(key, row)| (Bytes::copy_from_slice(&key[prefix.len()..]), row)));
            range = page.rest;
        }
        Ok(rows)
    }
}

impl Outlet {
    /// Returns a commit to wait for if there are `changes`.
    fn send(
        &self,
        function: &Arc<Function>,
        author: Option<&str>,
        report: Report,
        changes: Option<StateChanges>,
    ) -> Option<Commit> {
        let Report { mut effects, callers, .. } = report;
        effects.extend(changes.as_ref().map(StateChanges::to_effect));
        if effects.is_empty() {
            return None;
        }
        let (answer, commit) = changes.map(|_| sync_channel(1)).unzip();
        let (unstored, inbox) = (self.inbox.reserve(), Arc::clone(&self.inbox));
        let custody = Custody(Box::new(move |is_stored| {
            drop(unstored);
            if answer.is_some_and(|it| it.send(is_stored).is_ok()) {
                inbox.wake();
            }
        }));
        let outputs = Outputs { function: Arc::clone(function), effects, callers, custody };
        self.shard.put(Mail::Outputs(Box::new(outputs), author.map(Into::into)));
        commit
    }
}
