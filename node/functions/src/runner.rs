//! Runs the calls of one function: instantiates it on first use, and drops the instance when it is
//! idle. Times are milliseconds since 1970.

use std::sync::Arc;

use bytes::Bytes;
use verge_rules::Effect;

use crate::Result;
use crate::activity::{Count, LogLine};
use crate::durable::StateChanges;
use crate::function::{Call, Function, Trigger};
use crate::host::one_line;
use crate::sandbox::{Sandbox, compile};
use crate::sender::Sender;
use crate::state::State;
use crate::suspensions::{SUSPENSION_MS, Suspensions, TRAPS_MAX};

/// An instance without a call for this long is dropped.
pub(crate) const IDLE_MS: u64 = 60_000;

/// What a call costs its sender beyond its fuel: the new instance after a trap, or else the host's work.
const TRAP_FUEL: u64 = 10_000_000;
const CALL_FUEL: u64 = 10_000;

/// What one call did.
#[derive(Debug, Default)]
pub struct Report {
    /// Its messages and rows; none if it failed.
    pub effects: Vec<Effect>,
    /// Its log lines.
    pub logs: Vec<String>,
    /// The outputs that its permissions refused.
    pub denials: Vec<String>,
    /// The fuel that it used.
    pub fuel: u64,
    /// Why it failed.
    pub error: Option<String>,
    /// The functions whose outputs led to it.
    pub callers: Vec<Arc<str>>,
}

/// One function, as the thread that runs it holds it.
pub struct Runner {
    function: Arc<Function>,
    module: Bytes,
    node: Arc<str>,
    /// It outlasts an instance that traps.
    compiled: Option<wasmi::Module>,
    sandbox: Option<Sandbox>,
    state: State,
    last_call: u64,
    last_tick: u64,
    /// Whether the last call was the timer's.
    was_tick: bool,
    last_sender: Sender,
    suspensions: Suspensions,
}

impl Runner {
    /// A runner without an instance, at the node of this name.
    #[must_use]
    pub fn new(function: Arc<Function>, module: Bytes, node: Arc<str>, now: u64) -> Self {
        let this = Self {
            function,
            module,
            node,
            sandbox: None,
            state: State::default(),
            last_call: now,
            last_tick: now,
            was_tick: false,
            last_sender: Sender::default(),
            compiled: None,
            suspensions: Suspensions::default(),
        };
        this.function.activity().status.lock().last_error = None;
        this.publish_status();
        this
    }

    /// Takes over the key-value state of the version that this one replaces.
    pub fn inherit(&mut self, earlier: Self) {
        self.state = earlier.state;
        self.publish_status();
    }

    /// Takes the stored rows of its durable state, by their keys after [`StateChanges::prefix`].
    pub fn restore(&mut self, rows: &[(Bytes, Bytes)]) {
        rows.iter().for_each(|(key, row)| self.state.restore(key, row));
        self.publish_status();
    }

    /// What must be stored with the outputs of the last call, before the next one runs.
    #[must_use]
    pub fn changes(&self) -> Option<StateChanges> {
        self.state.changes()
    }

    /// Those changes were not stored, so the call has failed.
    pub fn undo(&mut self, now: u64) {
        self.state.roll_back();
        self.sandbox = None;
        self.function.activity().note_error(Count::Failed, "its state could not be stored", now);
        self.publish_status();
    }

    #[must_use]
    pub fn function(&self) -> &Arc<Function> {
        &self.function
    }

    /// Instantiates the module, unless it has an instance.
    ///
    /// # Errors
    /// Why the module is refused.
    pub fn instantiate(&mut self, now: u64) -> Result<()> {
        if self.sandbox.is_none() {
            let module = self.compiled.take().map_or_else(|| compile(&self.module), Ok)?;
            let module = self.compiled.insert(module);
            self.sandbox =
                Some(Sandbox::new(module, (&self.function, &self.node), &mut self.state, now)?);
        }
        Ok(())
    }

    /// Runs the timer's call if it is due, or else the next queued call. `None` if nothing ran.
    pub fn poll(&mut self, now: u64) -> Option<Report> {
        // A clock that was set back ends each wait early, and never prolongs it.
        let is_over = |since: u64, span: u64| !(since..since + span).contains(&now);
        if self.suspensions.handle_timeout(now) {
            self.publish_status();
        }
        // A timer that is always due takes turns with the queue.
        let has_turn = !self.was_tick || self.function.activity().queued() == 0;
        let period = self.function.spec().every_ms.filter(|_| has_turn);
        let tick = period.filter(|period| is_over(self.last_tick, *period)).map(|period| {
            // Ticks keep their phase, and those that were missed are skipped.
            self.last_tick = now - now.saturating_sub(self.last_tick) % period;
            (Sender::default(), Call::default())
        });
        let activity = self.function.activity();
        let runs = |(sender, call): &(Sender, Call)| {
            let is_dropped = self.suspensions.drops(sender, call, now);
            activity.add(Count::Dropped, is_dropped.into());
            !is_dropped
        };
        if let Some((sender, call)) =
            tick.into_iter().chain(std::iter::from_fn(|| activity.take())).find(runs)
        {
            return Some(self.run(sender, call, now));
        }
        if self.compiled.is_some() && is_over(self.last_call, IDLE_MS) {
            (self.sandbox, self.compiled) = (None, None);
            self.publish_status();
        }
        None
    }

    /// When [`Self::poll`] has something to do without a new call.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<u64> {
        let tick = self.function.spec().every_ms.map(|period| self.last_tick + period);
        let idle = self.compiled.as_ref().map(|_| self.last_call + IDLE_MS);
        [tick, idle, self.suspensions.shown_until()].into_iter().flatten().min()
    }

    /// Runs one call, and counts and logs it. A call that fails has no effects and changes no state.
    pub fn call(&mut self, call: Call, now: u64) -> Report {
        self.run(Sender::new(&call.client_id), call, now)
    }

    /// The same for the message of an [author](verge_model::ClientKey::author).
    pub fn call_for(&mut self, author: &str, call: Call, now: u64) -> Report {
        self.run(Sender::new(author), call, now)
    }

    /// The author whose message or event has led to the last call, if any has.
    #[must_use]
    pub fn last_author(&self) -> Option<&str> {
        self.last_sender.author()
    }

    fn run(&mut self, sender: Sender, mut call: Call, now: u64) -> Report {
        self.last_sender.clone_from(&sender);
        (self.last_call, self.was_tick) = (now, call.trigger == Trigger::Timer);
        self.state.commit();
        self.state.expire(now);
        let (suspect, is_new) = (self.suspensions.suspect(&sender, &call), self.sandbox.is_none());
        let mut report = Report { error: self.instantiate(now).err(), ..Report::default() };
        let mut has_returned = false;
        if let Some(sandbox) = &mut self.sandbox {
            (report, has_returned) = sandbox.call(sender, &mut call, &mut self.state, now);
        }
        if report.error.is_some() {
            report.effects.clear();
            self.state.roll_back();
            // That has also undone what the initialiser of a new instance has stored.
            self.sandbox.take_if(|it| !has_returned || is_new && it.has_initial_state);
        }
        if has_returned {
            self.suspensions.note_return(suspect);
        } else if self.suspensions.note_trap(suspect, now) {
            let (who, secs) = (one_line(call.client_id.as_bytes()), SUSPENSION_MS / 1_000);
            let kind = call.trigger.name();
            report.logs.push(format!("{kind} calls of {who:?} are suspended for {secs} s after {TRAPS_MAX} traps in a row"));
        }
        self.function
            .activity()
            .charge(report.fuel + if has_returned { CALL_FUEL } else { TRAP_FUEL });
        self.record(&report, now);
        report
    }

    fn record(&mut self, report: &Report, now: u64) {
        let activity = self.function.activity();
        for text in &report.logs {
            activity.append(LogLine { at: now, is_error: false, text: text.clone() });
        }
        report.denials.iter().for_each(|cause| activity.note_error(Count::Denied, cause, now));
        if let Some(cause) = &report.error {
            activity.note_error(Count::Failed, cause, now);
        }
        self.publish_status();
        activity.add(Count::Outputs, report.effects.len());
        activity.add(Count::Calls, 1);
    }

    fn publish_status(&self) {
        let mut status = self.function.activity().status.lock();
        status.is_instantiated = self.sandbox.is_some();
        status.is_suspended = self.suspensions.shown_until().is_some();
        status.state_bytes = self.state.bytes();
    }
}
