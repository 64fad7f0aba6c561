//! Measures one message exchange against one broker.

use std::io;

use verge_mqtt_proto::QoS;

use super::flow::{Counts, Exchange, Flow};
use super::net::poll::{MS, SEC, now};
use super::net::{Net, Target};
use super::procfs::{Usage, machine_cpu_secs, stolen_secs};
use super::turns::Sliced;

/// Connections begun at once when a workload is set up.
const CONNECTING_MAX: usize = 200;
/// After this time another broker knows what was subscribed, in nanoseconds.
const ROUTED: u64 = 200 * MS;
/// Silence after which what has not arrived is lost, in nanoseconds.
const DRAIN: u64 = 2 * SEC;
/// Silence after which it is the turn of another broker, in nanoseconds.
const PAUSE: u64 = 200 * MS;
/// A turn of which the host of a virtual machine took more than this share is no measure of the broker. Of a short
/// turn that is two of the ticks in which Linux counts it.
const STOLEN_SHARE_MAX: f64 = 0.06;
/// How often such a turn is done again at most.
const REPEATS_MAX: usize = 3;

/// How long an exchange is measured.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timing {
    /// Before the measured window, in seconds.
    pub(super) warmup: f64,
    /// The measured window, in seconds.
    pub(super) seconds: f64,
}

/// What one exchange with one broker showed.
#[derive(Debug, Clone, Default, serde::Serialize)]
pub(super) struct Outcome {
    /// Deliveries a second.
    pub(super) rate: f64,
    /// The broker's CPU seconds per million deliveries; none without its process ids.
    pub(super) cpu: Option<f64>,
    /// Latency, in milliseconds.
    pub(super) p50_ms: Option<f64>,
    /// Latency, in milliseconds.
    pub(super) p99_ms: Option<f64>,
    /// How late messages were written, in milliseconds.
    pub(super) lag_p99_ms: Option<f64>,
    /// Share of the window in which the generator's thread ran.
    pub(super) generator_share: f64,
    /// Share in which the generator's thread waited for a core.
    pub(super) generator_wait: f64,
    /// Share in which the broker's threads waited for a core, summed.
    pub(super) broker_wait: f64,
    /// Cores' worth of work of everybody else.
    pub(super) others_share: f64,
    /// The whole run, warm-up included.
    pub(super) counts: Counts,
    /// What the broker did wrong: a subscriber that does not read what is offered loses messages at QoS 0.
    pub(super) faults: u64,
    /// What to mind when reading the figures.
    pub(super) notes: Vec<String>,
}

/// Runs an exchange in one piece.
pub(super) fn exchange(
    exchange: &Exchange,
    timing: Timing,
    target: &Target,
    pids: &[u32],
) -> io::Result<Outcome> {
    let mut running = Running::connect(exchange.clone(), target, pids)?;
    running.was_disturbed = !running.turn(timing);
    Ok(running.finish())
}

/// An exchange whose clients are connected.
pub(super) struct Running {
    exchange: Exchange,
    net: Net,
    flow: Flow,
    pids: Vec<u32>,
    /// In the measured windows so far.
    spent: Spent,
    /// Whether the host took much of one of them.
    was_disturbed: bool,
}

impl Running {
    /// Connects its clients; the CPU of `pids` is the broker's.
    pub(super) fn connect(exchange: Exchange, target: &Target, pids: &[u32]) -> io::Result<Self> {
        let mut net = Net::to(target.clone())?;
        let mut flow = Flow::new(exchange.clone(), run_number(), target.version);
        let subscribers = (0..exchange.subscribers).map(|number| flow.subscriber(number)).collect();
        let publishers = (0..exchange.publishers).map(|number| flow.publisher(number)).collect();
        net.connect_all(&mut flow, CONNECTING_MAX, subscribers);
        if let (Some(addr), Some(target)) = (exchange.publish_at, &mut net.target) {
            target.addr = addr;
            run_until(&mut net, &mut flow, now() + ROUTED);
        }
        net.connect_all(&mut flow, CONNECTING_MAX, publishers);
        if net.failed > 0 {
            let why = net.error.clone().unwrap_or_default();
            return Err(io::Error::other(format!("{} connections failed: {why}", net.failed)));
        }
        let (pids, spent) = (pids.to_vec(), Spent::default());
        Ok(Self { exchange, net, flow, pids, spent, was_disturbed: false })
    }

    /// Goes on for so long; false if the host took much of that time.
    fn turn(&mut self, timing: Timing) -> bool {
        let Self { net, flow, pids, spent, .. } = self;
        let ns = |secs: f64| (secs * SEC as f64) as u64;
        let (from, to) = (ns(timing.warmup), ns(timing.warmup + timing.seconds));
        let (stolen, start) = (stolen_secs(), now());
        flow.begin(from, to);
        run_until(net, flow, start + from);
        let before = Spent::until_now(pids, flow.counts.delivered);
        run_until(net, flow, start + to);
        // Many large messages that share a connection's time arrive together. Without one there is no figure.
        while flow.counts.delivered == before.delivered && now() < start + to + DRAIN {
            run_until(net, flow, now() + 20 * MS);
        }
        flow.end();
        spent.add(&before, &Spent::until_now(pids, flow.counts.delivered));
        self.drain(PAUSE);
        stolen_secs() - stolen <= STOLEN_SHARE_MAX * (timing.warmup + timing.seconds)
    }

    /// Reads until everything has arrived, or nothing for `silence` nanoseconds.
    fn drain(&mut self, silence: u64) {
        let (Self { net, flow, .. }, start) = (self, now());
        while !flow.is_complete() && now() < flow.last_arrival().max(start) + silence {
            net.turn(flow, now() + 20 * MS);
            flow.step(net);
        }
        // What acknowledges the last arrivals is written too.
        net.turn(flow, now());
    }
}

impl Sliced for Running {
    type Found = Outcome;

    /// What became of the messages of a turn that is done again counts all the same.
    fn slice(&mut self, timing: Timing) {
        for _ in 0..REPEATS_MAX {
            let until_now = (self.spent, self.flow.latency.clone(), self.flow.lag.clone());
            if self.turn(timing) {
                return;
            }
            (self.spent, self.flow.latency, self.flow.lag) = until_now;
        }
        self.was_disturbed |= !self.turn(timing);
    }

    fn finish(mut self) -> Outcome {
        self.drain(DRAIN);
        let Self { exchange, mut net, mut flow, pids, spent, was_disturbed } = self;
        flow.close_books();
        let mut outcome = spent.outcome(!pids.is_empty());
        outcome.counts = flow.counts;
        outcome.p50_ms = flow.latency.quantile_ms(0.5);
        outcome.p99_ms = flow.latency.quantile_ms(0.99);
        outcome.lag_p99_ms = flow.lag.quantile_ms(0.99);
        outcome.note(&exchange);
        if was_disturbed {
            outcome.notes.push("the machine's host took its processors".to_owned());
        }
        net.leave_all();
        outcome
    }
}

fn run_until(net: &mut Net, flow: &mut Flow, until: u64) {
    while now() < until {
        let next = flow.step(net).min(until);
        net.turn(flow, next);
    }
}

/// Another number for each run.
pub(super) fn run_number() -> u32 {
    rand::random()
}

/// What the machine has done in some time.
#[derive(Clone, Copy, Default)]
struct Spent {
    nanos: u64,
    broker: Usage,
    own: Usage,
    /// CPU seconds of all processes.
    machine: f64,
    delivered: u64,
}

impl Spent {
    fn until_now(pids: &[u32], delivered: u64) -> Self {
        let nanos = now();
        let (broker, own) = (Usage::of(pids), Usage::of(&[std::process::id()]));
        Self { nanos, broker, own, machine: machine_cpu_secs(), delivered }
    }

    /// What was spent between two moments, too.
    fn add(&mut self, before: &Self, after: &Self) {
        self.nanos += after.nanos - before.nanos;
        self.broker += after.broker.since(before.broker);
        self.own += after.own.since(before.own);
        self.machine += after.machine - before.machine;
        self.delivered += after.delivered - before.delivered;
    }

    fn outcome(&self, has_broker: bool) -> Outcome {
        let Self { broker, own, .. } = self;
        let (secs, delivered) = (self.nanos as f64 / SEC as f64, self.delivered as f64);
        let others = self.machine - broker.cpu_secs - own.cpu_secs;
        Outcome {
            rate: delivered / secs,
            cpu: (has_broker && delivered > 0.0).then(|| broker.cpu_secs / delivered * 1e6),
            generator_share: own.cpu_secs / secs,
            generator_wait: own.wait_secs / secs,
            broker_wait: broker.wait_secs / secs,
            others_share: if has_broker { (others / secs).max(0.0) } else { 0.0 },
            ..Outcome::default()
        }
    }
}

/// Above these a figure is worth a remark.
const GENERATOR_BUSY: f64 = 0.9;
const WAIT_HIGH: f64 = 0.1;
const OTHERS_HIGH: f64 = 0.2;
const LAG_HIGH_MS: f64 = 10.0;

impl Outcome {
    fn note(&mut self, exchange: &Exchange) {
        let mut notes = Vec::new();
        if self.generator_share > GENERATOR_BUSY {
            notes.push("the generator's thread was the limit".to_owned());
        }
        if self.generator_wait.max(self.broker_wait) > WAIT_HIGH {
            notes.push("threads waited for a core".to_owned());
        }
        if self.others_share > OTHERS_HIGH {
            notes.push(format!("other processes took {:.1} cores", self.others_share));
        }
        let Counts { lost, doubled, corrupt, reordered, bad_acks, .. } = self.counts;
        let is_unread = exchange.qos == QoS::AtMostOnce
            && exchange.rate.is_some()
            && self.generator_share + self.generator_wait > GENERATOR_BUSY;
        self.faults = doubled + corrupt + reordered + bad_acks + if is_unread { 0 } else { lost };
        if let Some(rate) = exchange.rate {
            let fan = self.counts.delivered as f64 / self.counts.sent.max(1) as f64;
            if self.rate < rate * fan * 0.98 {
                notes.push("the asked rate was not kept up".to_owned());
            }
            if let Some(lag) = self.lag_p99_ms.filter(|lag| *lag > LAG_HIGH_MS) {
                notes.push(format!("messages were written {lag:.0} ms late"));
            }
        }
        if !self.counts.is_clean() {
            let Counts { lost, doubled, reordered, corrupt, bad_acks, broken, stalls, .. } =
                self.counts;
            let faults = [
                (lost, "lost"),
                (doubled, "doubled"),
                (reordered, "reordered"),
                (corrupt, "corrupt"),
                (bad_acks, "bad acknowledgements"),
                (broken, "broken connections"),
                (stalls, "stalls"),
            ];
            let found = faults.iter().filter(|(count, _)| *count > 0);
            notes.extend(found.map(|(count, what)| format!("{count} {what}")));
        }
        self.notes = notes;
    }
}
