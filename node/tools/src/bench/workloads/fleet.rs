//! The main job: vehicles with persistent sessions that each send now and then.
//!
//! Each vehicle publishes 1 to 10 positions a second at QoS 1, which one of four local applications
//! with a persistent session receives, and gets a QoS 2 command every ten seconds from an operator.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;

use verge_mqtt_proto::{AckKind, Packet, PacketId, Publish, PublishProperties, QoS};

use crate::bench::flow::answer;
use crate::bench::histogram::Histogram;
use crate::bench::net::poll::{MS, SEC, now};
use crate::bench::net::{App, Client, Net, Target};
use crate::bench::procfs::{Usage, wakeups};
use crate::bench::report::Figures;
use crate::bench::run::{Timing, run_number};
use crate::bench::syscalls::Counter;

/// The topics of the positions, which Verge also sends to the cloud tier.
pub(crate) const POSITIONS: &str = "fleet/position/#";

const APPLICATIONS: usize = 4;
const COMMAND_PERIOD: u64 = 10 * SEC;
const PAYLOAD_BYTES: usize = 160;
/// Connections that are opened at once.
const WINDOW: usize = 64;
/// How long routes may take to spread, and the last messages to arrive.
const SPREAD: u64 = SEC;
const GIVE_UP: u64 = 10 * SEC;

/// Clients are tagged by their places: the vehicles, the operator, then the applications.
struct Fleet {
    commands: QoS,
    vehicles: usize,
    /// By tag: the connection, and the last packet id.
    clients: Vec<(usize, u16)>,
    /// When each vehicle sends next. For the operator's tag, when the next command goes out.
    due: BinaryHeap<Reverse<(u64, usize)>>,
    commands_sent: usize,
    sent: u64,
    delivered: u64,
    /// The latencies of positions and of commands.
    latencies: [Histogram; 2],
}

/// Runs the vehicles and applications at `near`, and the operator at `far`.
pub(crate) fn run(
    [near, far]: [&Target; 2],
    (vehicles, commands): (usize, QoS),
    timing: Timing,
    pids: &[u32],
) -> io::Result<Figures> {
    let (mut fleet, mut net) = Fleet::connect([near, far], vehicles, commands)?;
    let nanos = |seconds: f64| (seconds * SEC as f64) as u64;
    // It counts from before the first message, so its counts are divided by all of them.
    let counter = Counter::start(pids);
    fleet.schedule();
    fleet.drive(&mut net, now() + nanos(timing.warmup));
    fleet.latencies = <_>::default();
    let (before, usage, woken) = (fleet.delivered, Usage::of(pids), wakeups(pids));
    fleet.drive(&mut net, now() + nanos(timing.seconds));
    let measured = (fleet.delivered - before).max(1) as f64;
    let (cpu_secs, woken) =
        (Usage::of(pids).since(usage).cpu_secs, wakeups(pids).saturating_sub(woken));
    let calls = counter
        .and_then(Counter::stop)
        .map(|all| all.map(|it| it as f64 / fleet.delivered.max(1) as f64));
    let end = now() + GIVE_UP;
    while fleet.delivered < fleet.sent && now() < end {
        net.turn(&mut fleet, now() + 10 * MS);
    }
    net.leave_all();
    let [positions, commands] = &fleet.latencies;
    Ok(Figures {
        values: vec![
            ("CPU us/message", Some(cpu_secs * 1e6 / measured)),
            ("wake-ups/message", Some(woken as f64 / measured)),
            ("system calls/message", calls.map(|[all, _]| all)),
            ("fsyncs/message", calls.map(|[_, syncs]| syncs)),
            ("position p50 ms", positions.quantile_ms(0.5)),
            ("position p99 ms", positions.quantile_ms(0.99)),
            ("command p50 ms", commands.quantile_ms(0.5)),
            ("command p99 ms", commands.quantile_ms(0.99)),
        ],
        faults: fleet.sent.abs_diff(fleet.delivered) + net.failed,
        notes: calls
            .is_none()
            .then(|| "system calls are counted only where `perf stat` may".into())
            .into_iter()
            .collect(),
    })
}

impl Fleet {
    fn connect(
        [near, far]: [&Target; 2],
        vehicles: usize,
        commands: QoS,
    ) -> io::Result<(Self, Net)> {
        let mut fleet = Self {
            vehicles,
            commands,
            clients: vec![(0, 0); vehicles + 1 + APPLICATIONS],
            due: BinaryHeap::new(),
            commands_sent: 0,
            sent: 0,
            delivered: 0,
            latencies: <_>::default(),
        };
        let run = run_number();
        let client = |tag: usize, wants| Client {
            id: format!("f{tag}-{run:08x}"),
            clean: false,
            wants,
            tag: tag as u32,
        };
        let cars = (0..vehicles).map(|tag| client(tag, Some((format!("fleet/command/{tag}"), 2))));
        let applications = (0..APPLICATIONS)
            .map(|area| client(vehicles + 1 + area, Some((format!("fleet/position/{area}/+"), 1))));
        let mut net = Net::to(near.clone())?;
        net.connect_all(&mut fleet, WINDOW, cars.chain(applications).collect());
        net.target = Some(far.clone());
        net.connect_all(&mut fleet, WINDOW, vec![client(vehicles, None)]);
        if net.failed > 0 {
            return Err(io::Error::other(net.error.unwrap_or_default()));
        }
        fleet.drive(&mut net, now() + SPREAD);
        Ok((fleet, net))
    }

    fn schedule(&mut self) {
        let start = now();
        let first = |tag: usize| Reverse((start + rand::random_range(0..self.period(tag)), tag));
        self.due = (0..=self.vehicles).map(first).collect();
    }

    fn period(&self, tag: usize) -> u64 {
        if tag == self.vehicles {
            COMMAND_PERIOD / self.vehicles as u64
        } else {
            SEC / (1 + tag as u64 % 10)
        }
    }

    fn drive(&mut self, net: &mut Net, until: u64) {
        while now() < until {
            while let Some(&Reverse((at, tag))) = self.due.peek().filter(|next| next.0.0 <= now()) {
                self.due.pop();
                self.due.push(Reverse((at + self.period(tag), tag)));
                self.publish(net, tag, at);
            }
            let next = self.due.peek().map_or(until, |next| next.0.0.min(until));
            net.turn(self, next);
        }
    }

    /// The payload begins with the time at which the message was due.
    fn publish(&mut self, net: &mut Net, tag: usize, due: u64) {
        let (topic, qos) = if tag == self.vehicles {
            self.commands_sent += 1;
            (format!("fleet/command/{}", self.commands_sent % self.vehicles), self.commands)
        } else {
            (format!("fleet/position/{}/{tag}", tag % APPLICATIONS), QoS::AtLeastOnce)
        };
        let mut payload = [b'.'; PAYLOAD_BYTES];
        payload[..8].copy_from_slice(&due.to_le_bytes());
        let (conn, id) = &mut self.clients[tag];
        *id = *id % u16::MAX + 1;
        let publish = Publish {
            dup: false,
            qos,
            retain: false,
            topic: &topic,
            packet_id: PacketId::new(*id),
            properties: PublishProperties::default(),
            payload: &payload,
        };
        net.send(*conn, &Packet::Publish(publish));
        self.sent += 1;
    }
}

impl App for Fleet {
    fn ready(&mut self, net: &mut Net, id: usize) {
        self.clients[net.conns[id].tag as usize].0 = id;
    }

    fn packet(&mut self, net: &mut Net, id: usize, packet: &Packet<'_>, at: u64) {
        if let Packet::Publish(publish) = packet {
            let is_command = publish.topic.starts_with("fleet/command/");
            let due = publish.payload.first_chunk().map_or(at, |bytes| u64::from_le_bytes(*bytes));
            self.latencies[usize::from(is_command)].record(at.saturating_sub(due));
            self.delivered += 1;
            if let Some(packet_id) = publish.packet_id {
                answer(
                    net,
                    id,
                    if publish.qos == QoS::ExactlyOnce { AckKind::Pubrec } else { AckKind::Puback },
                    packet_id,
                );
            }
        } else if let Packet::Ack(ack) = packet {
            match ack.kind {
                AckKind::Pubrec => answer(net, id, AckKind::Pubrel, ack.packet_id),
                AckKind::Pubrel => answer(net, id, AckKind::Pubcomp, ack.packet_id),
                AckKind::Puback | AckKind::Pubcomp => {}
            }
        }
    }
}
