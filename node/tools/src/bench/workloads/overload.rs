//! More work than a broker can do: twice its peak of stored messages, and a reconnect storm.
//!
//! A second thread sends warnings meanwhile, so that the busy generator adds nothing to their latency.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use verge_mqtt_proto::{AckKind, Packet, PacketId, Publish, QoS};

use super::conns::CONNECTING_MAX;
use crate::bench::flow::answer;
use crate::bench::histogram::Histogram;
use crate::bench::net::conn::State;
use crate::bench::net::poll::{MS, SEC, now};
use crate::bench::net::{App, Client, Net, Target};
use crate::bench::procfs::Usage;
use crate::bench::report::Figures;
use crate::bench::run::Timing;

const WARNINGS: &str = "fleet/warning";
const APPLICATIONS: usize = 4;

/// The time between two warnings, and between two new clients.
const PROBE_PERIOD: u64 = 20 * MS;

/// Messages in one write. With fewer, the generator is saturated before the broker.
const BURST: u64 = 8;

/// The first offered rate, and by what it grows until a broker delivers less than nine tenths.
const RAMP: (f64, f64) = (10_000.0, 1.5);

/// How long a broker may deliver nothing that is due, and how long a storm may last.
const GIVE_UP: u64 = 10 * SEC;
const STORM_MAX: u64 = 120 * SEC;

/// Offers rising rates, and then twice the highest that was delivered.
pub(crate) fn saturate(
    [plain, tls]: [&Target; 2],
    vehicles: usize,
    timing: Timing,
) -> io::Result<Figures> {
    let (mut net, mut load) = (Net::to(plain.clone())?, Load::default());
    let application = |area| client("application", area, Some(format!("fleet/position/{area}/+")));
    let cars = (0..vehicles).map(|tag| client("vehicle", tag, None));
    load.connect(&mut net, cars.chain((0..APPLICATIONS).map(application)))?;
    let (mut rate, mut peak) = (RAMP.0, 0.0_f64);
    loop {
        peak = peak.max(load.offer(&mut net, vehicles, rate, timing));
        load.drain(&mut net);
        if peak < 0.9 * rate {
            break;
        }
        rate *= RAMP.1;
    }
    let (before, timing) = (load.sent, Timing { seconds: 2.0 * timing.seconds, ..timing });
    let overload = || load.offer(&mut net, vehicles, 2.0 * peak, timing);
    let (delivered, probes) = beside_probes(plain, Some(tls), overload)?;
    load.drain(&mut net);
    Ok(Figures {
        values: vec![
            ("delivered/s", Some(delivered)),
            ("offered/s", Some((load.sent - before) as f64 / (timing.warmup + timing.seconds))),
            ("peak/s", Some(peak)),
            ("warning p50 ms", probes.warnings.quantile_ms(0.5)),
            ("warning p99 ms", probes.warnings.quantile_ms(0.99)),
            ("new TLS client p99 ms", probes.connack.quantile_ms(0.99)),
        ],
        faults: load.faults() + probes.faults,
        notes: Vec::from_iter(net.error),
    })
}

/// Vehicles with sessions all connect at once with a full handshake, and again at once if that fails.
pub(crate) fn storm(
    [plain, tls]: [&Target; 2],
    vehicles: usize,
    pids: &[u32],
) -> io::Result<Figures> {
    let (mut net, mut load) = (Net::to(plain.clone())?, Load::default());
    let subscriber = |tag| client("vehicle", tag, Some(format!("fleet/command/{tag}")));
    load.connect(&mut net, (0..vehicles).map(subscriber))?;
    net.leave_all();
    let (mut net, usage) = (Net::to(tls.clone())?, Usage::of(pids));
    load.closed = (0..vehicles).collect();
    let (nanos, probes) = beside_probes(plain, None, || {
        let start = now();
        while net.ready < vehicles && now() < start + STORM_MAX {
            // Each sends its ClientHello soon after it connects.
            let next = load.closed.drain(load.closed.len().saturating_sub(1_000)..);
            next.for_each(|tag| net.open(client("vehicle", tag, None), start));
            net.turn(&mut load, now() + MS);
        }
        now() - start
    })?;
    Ok(Figures {
        values: vec![
            ("s until all are back", Some(nanos as f64 / SEC as f64)),
            ("s until half are", net.connack.quantile_ms(0.5).map(|ms| ms / 1e3)),
            ("repeated attempts", Some(net.failed as f64)),
            ("CPU s", Some(Usage::of(pids).since(usage).cpu_secs)),
            ("warning p99 ms", probes.warnings.quantile_ms(0.99)),
        ],
        faults: net.resumed.abs_diff(vehicles as u64) + probes.faults,
        notes: Vec::new(),
    })
}

struct Probes {
    warnings: Histogram,
    connack: Histogram,
    faults: u64,
}

/// Does `work` while warnings are sent, and new clients connect to `newcomers`.
fn beside_probes<T>(
    plain: &Target,
    newcomers: Option<&Target>,
    work: impl FnOnce() -> T,
) -> io::Result<(T, Probes)> {
    let (is_over, (ready, is_ready)) =
        (&AtomicBool::new(false), std::sync::mpsc::sync_channel::<()>(1));
    let probe = move || {
        let (mut net, mut load) = (Net::to(plain.clone())?, Load::default());
        let pair = [client("probe", 0, None), client("probe", 1, Some(WARNINGS.to_owned()))];
        load.connect(&mut net, pair.into_iter())?;
        (net.target, net.connack) = (newcomers.cloned(), Histogram::default());
        drop(ready);
        while !is_over.load(Ordering::Relaxed) {
            let start = now();
            net.open(client("newcomer", load.sent as usize, None), start);
            load.publish(&mut net, 0, WARNINGS, 1);
            while now() < start + PROBE_PERIOD {
                net.turn(&mut load, start + PROBE_PERIOD);
            }
        }
        load.drain(&mut net);
        let faults = load.faults() + net.pending as u64;
        io::Result::Ok(Probes { warnings: load.latency, connack: net.connack, faults })
    };
    std::thread::scope(|scope| {
        let probing = scope.spawn(probe);
        let _ = is_ready.recv();
        let done = work();
        is_over.store(true, Ordering::Relaxed);
        Ok((done, probing.join().expect("the probes do not panic")?))
    })
}

fn client(kind: &str, tag: usize, filter: Option<String>) -> Client {
    Client {
        id: format!("{kind}-{tag}"),
        clean: false,
        wants: filter.map(|it| (it, 1)),
        tag: tag as u32,
    }
}

#[derive(Default)]
struct Load {
    /// The last packet id of each connection.
    ids: Vec<u16>,
    sent: u64,
    delivered: u64,
    latency: Histogram,
    /// The tags of connections that the broker has closed.
    closed: Vec<usize>,
}

impl Load {
    /// The connections are numbered in this order.
    fn connect(&mut self, net: &mut Net, clients: impl Iterator<Item = Client>) -> io::Result<()> {
        net.connect_all(self, CONNECTING_MAX, clients.collect());
        self.ids = vec![0; net.conns.len()];
        net.error.take().map_or(Ok(()), |error| Err(io::Error::other(error)))
    }

    /// Publishes whether or not the broker keeps up. Returns the rate of deliveries.
    fn offer(&mut self, net: &mut Net, vehicles: usize, rate: f64, timing: Timing) -> f64 {
        let (start, mut bursts) = (now(), 0);
        let elapsed = || (now() - start) as f64 / SEC as f64;
        let [from, to] = [timing.warmup, timing.warmup + timing.seconds].map(|until| {
            while elapsed() < until {
                // Deliveries are read in between, however late the generator is.
                let due = ((elapsed() * rate) as usize / BURST as usize).min(bursts + 256);
                for id in (std::mem::replace(&mut bursts, due)..due).map(|it| it % vehicles) {
                    self.publish(
                        net,
                        id,
                        &format!("fleet/position/{}/{id}", id % APPLICATIONS),
                        BURST,
                    );
                }
                net.turn(self, now() + MS);
            }
            (self.delivered as f64, elapsed())
        });
        (to.0 - from.0) / (to.1 - from.1)
    }

    fn publish(&mut self, net: &mut Net, id: usize, topic: &str, count: u64) {
        if net.conns[id].state != State::Ready || net.is_backlogged(id) {
            return;
        }
        let mut payload = [b'.'; 160];
        payload[..8].copy_from_slice(&now().to_le_bytes());
        for _ in 0..count {
            self.ids[id] = self.ids[id] % u16::MAX + 1;
            let publish = Publish {
                dup: false,
                qos: QoS::AtLeastOnce,
                retain: false,
                topic,
                packet_id: PacketId::new(self.ids[id]),
                properties: <_>::default(),
                payload: &payload,
            };
            net.send(id, &Packet::Publish(publish));
        }
        self.sent += count;
    }

    fn drain(&mut self, net: &mut Net) {
        let mut end = now() + GIVE_UP;
        while (self.delivered < self.sent || net.pending > 0) && now() < end {
            let before = self.delivered;
            net.turn(self, now() + PROBE_PERIOD);
            if self.delivered > before {
                end = now() + GIVE_UP;
            }
        }
    }

    fn faults(&self) -> u64 {
        self.sent.abs_diff(self.delivered) + self.closed.len() as u64
    }
}

impl App for Load {
    fn packet(&mut self, net: &mut Net, id: usize, packet: &Packet<'_>, at: u64) {
        if let Packet::Publish(Publish { packet_id: Some(packet_id), payload, .. }) = packet {
            let sent = payload.first_chunk().map_or(at, |bytes| u64::from_le_bytes(*bytes));
            self.latency.record(at.saturating_sub(sent));
            self.delivered += 1;
            answer(net, id, AckKind::Puback, *packet_id);
        }
    }

    fn closed(&mut self, net: &mut Net, id: usize) {
        self.closed.push(net.conns[id].tag as usize);
    }
}
