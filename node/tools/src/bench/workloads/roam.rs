//! Measures handovers: sessions and their queued messages follow clients from node to node.

use std::io;

use verge_mqtt_proto::{AckKind, Packet, PacketId, Publish, PublishProperties, QoS};

use crate::bench::flow::answer;
use crate::bench::histogram::Histogram;
use crate::bench::net::poll::{MS, SEC, now};
use crate::bench::net::{App, Client, Net, Target};
use crate::bench::procfs::Usage;
use crate::bench::run::run_number;

/// Messages that wait for each client, of QoS 2.
const OWED: usize = 3;
/// Publications under way, and connections.
const WINDOW: usize = 64;
/// Silence after which what is awaited is lost, in nanoseconds.
const GIVE_UP: u64 = 10 * SEC;
/// How long what should not come may take to do so, in nanoseconds.
const AFTERWARDS: u64 = SEC;
/// The publisher's tag.
const PUBLISHER: u32 = 1 << 30;

/// What moving showed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roamed {
    /// To CONNACK, from when the client was due.
    pub(crate) connack: Histogram,
    /// To the last message that waited.
    pub(crate) caught_up: Histogram,
    /// The CPU of both nodes for each session, in microseconds.
    pub(crate) cpu_us: f64,
    /// Clients that were not connected.
    pub(crate) failed: u64,
    /// Clients that were given another session than theirs.
    pub(crate) unknown: u64,
    /// Messages that never came, and those that came again.
    pub(crate) lost: u64,
    pub(crate) doubled: u64,
}

struct Roam {
    publisher: usize,
    begun: usize,
    done: usize,
    /// By client: when it was due, and how often each message came.
    due: Vec<u64>,
    came: Vec<[u32; OWED]>,
    arrived: usize,
    caught_up: Histogram,
    last: u64,
    run: u32,
}

/// Lets this many clients with sessions leave the first node, and come to the second at this rate.
pub(crate) fn roam(
    [from, to]: [&Target; 2],
    sessions: usize,
    rate: u32,
    pids: &[u32],
) -> io::Result<Roamed> {
    let mut roam = Roam::new(sessions);
    let run = roam.run;
    let client = |number: usize, first: bool| Client {
        id: format!("v{number}-{run:08x}"),
        clean: false,
        wants: first.then(|| (format!("bench/{run:08x}/{number}"), 2)),
        tag: number as u32,
    };
    let mut net = Net::to(from.clone())?;
    net.connect_all(&mut roam, WINDOW, (0..sessions).map(|number| client(number, true)).collect());
    net.leave_all();
    let publisher = Client { id: format!("k{run:08x}"), clean: true, wants: None, tag: PUBLISHER };
    net.connect_all(&mut roam, WINDOW, vec![publisher]);
    if net.failed > 0 {
        return Err(io::Error::other(net.error.unwrap_or_default()));
    }
    roam.fill(&mut net);
    net.target = Some(to.clone());
    (net.connack, net.resumed) = (Histogram::default(), 0);
    let (start, cpu) = (now(), Usage::of(pids));
    roam.last = start;
    let every = SEC / u64::from(rate);
    let mut next = 0;
    while roam.arrived < sessions * OWED && now() < roam.last.max(start) + GIVE_UP {
        while next < sessions && start + next as u64 * every <= now() {
            roam.due[next] = start + next as u64 * every;
            net.open(client(next, false), roam.due[next]);
            next += 1;
            roam.last = now();
        }
        let due = if next < sessions { start + next as u64 * every } else { now() + 100 * MS };
        net.turn(&mut roam, due);
    }
    let cpu_us = Usage::of(pids).since(cpu).cpu_secs / sessions as f64 * 1e6;
    let end = now() + AFTERWARDS;
    while now() < end {
        net.turn(&mut roam, end);
    }
    let count =
        |wrong: fn(u32) -> u32| roam.came.iter().flatten().map(|n| u64::from(wrong(*n))).sum();
    let roamed = Roamed {
        connack: std::mem::take(&mut net.connack),
        cpu_us,
        failed: net.failed,
        unknown: (sessions as u64).saturating_sub(net.resumed + net.failed),
        lost: count(|came| u32::from(came == 0)),
        doubled: count(|came| came.saturating_sub(1)),
        caught_up: std::mem::take(&mut roam.caught_up),
    };
    net.leave_all();
    Ok(roamed)
}

impl Roam {
    fn new(sessions: usize) -> Self {
        Self {
            publisher: 0,
            begun: 0,
            done: 0,
            due: vec![0; sessions],
            came: vec![[0; OWED]; sessions],
            arrived: 0,
            caught_up: Histogram::default(),
            last: now(),
            run: run_number(),
        }
    }

    /// Publishes what will wait.
    fn fill(&mut self, net: &mut Net) {
        (0..WINDOW).for_each(|_| self.publish(net));
        while self.done < self.came.len() * OWED && now() < self.last + GIVE_UP {
            net.turn(self, now() + 100 * MS);
        }
    }

    fn publish(&mut self, net: &mut Net) {
        let (number, client) = (self.begun, self.begun % self.came.len());
        if number >= self.came.len() * OWED {
            return;
        }
        self.begun += 1;
        let publish = Packet::Publish(Publish {
            dup: false,
            qos: QoS::ExactlyOnce,
            retain: false,
            topic: &format!("bench/{:08x}/{client}", self.run),
            packet_id: PacketId::new((number % 60_000) as u16 + 1),
            properties: PublishProperties::default(),
            payload: &[(number / self.came.len()) as u8; 256],
        });
        net.send(self.publisher, &publish);
    }

    /// A message came to a client.
    fn take(&mut self, client: usize, payload: &[u8], at: u64) {
        let message =
            payload.first().and_then(|number| self.came[client].get_mut(usize::from(*number)));
        let Some(came) = message else { return };
        *came += 1;
        if *came > 1 {
            return;
        }
        (self.arrived, self.last) = (self.arrived + 1, at);
        if self.came[client].iter().all(|came| *came > 0) {
            self.caught_up.record(at.saturating_sub(self.due[client]));
        }
    }
}

impl App for Roam {
    fn ready(&mut self, net: &mut Net, id: usize) {
        if net.conns[id].tag == PUBLISHER {
            self.publisher = id;
        }
    }

    fn packet(&mut self, net: &mut Net, id: usize, packet: &Packet<'_>, at: u64) {
        match packet {
            Packet::Publish(publish) => {
                self.take(net.conns[id].tag as usize, publish.payload, at);
                if let Some(packet_id) = publish.packet_id {
                    answer(net, id, AckKind::Pubrec, packet_id);
                }
            }
            Packet::Ack(ack) => match ack.kind {
                AckKind::Pubrec => answer(net, id, AckKind::Pubrel, ack.packet_id),
                AckKind::Pubrel => answer(net, id, AckKind::Pubcomp, ack.packet_id),
                AckKind::Pubcomp => {
                    (self.done, self.last) = (self.done + 1, at);
                    self.publish(net);
                }
                AckKind::Puback => {}
            },
            Packet::Connect(_)
            | Packet::Connack(_)
            | Packet::Subscribe(_)
            | Packet::Suback(_)
            | Packet::Unsubscribe(_)
            | Packet::Unsuback(_)
            | Packet::Pingreq
            | Packet::Pingresp
            | Packet::Disconnect(_)
            | Packet::Auth(_) => {}
        }
    }
}
