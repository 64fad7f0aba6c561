//! Elects one node among those that reach the same broker, by a connection with a common ClientId.
//!
//! A broker closes a connection when another takes its ClientId. The holder takes it back after
//! [`DEFENCE`], so a challenger that keeps it for [`UNCONTESTED`] knows that there is no holder. Only
//! the broker can tell which nodes share it: URLs repeat in every cabinet, and differ for one broker.
//! A [substitute](Fitness::Substitute) waits longer for both, so it gives way to a preferred node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use verge_client::SessionOptions;
use verge_model::Millis;
use verge_runtime::clock::instant;

use super::link::Link;
use super::protocol::Protocol;
use super::{Bridge, RECONNECT_MAX};

/// How long a holder leaves the connection to a challenger. Whoever takes it sooner is another challenger.
const DEFENCE: Duration = Duration::from_millis(300);

pub(super) const UNCONTESTED: Duration = Duration::from_secs(2);

/// What a substitute adds to both.
const HANDICAP: Duration = Duration::from_secs(3);

/// The pause between a node's challenges. It grows when they meet those of others, so that the
/// broker sees about one every three seconds, however many nodes there are.
const PAUSE_MIN: Duration = Duration::from_secs(6);
const PAUSE_MAX: Duration = Duration::from_secs(3 * 3_600);

/// The outcome of a challenge.
pub(super) enum Verdict {
    /// This node holds the lock until it drops it.
    Won,
    /// Nobody has it, and this node has declined for this reason.
    Vacant(String),
    Lost,
    Unreachable(String),
}

/// How well a node can receive for the others.
#[derive(Debug, PartialEq, Eq)]
pub enum Fitness {
    /// As well as any.
    Preferred,
    /// It receives only while no preferred node does.
    Substitute,
    /// It never does, for this reason.
    Unable(String),
}

pub(super) type FitnessNow = Arc<dyn Fn() -> Fitness + Send + Sync>;

/// What a holder does when it is challenged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Challenged {
    Defends,
    Yields,
}

/// A node's part in one election. It ends when it is dropped.
pub(super) struct Lock {
    verdicts: mpsc::Receiver<Verdict>,
    _task: JoinSet<Option<()>>,
}

impl Lock {
    /// Competes for the session with this ClientId.
    pub(super) fn new(
        bridge: Arc<Bridge>,
        client_id: &str,
        challenged: Challenged,
        fitness: FitnessNow,
    ) -> Self {
        // It is persistent and acknowledges nothing, in case the broker gives a login only one session.
        let options = bridge.persistent(format!("{client_id}-lock"));
        let (sender, verdicts) = mpsc::channel(1);
        let (start, mut task) = (instant(), JoinSet::new());
        let contender = Contender { bridge, options, fitness, failures: 0, start };
        task.spawn(contender.run(challenged, sender));
        Self { verdicts, _task: task }
    }

    pub(super) async fn next(&mut self) -> Verdict {
        self.verdicts.recv().await.expect("the task runs while its lock exists")
    }
}

struct Contender {
    bridge: Arc<Bridge>,
    options: SessionOptions,
    fitness: FitnessNow,
    /// Selects the address.
    failures: usize,
    start: Instant,
}

impl Contender {
    async fn run(mut self, challenged: Challenged, verdicts: mpsc::Sender<Verdict>) -> Option<()> {
        let mut pause = PAUSE_MIN;
        loop {
            let mut link = match self.connect().await {
                Ok(link) => link,
                Err(cause) => {
                    verdicts.send(Verdict::Unreachable(cause)).await.ok()?;
                    sleep(jittered(RECONNECT_MAX / 4 * self.failures.min(3) as u32)).await;
                    continue;
                }
            };
            let since = instant();
            let verdict =
                if timeout(UNCONTESTED + self.handicap(), self.keep(&mut link)).await.is_ok() {
                    let is_crowded = instant().duration_since(since) < DEFENCE / 2;
                    let factor = if is_crowded { 2.0 } else { 0.96 };
                    pause = pause.mul_f32(factor).clamp(PAUSE_MIN, PAUSE_MAX);
                    Verdict::Lost
                } else if let Fitness::Unable(cause) = (self.fitness)() {
                    Verdict::Vacant(cause)
                } else {
                    verdicts.send(Verdict::Won).await.ok()?;
                    self.keep(&mut link).await;
                    if challenged == Challenged::Defends {
                        drop(link);
                        self.defend().await
                    }
                    Verdict::Lost
                };
            drop(link);
            verdicts.send(verdict).await.ok()?;
            sleep(jittered(pause)).await;
        }
    }

    /// A node that is unable has it too, or it would take a substitute's lock for vacant.
    fn handicap(&self) -> Duration {
        if (self.fitness)() == Fitness::Preferred { Duration::ZERO } else { HANDICAP }
    }

    async fn defend(&mut self) -> ! {
        loop {
            sleep(DEFENCE + self.handicap()).await;
            match self.connect().await {
                Ok(mut link) => self.keep(&mut link).await,
                Err(_) => sleep(RECONNECT_MAX).await,
            }
        }
    }

    async fn connect(&mut self) -> Result<Link, String> {
        let accepted = async {
            let protocol =
                Protocol::new(&self.options, false).map_err(|fault| fault.to_string())?;
            let mut link = Link::new(protocol, self.bridge.open(self.failures).await?, self.now());
            while !link.protocol.is_accepted() {
                self.turn(&mut link).await?;
            }
            Ok(link)
        };
        accepted.await.inspect_err(|_| self.failures = self.failures.wrapping_add(1))
    }

    /// Returns when the connection has ended.
    async fn keep(&self, link: &mut Link) {
        while self.turn(link).await.is_ok() {}
    }

    async fn turn(&self, link: &mut Link) -> Result<(), String> {
        link.turn(None, || self.now()).await?;
        while link.protocol.poll().map_err(|fault| fault.to_string())?.is_some() {}
        Ok(())
    }

    fn now(&self) -> Millis {
        Millis(0) + instant().duration_since(self.start)
    }
}

fn jittered(pause: Duration) -> Duration {
    pause.mul_f32(rand::random_range(0.6..1.4))
}
