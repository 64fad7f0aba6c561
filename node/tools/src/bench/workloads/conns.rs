//! Measures connections: the connect rate over TCP and TLS, and the memory of an idle one.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use verge_client::address::Scheme;
use verge_client::quic::client_config;
use verge_mqtt_proto::ProtocolVersion;

use crate::bench::histogram::Histogram;
use crate::bench::net::poll::{MS, SEC, now};
use crate::bench::net::wire::{Over, Wire};
use crate::bench::net::{App, Client, Idle, Net, Target};
use crate::bench::peers::Broker;
use crate::bench::procfs::{Usage, resident_bytes};
use crate::bench::run::{Timing, run_number};
use crate::bench::turns::Sliced;

/// Connections under way at once.
pub(crate) const CONNECTING_MAX: usize = 64;
/// Of those that come and go: a client keeps eight tickets of a server, and uses each once.
const COMING_MAX: usize = 4;
/// So many come and go between two looks at the clock.
const BATCH: usize = 100;
/// And so many in a slice at most: each leaves a port behind that waits for a minute.
const SLICE_CLIENTS_MAX: usize = 500;
/// What the broker gets to settle before its memory is read, in nanoseconds.
pub(crate) const SETTLE: u64 = SEC;

/// How connections are secured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Security {
    /// TCP.
    Plain,
    /// TLS, each with a full handshake.
    Tls,
    /// TLS, with tickets of earlier connections.
    TlsResumed,
}

/// What connecting showed.
#[derive(Debug, Clone, Default, serde::Serialize)]
pub(crate) struct Connected {
    /// Connections a second, to CONNACK.
    pub(crate) rate: f64,
    /// The broker's CPU seconds per thousand connections.
    pub(crate) cpu_per_thousand: f64,
    /// To CONNACK, in milliseconds.
    pub(crate) p99_ms: Option<f64>,
    /// Resident bytes the broker has for each that is idle.
    pub(crate) bytes_each: f64,
    /// Share of TLS handshakes that were resumptions.
    pub(crate) resumed_share: f64,
    /// Clients whose message to themselves came back, where they were asked for one.
    pub(crate) exchanged: u64,
    /// Those that failed.
    pub(crate) failed: u64,
}

/// The target of a broker at this security; none if it does not speak TLS.
pub(crate) fn target(
    broker: &Broker,
    security: Security,
    tls: &Arc<ClientConfig>,
) -> Option<Target> {
    let version = ProtocolVersion::V4;
    let secured = |resumption| {
        let mut config = ClientConfig::clone(tls);
        config.resumption = resumption;
        Some(Target { addr: broker.tls?, version, over: Over::Tls(Arc::new(config)) })
    };
    match security {
        Security::Plain => Some(Target { addr: broker.addr, version, over: Over::Tcp }),
        Security::Tls => secured(Resumption::disabled()),
        Security::TlsResumed => secured(Resumption::in_memory_sessions(1)),
    }
}

/// The same over a transport; none if it does not listen for that, and for WebSocket on TLS.
pub(crate) fn target_over(
    broker: &Broker,
    scheme: Scheme,
    tls: &Arc<ClientConfig>,
) -> Option<Target> {
    let over = match scheme {
        Scheme::Tcp => return target(broker, Security::Plain, tls),
        Scheme::Tls => return target(broker, Security::Tls, tls),
        Scheme::Ws => Over::Ws,
        Scheme::Quic => Over::Quic(client_config(tls).ok()?),
        Scheme::Wss => return None,
    };
    Some(Target { addr: broker.held?, version: ProtocolVersion::V4, over })
}

/// Connects `count` clients, leaves them idle, and reads the broker's memory.
pub(crate) fn idle(target: &Target, count: usize, pids: &[u32]) -> io::Result<Connected> {
    let (mut net, run) = (Net::to(target.clone())?, run_number());
    // The first connections pay for what the broker makes once.
    net.connect_all(&mut Idle, CONNECTING_MAX, clients(run, 0..200));
    settle(&mut net);
    net.connack = Histogram::default();
    let (memory, cpu) = (resident_bytes(pids), Usage::of(pids));
    let secs = net.connect_all(&mut Idle, CONNECTING_MAX, clients(run, 200..200 + count));
    let used = Usage::of(pids).since(cpu);
    settle(&mut net);
    let grown = resident_bytes(pids).saturating_sub(memory);
    let made = (count as f64 - net.failed as f64).max(1.0);
    let connected = Connected {
        rate: made / secs,
        cpu_per_thousand: used.cpu_secs / made * 1e3,
        p99_ms: net.connack.quantile_ms(0.99),
        bytes_each: grown as f64 / made,
        failed: net.failed,
        ..Connected::default()
    };
    net.leave_all();
    Ok(connected)
}

/// Clients that come and go, one after another on each of a few slots.
pub(crate) struct Churn {
    net: Net,
    leave: Leave,
    run: u32,
    pids: Vec<u32>,
    /// Clients so far, those that were not measured included.
    begun: usize,
    /// What was measured: clients, seconds, the broker's share.
    spent: (usize, f64, Usage),
}

impl Churn {
    /// One client has come and gone.
    pub(crate) fn new(target: &Target, pids: &[u32]) -> io::Result<Self> {
        let (mut net, run) = (Net::to(target.clone())?, run_number());
        let mut leave = Leave::default();
        // Leaves a ticket behind, where there are tickets.
        net.connect_all(&mut leave, 1, clients(run, 0..1));
        let end = now() + SEC / 2;
        while now() < end {
            net.turn(&mut leave, end);
        }
        let (pids, spent) = (pids.to_vec(), (0, 0.0, Usage::default()));
        Ok(Self { net, leave: Leave::default(), run, pids, begun: 1, spent })
    }
}

impl Sliced for Churn {
    type Found = Connected;

    fn slice(&mut self, timing: Timing) {
        let Self { net, leave, run, pids, begun, spent } = self;
        let (first, start, cpu) = (*begun, now(), Usage::of(pids));
        let end = start + (timing.seconds * SEC as f64) as u64;
        while now() < end && *begun - first < SLICE_CLIENTS_MAX {
            net.connect_all(leave, COMING_MAX, clients(*run, *begun..*begun + BATCH));
            *begun += BATCH;
        }
        // The last ones take leave.
        net.turn(leave, now());
        spent.0 += *begun - first;
        spent.1 += (now() - start) as f64 / SEC as f64;
        spent.2 += Usage::of(pids).since(cpu);
    }

    fn finish(self) -> Connected {
        let (count, secs, used) = self.spent;
        let made = (count as f64 - self.net.failed as f64).max(1.0);
        Connected {
            rate: made / secs,
            cpu_per_thousand: used.cpu_secs / made * 1e3,
            p99_ms: self.net.connack.quantile_ms(0.99),
            resumed_share: self.leave.resumed as f64 / made,
            failed: self.net.failed,
            ..Connected::default()
        }
    }
}

/// Leaves as soon as it is there.
#[derive(Default)]
struct Leave {
    /// TLS handshakes that resumed an earlier session.
    resumed: u64,
}

impl App for Leave {
    fn ready(&mut self, net: &mut Net, id: usize) {
        self.resumed += u64::from(net.conns[id].wire.as_ref().is_some_and(Wire::is_resumed));
        net.leave(id);
    }

    fn packet(&mut self, _: &mut Net, _: usize, _: &verge_mqtt_proto::Packet<'_>, _: u64) {}
}

fn clients(run: u32, numbers: std::ops::Range<usize>) -> Vec<Client> {
    let client = |number| Client {
        id: format!("c{number}-{run:08x}"),
        clean: true,
        wants: None,
        tag: number as u32,
    };
    numbers.map(client).collect()
}

fn settle(net: &mut Net) {
    let end = now() + SETTLE;
    while now() < end {
        net.turn(&mut Idle, now() + 50 * MS);
    }
}
