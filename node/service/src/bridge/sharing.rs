//! Decides under which session a node's bridge connects.
//!
//! The nodes of a mesh that subscribe alike have one session at the other broker, which the holder of
//! its [lock](super::lock) uses. So each message comes once and in order, and none waits for a dead
//! node. The other nodes only send. A session that the node has used before is emptied first.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Bridge;
use super::exchange::{Duty, Exchange, Report, Session};
use super::lock::{Challenged, Fitness, FitnessNow, Lock, Verdict};

/// An earlier session is empty once a connection brings nothing for so long after its UNSUBACK.
const QUIET: Duration = Duration::from_secs(1);

/// A session at the other broker.
#[derive(Debug, Clone)]
pub struct StoredSession {
    pub client_id: String,
    /// The filters that it may have.
    pub filters: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// It asks whether another node still uses the last of the earlier sessions.
    Claiming,
    /// The present session subscribes before the earlier one unsubscribes.
    Subscribing,
    Draining {
        quiet_at: Option<Instant>,
        has_received: bool,
    },
    /// It asks whether another node uses the present session. Rows wait.
    Undecided,
    Standby,
    Receiving,
}

/// Directs the [`Exchange`] of a node.
pub struct Sharing {
    bridge: Arc<Bridge>,
    earlier: Vec<StoredSession>,
    /// The filters that the present session is to lose.
    removed: Vec<String>,
    fitness: FitnessNow,
    phase: Phase,
    lock: Option<Lock>,
    /// Whether a failure was reported that the lock's next verdict can end.
    is_failing: bool,
}

impl Sharing {
    /// `stored` are the sessions that this node has used.
    pub fn new(
        bridge: Arc<Bridge>,
        mut stored: Vec<StoredSession>,
        fitness: impl Fn() -> Fitness + Send + Sync + 'static,
        exchange: &mut Exchange,
    ) -> Self {
        let client_id = bridge.node_options().client_id;
        let present = stored.extract_if(.., |session| session.client_id == client_id);
        let removed = present.flat_map(|session| session.filters);
        let removed = removed.filter(|filter| !bridge.filters().contains(filter)).collect();
        let mut this = Self {
            bridge,
            earlier: stored,
            removed,
            fitness: Arc::new(fitness),
            phase: Phase::Undecided,
            lock: None,
            is_failing: false,
        };
        this.begin(exchange);
        this
    }

    /// Whether this node leaves the incoming messages to another.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.phase == Phase::Standby
    }

    /// As [`Exchange::next`], but it may return nothing.
    pub async fn next(&mut self, exchange: &mut Exchange) -> Vec<Report> {
        let quiet_at =
            if let Phase::Draining { quiet_at, .. } = self.phase { quiet_at } else { None };
        let quiet_at = quiet_at.filter(|_| exchange.unacknowledged == 0);
        tokio::select! {
            biased;
            Some(verdict) = async { Some(self.lock.as_mut()?.next().await) } => {
                self.handle_verdict(verdict, exchange).into_iter().collect()
            }
            reports = exchange.next() => self.handle_reports(reports, exchange),
            Some(()) = async { sleep_until(quiet_at?).await; Some(()) } => {
                self.handle_quiet(exchange).into_iter().collect()
            }
        }
    }

    /// Turns to the next earlier session, or to the present one.
    fn begin(&mut self, exchange: &mut Exchange) {
        let (bridge, present) = (Arc::clone(&self.bridge), self.bridge.node_options().client_id);
        let lock = |client_id, challenged| {
            Some(Lock::new(bridge, client_id, challenged, Arc::clone(&self.fitness)))
        };
        let phase;
        (self.lock, phase) = match self.earlier.last() {
            Some(earlier) => (lock(&earlier.client_id, Challenged::Yields), Phase::Claiming),
            None if self.bridge.is_shared() => {
                (lock(&present, Challenged::Defends), Phase::Undecided)
            }
            None => (None, Phase::Receiving),
        };
        self.enter(phase, exchange);
    }

    fn enter(&mut self, phase: Phase, exchange: &mut Exchange) {
        let present = |duty| Session {
            filters: self.bridge.filters().to_vec(),
            removed: self.removed.clone(),
            ..Session::new(self.bridge.node_options(), duty)
        };
        exchange.switch_to(match phase {
            Phase::Claiming | Phase::Undecided => present(Duty::Wait),
            Phase::Subscribing => present(Duty::Receive),
            Phase::Receiving => present(Duty::Exchange),
            Phase::Standby => Session::new(self.bridge.options("out"), Duty::Send),
            Phase::Draining { .. } => {
                let earlier = self.earlier.last().expect("it has claimed one").clone();
                let options = self.bridge.persistent(earlier.client_id);
                Session { removed: earlier.filters, ..Session::new(options, Duty::Receive) }
            }
        });
        self.phase = phase;
    }

    fn drain(&mut self, exchange: &mut Exchange) {
        self.enter(Phase::Draining { quiet_at: None, has_received: false }, exchange);
    }

    fn handle_verdict(&mut self, verdict: Verdict, exchange: &mut Exchange) -> Option<Report> {
        let to = self.bridge.destination();
        match (&verdict, self.phase) {
            (Verdict::Unreachable(_), _) | (Verdict::Lost | Verdict::Vacant(_), Phase::Standby) => {
            }
            (Verdict::Won, Phase::Claiming) if self.bridge.filters().is_empty() => {
                self.drain(exchange)
            }
            (Verdict::Won, Phase::Claiming) => self.enter(Phase::Subscribing, exchange),
            (Verdict::Won, _) => {
                tracing::info!(%to, "this node receives the bridge's messages for the mesh");
                self.enter(Phase::Receiving, exchange);
            }
            // An earlier session stays stored, and is looked at again after the next start.
            (Verdict::Lost | Verdict::Vacant(_), _) if self.earlier.pop().is_some() => {
                self.begin(exchange)
            }
            (Verdict::Lost | Verdict::Vacant(_), _) => self.enter(Phase::Standby, exchange),
        }
        let cause = match verdict {
            Verdict::Unreachable(cause) | Verdict::Vacant(cause) => Some(cause),
            Verdict::Won | Verdict::Lost => None,
        };
        let was_failing = std::mem::replace(&mut self.is_failing, cause.is_some());
        cause.map(Report::Failing).or(was_failing.then_some(Report::Working))
    }

    fn handle_reports(&mut self, mut reports: Vec<Report>, exchange: &mut Exchange) -> Vec<Report> {
        let has = |is_meant: fn(&Report) -> bool| reports.iter().any(is_meant);
        let is_unsubscribed = has(|report| matches!(report, Report::Unsubscribed));
        match &mut self.phase {
            Phase::Subscribing => {
                if has(|report| matches!(report, Report::Subscribed)) {
                    self.drain(exchange);
                }
                // The broker sends them again, after those of the earlier session.
                reports.retain(|report| {
                    !matches!(report, Report::Received(..) | Report::Unsubscribed)
                });
            }
            Phase::Draining { .. } if exchange.is_closed() => {
                self.begin(exchange);
                reports.retain(|report| matches!(report, Report::Failing(_)));
            }
            Phase::Draining { quiet_at, has_received } => {
                *has_received |= has(|report| matches!(report, Report::Received(..)));
                *quiet_at = (quiet_at.is_some() || is_unsubscribed).then(|| Instant::now() + QUIET);
                reports.retain(|report| !matches!(report, Report::Unsubscribed));
            }
            // Another node may have won while this one was stalled.
            Phase::Receiving if self.lock.is_some() && exchange.is_closed() => {
                self.is_failing = true;
                self.begin(exchange);
            }
            Phase::Receiving if is_unsubscribed => self.removed.clear(),
            Phase::Receiving | Phase::Claiming | Phase::Undecided | Phase::Standby => {}
        }
        reports
    }

    fn handle_quiet(&mut self, exchange: &mut Exchange) -> Option<Report> {
        if matches!(self.phase, Phase::Draining { has_received: true, .. }) {
            self.drain(exchange);
            return None;
        }
        let retired = self.earlier.pop()?;
        self.begin(exchange);
        Some(Report::Retired(retired.client_id))
    }
}
