//! Sparse QoS 1 messages between vehicles at a unit and a back end at a server, with the bytes between the two.
//!
//! Sessions are persistent, the link has TLS, and the payloads are random, so no broker can compress them.

use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use verge_connect::web;
use verge_mqtt_proto::{AckKind, Packet, PacketId, Publish, PublishProperties, QoS};

use crate::bench::flow::answer;
use crate::bench::histogram::Histogram;
use crate::bench::net::poll::{MS, SEC, now};
use crate::bench::net::{App, Client, Net, Target};
use crate::bench::procfs::{Usage, wakeups};
use crate::bench::report::Figures;
use crate::bench::run::{Timing, run_number};

const VEHICLES: usize = 100;
const PERIOD: u64 = 5 * MS;
const PAYLOAD_BYTES: usize = 200;

/// How long routes may take to spread, and the last messages to arrive.
const SPREAD: u64 = SEC;
const GIVE_UP: u64 = 10 * SEC;

/// The headers of IPv4, and of TCP with timestamps.
const SEGMENT_HEADER_BYTES: u64 = 20 + 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the vehicles to the back end.
    Reports,
    Commands,
}

/// Where the IP bytes of the link are counted, in both directions.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Meter {
    /// The admin API of a unit.
    Metrics(SocketAddr),
    /// The kernel's counts for the one connection to this address.
    Connection(SocketAddr),
}

impl Meter {
    fn read(self) -> Option<u64> {
        match self {
            Self::Metrics(admin) => {
                let answer = web::agent(&[], Duration::from_secs(5), 0)
                    .get(format!("http://{admin}/metrics"))
                    .call();
                bytes_in_metrics(&String::from_utf8(web::body(answer, 16 << 20).ok()?).ok()?)
            }
            Self::Connection(addr) => {
                let said = Command::new("ss").args(["-Htin", "dst", &addr.to_string()]).output();
                bytes_in_socket_statistics(&String::from_utf8(said.ok()?.stdout).ok()?)
            }
        }
    }
}

fn bytes_in_metrics(text: &str) -> Option<u64> {
    let lines = text.lines().filter(|line| line.starts_with("verge_mesh_backhaul_bytes_total"));
    lines.map(|line| line.rsplit(' ').next()?.parse().ok()).reduce(|sum, it| Some(sum? + it?))?
}

fn bytes_in_socket_statistics(text: &str) -> Option<u64> {
    let field = |name: &str| -> Option<u64> {
        text.split_whitespace().find_map(|word| word.strip_prefix(name))?.parse().ok()
    };
    let segments = field("segs_out:")? + field("segs_in:")?;
    Some(field("bytes_sent:")? + field("bytes_received:")? + segments * SEGMENT_HEADER_BYTES)
}

/// The vehicles are tagged by their numbers, and the back end by [`VEHICLES`].
struct Traffic {
    direction: Direction,
    /// The connection of each tag.
    conns: Vec<usize>,
    sent: u64,
    delivered: u64,
    latencies: Histogram,
}

pub(crate) fn run(
    [unit, server]: [&Target; 2],
    direction: Direction,
    meter: Meter,
    timing: Timing,
    pids: &[u32],
) -> io::Result<Figures> {
    let (mut traffic, mut net) = Traffic::connect([unit, server], direction)?;
    let messages = |seconds: f64| (seconds * SEC as f64) as u64 / PERIOD;
    // Each vehicle's first message sets up what the later ones use.
    traffic.send(&mut net, messages(timing.warmup).max(VEHICLES as u64));
    traffic.latencies = Histogram::default();
    // Reading the meter takes CPU of the unit.
    let bytes = meter.read();
    let (usage, woken, count) = (Usage::of(pids), wakeups(pids), messages(timing.seconds).max(1));
    traffic.send(&mut net, count);
    let (cpu_secs, woken) =
        (Usage::of(pids).since(usage).cpu_secs, wakeups(pids).saturating_sub(woken));
    let bytes = meter.read().zip(bytes).map(|(after, before)| after.saturating_sub(before));
    net.leave_all();
    let each = |total: f64| total / count as f64;
    let note = bytes.is_none().then_some("the link's bytes were not counted; a bridge needs `ss`");
    Ok(Figures {
        values: vec![
            ("CPU us/message", Some(each(cpu_secs * 1e6))),
            ("wake-ups/message", Some(each(woken as f64))),
            ("link bytes/message", bytes.map(|bytes| each(bytes as f64))),
            ("p50 ms", traffic.latencies.quantile_ms(0.5)),
            ("p99 ms", traffic.latencies.quantile_ms(0.99)),
        ],
        faults: traffic.sent.abs_diff(traffic.delivered) + net.failed,
        notes: note.map(String::from).into_iter().collect(),
    })
}

impl Traffic {
    fn connect([unit, server]: [&Target; 2], direction: Direction) -> io::Result<(Self, Net)> {
        let (conns, latencies) = (vec![0; VEHICLES + 1], Histogram::default());
        let mut traffic = Self { direction, conns, sent: 0, delivered: 0, latencies };
        let run = run_number();
        let client = |tag: usize, filter: String| Client {
            id: format!("b{tag}-{run:08x}"),
            clean: false,
            wants: Some((filter, 1)),
            tag: tag as u32,
        };
        let mut net = Net::to(unit.clone())?;
        let vehicles = (0..VEHICLES).map(|tag| client(tag, format!("commands/{tag}")));
        net.connect_all(&mut traffic, VEHICLES, vehicles.collect());
        net.target = Some(server.clone());
        net.connect_all(&mut traffic, 1, vec![client(VEHICLES, "reports/#".into())]);
        if net.failed > 0 {
            return Err(io::Error::other(net.error.unwrap_or_default()));
        }
        traffic.wait(&mut net, now() + SPREAD);
        Ok((traffic, net))
    }

    fn wait(&mut self, net: &mut Net, until: u64) {
        while now() < until {
            net.turn(self, until);
        }
    }

    /// Sends so many messages, and waits for them.
    fn send(&mut self, net: &mut Net, count: u64) {
        let start = now();
        for due in (0..count).map(|number| start + number * PERIOD) {
            self.wait(net, due);
            self.publish(net, due);
        }
        let end = now() + GIVE_UP;
        while self.delivered < self.sent && now() < end {
            net.turn(self, now() + MS);
        }
    }

    /// The payload begins with the time at which the message was due.
    fn publish(&mut self, net: &mut Net, due: u64) {
        let vehicle = self.sent as usize % VEHICLES;
        let (from, topic) = match self.direction {
            Direction::Reports => (vehicle, format!("reports/{vehicle}")),
            Direction::Commands => (VEHICLES, format!("commands/{vehicle}")),
        };
        let mut payload: [u8; PAYLOAD_BYTES] = rand::random();
        payload[..8].copy_from_slice(&due.to_le_bytes());
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: &topic,
            packet_id: PacketId::new((self.sent % u64::from(u16::MAX)) as u16 + 1),
            properties: PublishProperties::default(),
            payload: &payload,
        };
        net.send(self.conns[from], &Packet::Publish(publish));
        self.sent += 1;
    }
}

impl App for Traffic {
    fn ready(&mut self, net: &mut Net, id: usize) {
        self.conns[net.conns[id].tag as usize] = id;
    }

    fn packet(&mut self, net: &mut Net, id: usize, packet: &Packet<'_>, at: u64) {
        let Packet::Publish(publish) = packet else { return };
        let due = publish.payload.first_chunk().map_or(at, |bytes| u64::from_le_bytes(*bytes));
        self.latencies.record(at.saturating_sub(due));
        self.delivered += 1;
        if let Some(packet_id) = publish.packet_id {
            answer(net, id, AckKind::Puback, packet_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions_count_with_their_headers() {
        let metrics = "# TYPE verge_mesh_backhaul_bytes counter\n\
            verge_mesh_backhaul_bytes_total{direction=\"sent\"} 30\n\
            verge_mesh_backhaul_bytes_total{direction=\"received\"} 12\n";
        assert_eq!([metrics, ""].map(bytes_in_metrics), [Some(42), None]);
        let socket =
            "ESTAB 0 0\n\t bytes_sent:30 bytes_received:12 data_segs_out:1 segs_out:2 segs_in:1";
        assert_eq!([socket, ""].map(bytes_in_socket_statistics), [Some(42 + 3 * 52), None]);
    }
}
