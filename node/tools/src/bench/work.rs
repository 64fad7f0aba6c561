//! The list of workloads.

use verge_client::address::Scheme;
use verge_mqtt_proto::QoS;
use verge_storage::Promise;

use super::flow::{Exchange, Shape};
use super::peers::Manner;
use super::workloads::backhaul::Direction;
use super::workloads::conns::Security;

/// One piece of work.
#[derive(Debug, Clone)]
pub(super) struct Work {
    /// As tables name it, and `--only` finds it.
    pub(super) name: String,
    pub(super) kind: Kind,
}

/// What is done.
#[derive(Debug, Clone)]
pub(super) enum Kind {
    /// Vehicles that each send now and then, at a durability level.
    Fleet { promise: Promise, vehicles: usize },
    /// As fast as the broker can, then at half of that.
    Exchange(Exchange, Scheme),
    /// From one broker to another, beside the same within one.
    Hop(Exchange),
    /// Sparse messages between a unit and its server.
    Backhaul(Direction),
    /// Sessions that go from one node to another, so many a second.
    Roam { promise: Promise, sessions: usize, rate: u32 },
    /// Connections that stay.
    Idle(Security, usize),
    /// Connections that stay, over WebSocket and QUIC, and then carry a message each.
    Held(Scheme, usize),
    /// Connections that come and go.
    Churn(Security),
    /// Filters, exact or with wildcards.
    Subscribe { filters: usize, wildcards: bool },
    /// Retained messages.
    Retained { count: usize },
    /// Messages for sessions that are away.
    Offline { sessions: usize, count: usize },
    /// Messages of many for sessions that are away, at a promise, beside live traffic or not.
    Durable { promise: Promise, count: usize, live: bool },
    /// So many messages a second for sessions that are away, synced, for so many seconds.
    Trickle { rate: u32, secs: u32 },
    /// One message for very many sessions that are away.
    Fan { sessions: usize },
    /// A restart with very many sessions that are away.
    Restart { sessions: usize },
    /// Twice as many stored messages as a broker can take.
    Overload { vehicles: usize },
    /// TLS clients that all reconnect at once.
    Storm { vehicles: usize },
}

impl Kind {
    /// How a broker is started for it.
    pub(super) fn manner(&self) -> Manner {
        let promise = match self {
            Self::Durable { promise, .. } | Self::Fleet { promise, .. } => Some(*promise),
            Self::Trickle { .. }
            | Self::Fan { .. }
            | Self::Restart { .. }
            | Self::Overload { .. }
            | Self::Storm { .. } => Some(Promise::Synced),
            Self::Exchange(..)
            | Self::Hop(_)
            | Self::Backhaul(_)
            | Self::Roam { .. }
            | Self::Idle(..)
            | Self::Held(..)
            | Self::Churn(_)
            | Self::Subscribe { .. }
            | Self::Retained { .. }
            | Self::Offline { .. } => None,
        };
        let scheme = if let Self::Held(scheme, _) | Self::Exchange(_, scheme) = self {
            Some(*scheme)
        } else {
            None
        };
        // Every workload has these.
        let scheme = scheme.filter(|scheme| !matches!(scheme, Scheme::Tcp | Scheme::Tls));
        // Windows decide how much a drain may put before what is live.
        let modest = matches!(self, Self::Durable { live: true, .. });
        let flash = matches!(self, Self::Trickle { .. });
        let default_queues = matches!(self, Self::Overload { .. });
        let roomy = matches!(self, Self::Exchange(..));
        Manner { scheme, promise, modest, roomy, default_queues, flash, link: None, uplink: false }
    }
}

/// Publishers and subscribers of pairs.
const PAIRS: usize = 50;
/// The same where latency is to be the broker's: under load one thread takes most of a millisecond to go round a
/// hundred sockets, the generator's as any broker's.
const FEW: usize = 10;
/// Publishers of fan-in and shared groups, subscribers of fan-out.
const MANY: usize = 100;
/// Members of a shared group.
const MEMBERS: usize = 4;
/// Payload that an exchange has under way at most, as far as one message for each publisher allows.
pub(super) const UNDER_WAY_BYTES: usize = 8 << 20;

/// Everything, or what says most in some minutes.
pub(super) fn list(quick: bool) -> Vec<Work> {
    let mut list = Vec::new();
    for vehicles in [200, 2_000] {
        for promise in Promise::ALL {
            list.push(work(
                format!("fleet-{vehicles}-{promise}"),
                Kind::Fleet { promise, vehicles },
            ));
        }
    }
    let payloads = [(64, "64B"), (256, "256B"), (1024, "1KB"), (64 * 1024, "64KB")];
    let payloads = if quick { &payloads[..1] } else { &payloads };
    let shapes = [
        (Shape::Pairs, "pairs"),
        (Shape::FanIn, "fan-in"),
        (Shape::FanOut, "fan-out"),
        (Shape::Shared, "shared"),
    ];
    for (shape, name) in shapes {
        for &(payload_bytes, size) in payloads {
            for qos in QoS::ALL {
                let kind = Kind::Exchange(exchange(shape, qos, payload_bytes), Scheme::Tcp);
                list.push(work(format!("{name}-qos{}-{size}", qos.bits()), kind));
            }
        }
    }
    for qos in QoS::ALL {
        let few = Exchange { publishers: FEW, subscribers: FEW, ..exchange(Shape::Pairs, qos, 64) };
        list.push(work(
            format!("few-pairs-qos{}-64B", qos.bits()),
            Kind::Exchange(few, Scheme::Tcp),
        ));
    }
    for (scheme, over) in [(Scheme::Tls, "tls"), (Scheme::Ws, "ws"), (Scheme::Quic, "quic")] {
        for (shape, name) in [(Shape::Pairs, "pairs"), (Shape::FanOut, "fan-out")] {
            // The smallest and the largest.
            for &(payload_bytes, size) in payloads.iter().step_by(3) {
                let kind = Kind::Exchange(exchange(shape, QoS::AtLeastOnce, payload_bytes), scheme);
                list.push(work(format!("{over}-{name}-qos1-{size}"), kind));
            }
        }
    }
    for qos in QoS::ALL {
        let kind = Kind::Hop(exchange(Shape::Pairs, qos, 64));
        list.push(work(format!("hop-qos{}-64B", qos.bits()), kind));
    }
    for (direction, name) in [(Direction::Reports, "reports"), (Direction::Commands, "commands")] {
        list.push(work(format!("backhaul-{name}"), Kind::Backhaul(direction)));
    }
    let (sessions, rate) = (if quick { 2_000 } else { 10_000 }, 1_000);
    for promise in [Promise::Buffered, Promise::Synced] {
        let kind = Kind::Roam { promise, sessions, rate };
        list.push(work(format!("roam-{promise}-{rate}"), kind));
    }
    let connections = if quick { 1_000 } else { 5_000 };
    for (security, name) in [(Security::Plain, "tcp"), (Security::Tls, "tls")] {
        list.push(work(format!("idle-{name}"), Kind::Idle(security, connections)));
        list.push(work(format!("connect-{name}"), Kind::Churn(security)));
    }
    // More than one process could have sockets for.
    let (held, quic) = if quick { (1_000, 2_000) } else { (5_000, 20_000) };
    for (scheme, count, name) in
        [(Scheme::Ws, held, "ws"), (Scheme::Wss, held, "wss"), (Scheme::Quic, quic, "quic")]
    {
        list.push(work(format!("idle-{name}"), Kind::Held(scheme, count)));
    }
    list.push(work("connect-tls-resumed".into(), Kind::Churn(Security::TlsResumed)));
    let sizes: &[usize] = if quick { &[10_000] } else { &[10_000, 100_000, 1_000_000] };
    for &filters in sizes {
        for (wildcards, name) in [(false, "exact"), (true, "wildcard")] {
            let kind = Kind::Subscribe { filters, wildcards };
            list.push(work(format!("subscribe-{name}-{filters}"), kind));
        }
    }
    let count = if quick { 10_000 } else { 100_000 };
    list.push(work(format!("retained-{count}"), Kind::Retained { count }));
    list.push(work(format!("offline-{count}"), Kind::Offline { sessions: 100, count }));
    list.push(work("overload-2000".into(), Kind::Overload { vehicles: 2_000 }));
    let vehicles = if quick { 2_000 } else { 10_000 };
    list.push(work(format!("storm-tls-{vehicles}"), Kind::Storm { vehicles }));
    list.extend(durable(quick));
    list
}

/// What is kept on disk: stored, drained, drained beside live traffic, for many, over a restart.
fn durable(quick: bool) -> Vec<Work> {
    let (count, backlog) = if quick { (100_000, 300_000) } else { (1_000_000, 1_000_000) };
    let (fan, parked) = if quick { (10_000, 100_000) } else { (100_000, 1_000_000) };
    let stored = |promise: Promise| {
        work(format!("durable-{promise}-{count}"), Kind::Durable { promise, count, live: false })
    };
    let live = Kind::Durable { promise: Promise::Synced, count: backlog, live: true };
    let mut list: Vec<Work> = Promise::ALL.into_iter().map(stored).collect();
    list.push(work(format!("drain-live-{backlog}"), live));
    let secs = if quick { 5 } else { 60 };
    list.push(work("trickle-1000".into(), Kind::Trickle { rate: 1_000, secs }));
    list.push(work(format!("fan-offline-{fan}"), Kind::Fan { sessions: fan }));
    list.push(work(format!("restart-{parked}"), Kind::Restart { sessions: parked }));
    list
}

fn exchange(shape: Shape, qos: QoS, payload_bytes: usize) -> Exchange {
    let (publishers, subscribers) = match shape {
        Shape::Pairs => (PAIRS, PAIRS),
        Shape::FanIn => (MANY, 1),
        Shape::FanOut => (1, MANY),
        Shape::Shared => (MANY, MEMBERS),
    };
    // Enough to keep every broker busy, and less than what queues are bounded by.
    let window = UNDER_WAY_BYTES / (publishers * subscribers.min(MEMBERS) * payload_bytes);
    let window = window.clamp(1, 16) as u64;
    Exchange {
        shape,
        publishers,
        subscribers,
        qos,
        payload_bytes,
        rate: None,
        window,
        publish_at: None,
    }
}

fn work(name: String, kind: Kind) -> Work {
    Work { name, kind }
}
