//! Runs the calls of one function: instantiates it on first use, drops it when idle, and suspends
//! it when it keeps failing. Times are milliseconds since 1970.

use std::sync::Arc;

use bytes::Bytes;
use verge_rules::Effect;

use crate::Result;
use crate::activity::{Count, LogLine};
use crate::function::{Call, Function, Trigger};
use crate::sandbox::Sandbox;
use crate::state::State;

/// An instance without a call for this long is dropped.
pub(crate) const IDLE_MS: u64 = 60_000;

/// So many failures in a row suspend a function, for this long.
pub(crate) const FAILURES_MAX: u32 = 10;
pub(crate) const SUSPENSION_MS: u64 = 600_000;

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
    sandbox: Option<Sandbox>,
    state: State,
    last_call: u64,
    last_tick: u64,
    /// Whether the last call was the timer's.
    was_tick: bool,
    failures: u32,
    suspended_at: Option<u64>,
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
            failures: 0,
            suspended_at: None,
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

    /// The function.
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
            self.sandbox = Some(Sandbox::new(&self.function, &self.module, &self.node, now)?);
        }
        Ok(())
    }

    /// Runs the timer's call if it is due, or else the oldest queued call. `None` if nothing ran.
    pub fn poll(&mut self, now: u64) -> Option<Report> {
        // A clock that was set back ends each wait early, and never prolongs it.
        let is_over = |since: u64, span: u64| !(since..since + span).contains(&now);
        if let Some(since) = self.suspended_at {
            if !is_over(since, SUSPENSION_MS) {
                let activity = self.function.activity();
                activity.add(Count::Dropped, std::iter::from_fn(|| activity.take()).count());
                return None;
            }
            (self.suspended_at, self.failures) = (None, 0);
            self.publish_status();
        }
        // A timer that is always due takes turns with the queue.
        let has_turn = !self.was_tick || self.function.activity().queued() == 0;
        let period = self.function.spec().every_ms.filter(|_| has_turn);
        if let Some(period) = period.filter(|period| is_over(self.last_tick, *period)) {
            // Ticks keep their phase, and those that were missed are skipped.
            self.last_tick = now - now.saturating_sub(self.last_tick) % period;
            return Some(self.call(Call::default(), now));
        }
        if let Some(call) = self.function.activity().take() {
            return Some(self.call(call, now));
        }
        if self.sandbox.is_some() && is_over(self.last_call, IDLE_MS) {
            self.sandbox = None;
            self.publish_status();
        }
        None
    }

    /// When [`Self::poll`] has something to do without a new call.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<u64> {
        if let Some(since) = self.suspended_at {
            return Some(since + SUSPENSION_MS);
        }
        let tick = self.function.spec().every_ms.map(|period| self.last_tick + period);
        tick.into_iter().chain(self.sandbox.as_ref().map(|_| self.last_call + IDLE_MS)).min()
    }

    /// Runs one call, and counts and logs it. A call that fails has no effects and changes no state.
    pub fn call(&mut self, call: Call, now: u64) -> Report {
        (self.last_call, self.was_tick) = (now, call.trigger == Trigger::Timer);
        self.state.expire(now);
        let mut report = Report { error: self.instantiate(now).err(), ..Report::default() };
        if let Some(mut sandbox) = self.sandbox.take() {
            let is_sound;
            (report, is_sound) = sandbox.call(call, &mut self.state, now);
            self.sandbox = is_sound.then_some(sandbox);
        }
        if report.error.is_some() {
            report.effects.clear();
            self.state.roll_back();
            self.failures += 1;
        } else {
            self.state.commit();
            self.failures = 0;
        }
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
        if self.failures == FAILURES_MAX {
            (self.suspended_at, self.sandbox) = (Some(now), None);
            let text = format!("suspended after {FAILURES_MAX} failures in a row");
            activity.append(LogLine { at: now, is_error: true, text });
        }
        self.publish_status();
        activity.add(Count::Outputs, report.effects.len());
        activity.add(Count::Calls, 1);
    }

    fn publish_status(&self) {
        let mut status = self.function.activity().status.lock();
        status.is_instantiated = self.sandbox.is_some();
        status.is_suspended = self.suspended_at.is_some();
        status.state_bytes = self.state.bytes();
    }
}
