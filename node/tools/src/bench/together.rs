//! Workloads for which all brokers run at once and [alternate](super::turns): exchanges within one
//! broker and between two, and connection churn.

use std::io;
use std::net::SocketAddr;

use verge_client::address::Scheme;
use verge_mqtt_proto::QoS;

use super::flow::{Exchange, Shape};
use super::net::Target;
use super::net::poll::{SEC, now};
use super::peers::{Broker, Manner, Peer};
use super::report::figures::{churn_figures, exchange_figures, hop_figures};
use super::report::{Figures, Point};
use super::run::{self, Outcome, Running, Timing};
use super::suite::Suite;
use super::turns::in_turns;
use super::work::UNDER_WAY_BYTES;
use super::workloads::conns::{self, Churn, Security};

/// Fractions of a broker's own maximum that a sweep offers.
const SWEEP: [f64; 7] = [0.1, 0.25, 0.4, 0.55, 0.7, 0.85, 0.95];

/// Those that are compared.
struct Field {
    entrants: Vec<Entrant>,
    /// Those that could not go on, and why.
    out: Vec<(Peer, String)>,
    /// What their exchanges go over.
    scheme: Scheme,
}

/// One of them.
struct Entrant {
    peer: Peer,
    /// Subscribers are at the first.
    brokers: Vec<Broker>,
    /// Of its exchanges so far, in their order.
    outcomes: Vec<Outcome>,
}

impl Suite {
    /// As fast as it goes, then at half of that, then as fast as every broker can.
    pub(super) fn exchange(
        &self,
        exchange: &Exchange,
        scheme: Scheme,
        manner: Manner,
    ) -> Vec<(Peer, Result<Figures, String>)> {
        let mut field = Field { scheme, ..self.single(manner) };
        field.entrants.retain(|it| conns::target_over(&it.brokers[0], scheme, &self.tls).is_some());
        self.measure(&mut field, |_| [exchange.clone()]);
        self.measure(&mut field, |it| [at_fraction(exchange, &it.outcomes[0], 0.5)]);
        self.measure(&mut field, |_| [at_same_rate(exchange)]);
        field.found(|found| exchange_figures(&found[0], &found[1], &found[2]))
    }

    /// Within one broker and from another to it; as fast as it goes, then as fast as every broker can.
    pub(super) fn hop(&self, within: &Exchange) -> Vec<(Peer, Result<Figures, String>)> {
        let mut field = Field::of(&self.peers, |peer| {
            let Some([near, far]) = Broker::pair(peer, &self.folder, None)? else {
                return Ok(Vec::new());
            };
            await_link(far.addr, &self.plain(&near)).map_err(|error| error.to_string())?;
            Ok(vec![near, far])
        });
        for within in [within.clone(), at_same_rate(within)] {
            self.measure(&mut field, |it| {
                let across = Exchange { publish_at: Some(it.brokers[1].addr), ..within.clone() };
                [within.clone(), across]
            });
        }
        field.found(|found| hop_figures([&found[0], &found[2]], [&found[1], &found[3]]))
    }

    /// Latency at each of [`SWEEP`].
    pub(super) fn curves(&self, exchange: &Exchange) -> Vec<(Peer, Result<Vec<Point>, String>)> {
        let mut field = self.single(Manner::default());
        self.measure(&mut field, |_| [exchange.clone()]);
        for fraction in SWEEP {
            self.measure(&mut field, |it| [at_fraction(exchange, &it.outcomes[0], fraction)]);
        }
        field.found(|found| {
            let most = published(exchange, &found[0]);
            let point = |(fraction, found): (&f64, &Outcome)| {
                let Outcome { rate: delivered, p50_ms, p99_ms, .. } = *found;
                Point { offered: most * fraction, delivered, p50_ms, p99_ms }
            };
            SWEEP.iter().zip(&found[1..]).map(point).collect()
        })
    }

    /// Clients come and go, at those brokers that have this security.
    pub(super) fn churn(&self, security: Security) -> Vec<(Peer, Result<Figures, String>)> {
        let Field { entrants, out, .. } = self.single(Manner::default());
        let begin = |it: &Entrant| {
            let target = conns::target(&it.brokers[0], security, &self.tls)?;
            Some((it.peer, Churn::new(&target, &it.pids())))
        };
        let (peers, all): (Vec<_>, _) = entrants.iter().filter_map(begin).unzip();
        let found = in_turns(all, self.timing).into_iter().map(|found| match found {
            Ok(found) => Ok(churn_figures(&found)),
            Err(error) => Err(error.to_string()),
        });
        let out = out.into_iter().map(|(peer, why)| (peer, Err(why)));
        peers.into_iter().zip(found).chain(out).collect()
    }

    /// One broker of each kind.
    fn single(&self, manner: Manner) -> Field {
        Field::of(&self.peers, |peer| {
            Ok(vec![Broker::start(peer, &self.folder, self.files.as_ref(), manner)?])
        })
    }

    /// Has each do its exchanges, all in turns.
    fn measure<const N: usize>(&self, field: &mut Field, of: impl Fn(&Entrant) -> [Exchange; N]) {
        let connect = |it: &Entrant| {
            let target = conns::target_over(&it.brokers[0], field.scheme, &self.tls);
            let (target, pids) = (target.expect("who lacks it does not enter"), it.pids());
            of(it).map(|exchange| Running::connect(exchange, &target, &pids))
        };
        let all = field.entrants.iter().flat_map(connect).collect();
        let mut found = in_turns(all, self.timing).into_iter();
        field.entrants.retain_mut(|it| {
            let own: Vec<_> = found.by_ref().take(N).collect();
            let own: io::Result<Vec<_>> = own.into_iter().collect();
            own.map(|own| it.outcomes.extend(own))
                .map_err(|error| field.out.push((it.peer, error.to_string())))
                .is_ok()
        });
    }
}

impl Field {
    /// Those for which `start` starts any broker.
    fn of(peers: &[Peer], start: impl Fn(Peer) -> Result<Vec<Broker>, String>) -> Self {
        let mut field = Self { entrants: Vec::new(), out: Vec::new(), scheme: Scheme::Tcp };
        for &peer in peers.iter().filter(|it| !it.is_fleet_only()) {
            match start(peer) {
                Ok(brokers) if brokers.is_empty() => {}
                Ok(brokers) => field.entrants.push(Entrant { peer, brokers, outcomes: Vec::new() }),
                Err(why) => field.out.push((peer, why)),
            }
        }
        field
    }

    /// What the outcomes of each come to.
    fn found<T>(self, of: impl Fn(&[Outcome]) -> T) -> Vec<(Peer, Result<T, String>)> {
        let found = self.entrants.iter().map(|it| (it.peer, Ok(of(&it.outcomes))));
        found.chain(self.out.into_iter().map(|(peer, why)| (peer, Err(why)))).collect()
    }
}

impl Entrant {
    fn pids(&self) -> Vec<u32> {
        self.brokers.iter().flat_map(Broker::pids).collect()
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
pub(super) fn await_link(far: SocketAddr, target: &Target) -> io::Result<()> {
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

/// The same at a fraction of what a broker did as fast as it could.
fn at_fraction(exchange: &Exchange, fast: &Outcome, fraction: f64) -> Exchange {
    // A broker may have delivered nothing at all.
    in_open_loop(exchange, (published(exchange, fast) * fraction).max(1.0))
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
