//! The comparison: each piece of work by each broker in turn, freshly started, in rounds.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use verge_mqtt_proto::QoS;
use verge_storage::Promise;

use super::conns::{self, Security};
use super::crowd;
use super::durable::{self, Watched};
use super::figures::{
    churn_figures, durable_figures, exchange_figures, fan_figures, held_figures, hop_figures,
    idle_figures, kept_figures, restart_figures, roam_figures, subscribe_figures, trickle_figures,
};
use super::flow::{Exchange, Shape};
use super::held;
use super::net::Target;
use super::peers::{Broker, Manner, Peer, ServerFiles};
use super::poll::{SEC, now};
use super::report::{Figures, Point, Results};
use super::roam;
use super::run::{self, Outcome, Timing};
use super::store;
use super::subs;
use super::work::{Kind, UNDER_WAY_BYTES, Work};

/// What is compared, and how.
pub(super) struct Suite {
    pub(super) peers: Vec<Peer>,
    pub(super) works: Vec<Work>,
    pub(super) rounds: usize,
    pub(super) timing: Timing,
    /// Where all files of brokers are, while they run.
    pub(super) folder: PathBuf,
    pub(super) files: Option<ServerFiles>,
    pub(super) tls: Arc<ClientConfig>,
    /// Whether latency is drawn against the offered rate.
    pub(super) sweep: bool,
}

/// Fractions of a broker's own maximum that a sweep offers.
const SWEEP: [f64; 7] = [0.1, 0.25, 0.4, 0.55, 0.7, 0.85, 0.95];

impl Suite {
    /// Does all of it; `so_far` is told after each piece of work.
    pub(super) fn run<E>(&self, so_far: impl Fn(&Results) -> Result<(), E>) -> Result<Results, E> {
        let mut results = Results::new(&self.peers);
        for (at, work) in self.works.iter().enumerate() {
            for round in 0..self.rounds {
                for &peer in &self.peers {
                    eprintln!(
                        "{}/{} {} round {} {}",
                        at + 1,
                        self.works.len(),
                        work.name,
                        round + 1,
                        peer.name()
                    );
                    match self.one(work, peer) {
                        Ok(Some(figures)) => results.add(&work.name, peer, figures),
                        Ok(None) => {}
                        Err(error) => results.fail(&work.name, peer, error),
                    }
                }
            }
            so_far(&results)?;
        }
        if self.sweep {
            self.sweep(&mut results);
            so_far(&results)?;
        }
        Ok(results)
    }

    fn one(&self, work: &Work, peer: Peer) -> Result<Option<Figures>, String> {
        let simple = matches!(work.kind, Kind::Exchange(_) | Kind::Idle(..) | Kind::Churn(..));
        if peer == Peer::Null && !simple {
            return Ok(None);
        }
        if matches!(work.kind, Kind::Held(..)) && peer != Peer::Verge {
            return Ok(None);
        }
        if let Kind::Restart { .. } = work.kind
            && !peer.is_durable()
        {
            return Ok(None);
        }
        if let Kind::Hop(exchange) = &work.kind {
            return self.hop(exchange, peer);
        }
        if let Kind::Roam { promise, sessions, rate } = work.kind {
            return self.roam(promise, sessions, rate, peer);
        }
        let broker = Broker::start(peer, &self.folder, self.files.as_ref(), work.kind.manner())?;
        let (pids, plain) = (broker.pids(), self.plain(&broker));
        let secured = |security| conns::target(&broker, security, &self.tls);
        let figures = match &work.kind {
            Kind::Exchange(exchange) => self.exchange(exchange, &broker).map(Some),
            Kind::Hop(_) | Kind::Roam { .. } => return Ok(None),
            Kind::Idle(security, count) => secured(*security)
                .map(|target| conns::idle(&target, *count, &pids))
                .transpose()
                .map(|found| found.map(|found| idle_figures(&found))),
            Kind::Held(scheme, count) => broker
                .held
                .map(|addr| held::idle(*scheme, addr, &self.tls, *count, &pids))
                .transpose()
                .map(|found| found.map(|found| held_figures(&found))),
            Kind::Churn(security, count) => secured(*security)
                .map(|target| conns::come_and_go(&target, *count, &pids))
                .transpose()
                .map(|found| found.map(|found| churn_figures(&found))),
            Kind::Subscribe { filters, wildcards } => {
                subs::subscribe(&plain, *filters, *wildcards, &pids)
                    .map(|found| Some(subscribe_figures(&found)))
            }
            Kind::Durable { count, live, .. } => {
                let disk_bytes = || broker.disk_bytes();
                let watched = Watched { target: &plain, pids: &pids, disk_bytes: &disk_bytes };
                match live {
                    true => durable::run_beside_live(&watched, *count),
                    false => durable::run(&watched, *count, self.timing.seconds, None),
                }
                .map(|found| Some(durable_figures(&found)))
            }
            Kind::Trickle { rate, secs } => {
                let disk_bytes = || broker.disk_bytes();
                let watched = Watched { target: &plain, pids: &pids, disk_bytes: &disk_bytes };
                let rate = f64::from(*rate);
                durable::trickle(&watched, rate, f64::from(*secs))
                    .map(|found| Some(trickle_figures(&found, rate)))
            }
            Kind::Fan { sessions } => {
                crowd::fan(&broker, &plain, *sessions).map(|found| Some(fan_figures(&found)))
            }
            Kind::Restart { sessions } => {
                return crowd::restart(broker, &plain, *sessions)
                    .map(|found| Some(restart_figures(&found)));
            }
            Kind::Retained { count } => {
                store::retained(&plain, *count, 256, &pids).map(|found| Some(kept_figures(&found)))
            }
            Kind::Offline { sessions, count } => {
                store::offline(&plain, *sessions, *count, 256, &pids)
                    .map(|found| Some(kept_figures(&found)))
            }
        };
        figures.map_err(|error| error.to_string())
    }

    fn plain(&self, broker: &Broker) -> Target {
        conns::target(broker, Security::Plain, &self.tls).expect("every broker speaks TCP")
    }

    /// As fast as it goes, then at half of that, then as fast as every broker can.
    fn exchange(&self, exchange: &Exchange, broker: &Broker) -> std::io::Result<Figures> {
        let (target, pids) = (self.plain(broker), broker.pids());
        let fast = run::exchange(exchange, self.timing, &target, &pids)?;
        // A broker may have delivered nothing at all.
        let half = in_open_loop(exchange, (published(exchange, &fast) / 2.0).max(1.0));
        let slow = run::exchange(&half, self.timing, &target, &pids)?;
        let same = run::exchange(&at_same_rate(exchange), self.timing, &target, &pids)?;
        Ok(exchange_figures(&fast, &slow, &same))
    }

    /// Within one broker, then from another to it.
    fn hop(&self, within: &Exchange, peer: Peer) -> Result<Option<Figures>, String> {
        let Some([near, far]) = Broker::pair(peer, &self.folder, None)? else { return Ok(None) };
        let (target, pids) = (self.plain(&near), [near.pids(), far.pids()].concat());
        let across = Exchange { publish_at: Some(far.addr), ..within.clone() };
        await_link(far.addr, &target).map_err(|error| error.to_string())?;
        let measure = |exchange: &Exchange| {
            let fast = run::exchange(exchange, self.timing, &target, &pids)?;
            Ok([fast, run::exchange(&at_same_rate(exchange), self.timing, &target, &pids)?])
        };
        let found = measure(within).and_then(|within| Ok(hop_figures(&within, &measure(&across)?)));
        found.map(Some).map_err(|error: io::Error| error.to_string())
    }

    /// Sessions go from one node to the other: no other broker's do.
    fn roam(
        &self,
        promise: Promise,
        sessions: usize,
        rate: u32,
        peer: Peer,
    ) -> Result<Option<Figures>, String> {
        if peer != Peer::Verge {
            return Ok(None);
        }
        let pair = Broker::pair(peer, &self.folder, Some(promise))?;
        let Some([near, far]) = pair else { return Ok(None) };
        let targets = [self.plain(&near), self.plain(&far)];
        let found = await_link(far.addr, &targets[0]).and_then(|()| {
            let pids = [near.pids(), far.pids()].concat();
            roam::roam([&targets[0], &targets[1]], sessions, rate, &pids)
        });
        found.map(|found| Some(roam_figures(&found))).map_err(|error| error.to_string())
    }

    /// Latency against offered rate, pairs at QoS 1.
    fn sweep(&self, results: &mut Results) {
        let exchange = Exchange {
            shape: Shape::Pairs,
            publishers: 50,
            subscribers: 50,
            qos: QoS::AtLeastOnce,
            payload_bytes: 64,
            rate: None,
            window: 16,
            publish_at: None,
        };
        for &peer in &self.peers {
            eprintln!("latency against offered rate: {}", peer.name());
            let points = self.sweep_one(&exchange, peer);
            match points {
                Ok(points) => results.curves.push((peer, points)),
                Err(error) => results.fail("latency against offered rate", peer, error),
            }
        }
    }

    fn sweep_one(&self, exchange: &Exchange, peer: Peer) -> Result<Vec<Point>, String> {
        let broker = Broker::start(peer, &self.folder, None, Manner::default())?;
        let (target, pids) = (self.plain(&broker), broker.pids());
        let measure = |exchange: &Exchange| {
            run::exchange(exchange, self.timing, &target, &pids).map_err(|error| error.to_string())
        };
        let most = published(exchange, &measure(exchange)?);
        let mut points = Vec::new();
        for fraction in SWEEP {
            let rate = most * fraction;
            let found = measure(&in_open_loop(exchange, rate))?;
            let Outcome { rate: delivered, p50_ms, p99_ms, .. } = found;
            points.push(Point { offered: rate, delivered, p50_ms, p99_ms });
        }
        Ok(points)
    }
}

/// Most messages that a publisher has under way in open loop.
const OPEN_WINDOW: u64 = 1_000;

/// Deliveries a second at which brokers are compared: half of what the slowest of them can.
const SAME_RATE: f64 = 30_000.0;
/// And bytes of payload a second.
const SAME_BYTES: f64 = 64.0 * 1024.0 * 1024.0;

/// How long two brokers may take to find each other, in nanoseconds.
const LINK_MAX: u64 = 30 * SEC;

/// Waits until what is published at one broker reaches a subscriber of the other.
fn await_link(far: SocketAddr, target: &Target) -> io::Result<()> {
    let probe = Exchange {
        shape: Shape::Pairs,
        publishers: 1,
        subscribers: 1,
        qos: QoS::AtLeastOnce,
        payload_bytes: 64,
        rate: Some(10.0),
        window: 1,
        publish_at: Some(far),
    };
    let timing = Timing { warmup: 0.0, seconds: 0.3 };
    let end = now() + LINK_MAX;
    loop {
        let counts = run::exchange(&probe, timing, target, &[])?.counts;
        if counts.delivered > 0 && counts.is_clean() {
            return Ok(());
        }
        if now() > end {
            return Err(io::Error::other("the two brokers do not find each other"));
        }
    }
}

/// The same at the rate that every broker can.
fn at_same_rate(exchange: &Exchange) -> Exchange {
    in_open_loop(exchange, same_rate(exchange))
}

/// So many messages a second; the window bounds only what brokers' own queues must bear.
fn in_open_loop(exchange: &Exchange, rate: f64) -> Exchange {
    let window = UNDER_WAY_BYTES / (exchange.publishers * exchange.payload_bytes);
    let window = (window as u64).clamp(1, OPEN_WINDOW);
    Exchange { rate: Some(rate), window, ..exchange.clone() }
}

/// Messages published a second at the rate that is the same for everyone.
fn same_rate(exchange: &Exchange) -> f64 {
    let deliveries = SAME_RATE.min(SAME_BYTES / exchange.payload_bytes as f64);
    deliveries / fan(exchange)
}

/// Messages published a second when this many were delivered.
fn published(exchange: &Exchange, outcome: &Outcome) -> f64 {
    outcome.rate / fan(exchange)
}

/// How many get each message.
fn fan(exchange: &Exchange) -> f64 {
    match exchange.shape {
        Shape::Pairs | Shape::Shared => 1.0,
        Shape::FanIn | Shape::FanOut => exchange.subscribers as f64,
    }
}
