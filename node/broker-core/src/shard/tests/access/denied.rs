//! Seeded sequences of packets, moves and changes of permission: no denied topic is delivered.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use verge_access::policy::{Policy, Source};
use verge_mqtt_proto::{AckKind, ReasonCode};

use crate::mail::Mail;
use crate::shard::tests::client::{Client, post, v4, v5, want};
use crate::shard::tests::mesh::Mesh;

const SEEDS: u64 = 300;
const STEPS: usize = 150;

const NAMES: [&str; 3] = ["a", "b", "c"];
const TOPICS: [&str; 3] = ["t/1", "t/2", "u"];
const DELAYED: [&str; 3] = ["$delayed/1/t/1", "$delayed/1/t/2", "$delayed/1/u"];
const FILTERS: [&str; 9] =
    ["#", "t/+", "t/1", "u", "$share/g/#", "$queue/t/2", "$exclusive/u", "$local/#", "$region/t/#"];

/// The payload of a message that its sender was not allowed to publish.
const FORGED: &str = "forged";

/// For each client and topic, whether it is denied.
type Denied = [[bool; TOPICS.len()]; NAMES.len()];

#[derive(Clone, Copy)]
struct Connection {
    node: usize,
    client: Client,
    is_accepted: bool,
    /// Otherwise deliveries stay in flight, and later ones in the queue.
    acknowledges: bool,
}

struct Run {
    seed: u64,
    rng: StdRng,
    mesh: Mesh,
    connections: [Option<Connection>; NAMES.len()],
    unreadable: Denied,
    unwritable: Denied,
    packet_id: u16,
    delivered: usize,
    log: Vec<String>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut this = Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            mesh: Mesh::new(&["x", "y"]),
            connections: [None; NAMES.len()],
            unreadable: Denied::default(),
            unwritable: Denied::default(),
            packet_id: 0,
            delivered: 0,
            log: Vec::new(),
        };
        this.change_permissions();
        this
    }

    fn step(&mut self) {
        let who = self.rng.random_range(0..NAMES.len());
        match (self.rng.random_range(0..20), self.connections[who]) {
            (0 | 1, _) => self.change_permissions(),
            (2 | 3, _) => self.mesh.wait(self.rng.random_range(1..2_000)),
            (4, Some(Connection { node, client, .. })) => {
                self.log.push(format!("{} is lost", NAMES[who]));
                self.connections[who] = None;
                self.mesh.at(node, |bed| bed.lose(client));
            }
            (5, _) | (_, None) => self.connect(who),
            (6..10, Some(connection)) if connection.is_accepted => self.subscribe(who, connection),
            (_, Some(connection)) if connection.is_accepted => self.publish(who, connection),
            (_, Some(_)) => self.mesh.wait(500),
        }
        (0..NAMES.len()).for_each(|who| self.read(who));
    }

    fn change_permissions(&mut self) {
        let mut acl = String::new();
        for (action, denied) in
            [("subscribe", &mut self.unreadable), ("publish", &mut self.unwritable)]
        {
            for (name, row) in NAMES.iter().zip(denied) {
                for (topic, is_denied) in TOPICS.iter().zip(row) {
                    *is_denied = self.rng.random_bool(0.3);
                    if *is_denied {
                        acl += &format!("{{deny, {{client, {name:?}}}, {action}, [{topic:?}]}}.\n");
                    }
                }
            }
        }
        let rules = verge_access::file::parse(&(acl + "{allow, all}.")).unwrap();
        let sources = vec![Source::File("acl".to_owned(), Arc::new(rules))];
        let policy = Arc::new(Policy { sources, ..Policy::default() });
        self.log
            .push(format!("unreadable {:?}, unwritable {:?}", self.unreadable, self.unwritable));
        for node in 0..self.mesh.nodes.len() {
            self.mesh.at(node, |bed| bed.mail(0, Mail::Policy(Arc::clone(&policy))));
        }
    }

    fn payload(&self, who: usize, topic: usize) -> &'static str {
        if self.unwritable[who][topic] { FORGED } else { "genuine" }
    }

    fn connect(&mut self, who: usize) {
        let (node, topic) = (self.rng.random_range(0..2), self.rng.random_range(0..TOPICS.len()));
        let client = if who == 0 { v4(NAMES[who]) } else { v5(NAMES[who]).receive_maximum(2) };
        let client = if self.rng.random_bool(0.9) { client.persistent() } else { client };
        let client = client.will(TOPICS[topic], self.payload(who, topic), 0);
        self.log
            .push(format!("{} connects at {node} with a Will on {}", NAMES[who], TOPICS[topic]));
        let client = self.mesh.at(node, |bed| bed.connect(&client));
        let acknowledges = self.rng.random_bool(0.7);
        self.connections[who] = Some(Connection { node, client, is_accepted: false, acknowledges });
    }

    fn subscribe(&mut self, who: usize, Connection { node, client, .. }: Connection) {
        let (filter, qos) = (*FILTERS.choose(&mut self.rng).unwrap(), self.rng.random_range(0..3));
        self.log.push(format!("{} subscribes to {filter} at QoS {qos}", NAMES[who]));
        self.packet_id += 1;
        let packet = client.subscribe(self.packet_id, want(filter, qos));
        self.mesh.at(node, |bed| bed.send(client, packet));
    }

    /// Sends several packets in one read, which takes the paths for batches.
    fn publish(&mut self, who: usize, Connection { node, client, .. }: Connection) {
        let (mut packets, qos) = (bytes::BytesMut::new(), self.rng.random_range(0..3));
        let mut topic = 0;
        for _ in 0..self.rng.random_range(1..6) {
            if self.rng.random() {
                topic = self.rng.random_range(0..TOPICS.len());
            }
            let name = if self.rng.random_bool(0.1) { DELAYED[topic] } else { TOPICS[topic] };
            let message = post(name, self.payload(who, topic));
            let retains = self.rng.random_bool(0.1);
            self.log
                .push(format!("{} publishes {name} at QoS {qos}, retain {retains}", NAMES[who]));
            let message = if retains { message.retain() } else { message };
            self.packet_id += 1;
            let message = [message, message.q1(self.packet_id), message.q2(self.packet_id)][qos];
            packets.extend(client.publish(message));
        }
        self.mesh.at(node, |bed| bed.send(client, packets));
    }

    /// Judges and answers everything that a client receives.
    fn read(&mut self, who: usize) {
        while let Some(Connection { node, client, acknowledges, .. }) = self.connections[who] {
            let lines = self.mesh.at(node, |bed| bed.got(client));
            if lines.is_empty() {
                return;
            }
            for line in lines {
                self.log.push(format!("{} gets {line}", NAMES[who]));
                let answer = self.judge(who, &line).filter(|_| acknowledges);
                if let Some((kind, id)) = answer
                    && self.mesh.nodes[node].is_open(client)
                {
                    let packet = client.answer(kind, id, ReasonCode::Success);
                    self.mesh.at(node, |bed| bed.send(client, packet));
                }
            }
        }
    }

    /// Checks one packet, and returns the acknowledgement that it needs.
    fn judge(&mut self, who: usize, line: &str) -> Option<(AckKind, u16)> {
        let id = |word: &str| word.trim_start_matches("id=").parse::<u16>().unwrap();
        let words: Vec<&str> = line.split(' ').collect();
        if let ["publish", topic, ..] = words[..] {
            let topic = TOPICS.iter().position(|it| *it == topic).unwrap();
            let is_denied = self.unreadable[who][topic] || line.contains(FORGED);
            assert!(!is_denied, "seed {}:\n{}", self.seed, self.log.join("\n"));
            self.delivered += 1;
        }
        match words[..] {
            ["publish", _, "q1", number, ..] => return Some((AckKind::Puback, id(number))),
            ["publish", _, "q2", number, ..] => return Some((AckKind::Pubrec, id(number))),
            ["pubrec", number] => return Some((AckKind::Pubrel, id(number))),
            ["pubrel", number, ..] => return Some((AckKind::Pubcomp, id(number))),
            ["connack", "present=0" | "present=1"] => {
                self.connections[who].as_mut()?.is_accepted = true
            }
            ["closed"] => self.connections[who] = None,
            _ => {}
        }
        None
    }
}

#[test]
fn no_sequence_delivers_a_denied_topic() {
    let mut delivered = 0;
    for seed in 0..SEEDS {
        let mut run = Run::new(seed);
        (0..STEPS).for_each(|_| run.step());
        delivered += run.delivered;
    }
    assert!(delivered as u64 > SEEDS * 20, "only {delivered} allowed messages were delivered");
}
