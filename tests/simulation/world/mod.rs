//! Nodes, network, disks, clients and time, from one seed.
//!
//! Time is virtual, in microseconds; whatever happens next happens next. A node's threads are
//! driven as production drives them: what has arrived is taken in, the turn is ended, outputs are
//! done in order. Batches wait in the writer's queue and are committed in groups; a process that
//! dies takes the queue with it.

mod act;
mod custody;
mod drain;
mod faults;
pub(crate) mod hidden;
mod honest;
pub(crate) mod network;
pub(crate) mod node;
mod presence;
mod run;
mod wires;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use verge_broker_core::shard::api::QueuePage;
use verge_mesh_proto::{Lane, LinkKind};
use verge_model::{Millis, NodeId, NodeKey, Now, Role, UnixMillis};
use verge_mqtt_proto::{ProtocolVersion, QoS};
use verge_storage::Store as _;
use verge_storage::memory::MemoryDisk;

pub(crate) use self::act::{Act, Fading};
use self::network::Network;
use self::node::{HubIn, Node, ShardIn, Thread, addr};
use crate::client::Client;
use crate::family::Family;
use crate::oracle::Oracle;
use crate::plan::Site;
use crate::power::Power;
use crate::topology::Topology;

/// A millisecond of virtual time.
pub(crate) const MS: u64 = 1_000;
/// A second.
pub(crate) const SECOND: u64 = 1_000 * MS;

/// How long a client waits for its CONNACK.
const CONNACK_WAIT: u64 = 10 * SECOND;

/// How long after its start all nodes know what the clients of a node want.
pub(crate) const ROUTES_HEARD: u64 = 2 * SECOND;

/// Everything there is.
pub(crate) struct World {
    /// Virtual time.
    pub(crate) now: u64,
    /// Chance.
    pub(crate) rng: StdRng,
    /// The nodes.
    pub(crate) nodes: Vec<Node>,
    indices: BTreeMap<NodeKey, usize>,
    /// The network between them.
    pub(crate) network: Network,
    /// The clients.
    pub(crate) clients: Vec<Client>,
    /// The judge.
    pub(crate) oracle: Oracle,
    events: BTreeMap<(u64, u64), Event>,
    next_event: u64,
    wires: BTreeMap<u64, Wire>,
    next_conn: u64,
    /// How long a client takes to answer, at most.
    pub(crate) think: u64,
    /// How long a client takes to reach the next node, at most.
    pub(crate) gap: u64,
    /// Events that happened.
    pub(crate) steps: u64,
    /// How often a node that ended had served a session without its owner's word.
    unreachable: u64,
    /// How many messages a node that ended had given up with others that were forgotten.
    forgotten: u64,
    /// Nodes of which an operator said that they will not come back: when, and until when nobody knew what
    /// their clients want.
    pub(crate) given_up: BTreeMap<usize, Range<u64>>,
    /// By client, if no other node heard its node at CONNACK.
    unheard_visits: BTreeMap<usize, hidden::Unheard>,
    pub(crate) hidden_visits: Vec<hidden::HiddenVisit>,
    /// When the first node was killed.
    pub(crate) killed_at: Option<u64>,
    /// When the last one started.
    pub(crate) started_at: u64,
}

/// A client's connection.
struct Wire {
    client: usize,
    node: usize,
    life: u64,
    shard: usize,
    /// The last arrival in each direction: what is sent in order arrives in order.
    up_until: u64,
    down_until: u64,
    /// Whether each end still listens.
    client_open: bool,
    node_open: bool,
    fading: Option<Fading>,
}

enum Event {
    /// A thread of a node has something to do.
    Wake {
        node: usize,
        life: u64,
        thread: Thread,
    },
    /// The writer commits what waits.
    Write {
        node: usize,
        life: u64,
    },
    /// A page of a queue was read, some time ago.
    Read {
        node: usize,
        life: u64,
        shard: usize,
        page: QueuePage,
    },
    /// A dial arrives.
    Dial {
        from: usize,
        to: usize,
        kind: LinkKind,
    },
    Hello {
        from: usize,
        to: usize,
        kind: LinkKind,
        link: u64,
        frame: Bytes,
    },
    Frame {
        from: usize,
        to: usize,
        lane: Lane,
        link: u64,
        frame: Bytes,
    },
    /// A node checks whether a peer has acknowledged a request, as the driver does.
    Check {
        from: usize,
        to: usize,
    },
    /// It checks whether a silent peer acknowledges packets again.
    Watch {
        from: usize,
        to: usize,
    },
    Datagram {
        from: usize,
        to: usize,
        bytes: Bytes,
    },
    /// A client's connection reaches a node.
    Accept {
        conn: u64,
    },
    /// Bytes reach a node.
    Up {
        conn: u64,
        bytes: Bytes,
    },
    /// The client's end closed.
    UpClosed {
        conn: u64,
    },
    /// Bytes reach a client.
    Down {
        conn: u64,
        bytes: Bytes,
    },
    /// The node's end closed.
    DownClosed {
        conn: u64,
    },
    /// A client tries to connect.
    Try {
        client: usize,
    },
    /// A node starts.
    Boot {
        node: usize,
    },
    /// What a scenario has planned.
    Act(Act),
}

impl World {
    /// A mesh of nodes at these sites. If two of them never have a link, or there is more than one
    /// region, nodes speak by way of others; else they do not, so that cuts cut.
    pub(crate) fn new(
        seed: u64,
        sites: &[Site],
        family: Family,
        topology: Topology,
        power: Power,
    ) -> Self {
        let apart = family.apart();
        let mut rng = StdRng::seed_from_u64(seed);
        let relays = apart.is_some()
            || topology != Topology::Full
            || sites.iter().any(|site| site.region != sites[0].region);
        let nodes: Vec<Node> = sites
            .iter()
            .enumerate()
            .map(|(index, site)| {
                let name = match site.role {
                    _ if index == 0 => "regional".into(),
                    Role::Regional => format!("regional-{index}"),
                    Role::Rsu | Role::Cloud => format!("rsu-{index}"),
                };
                Node {
                    id: name.parse::<NodeId>().expect("names are labels"),
                    role: site.role,
                    region: site.region,
                    reads_v2x: site.reads_v2x,
                    relays,
                    topology,
                    stance: topology.first_stance(site.role),
                    has_leaves: topology.begins_with_leaves(),
                    join: if index == 0 { vec![] } else { vec![addr(0)] },
                    shards: rng.random_range(1..=2),
                    copying: family.copying(),
                    queue_bound: None,
                    usage_interval: None,
                    subscribers: <_>::default(),
                    waits: family.waits(),
                    takeover_will: family.takeover_will(),
                    power,
                    is_lost: false,
                    killed_at: 0,
                    disk: MemoryDisk::default(),
                    log_id: rng.random(),
                    process: None,
                    life: 0,
                    faults: node::Faults::default(),
                    enforces_grants: false,
                    issuer: None,
                    files: None,
                    things: None,
                }
            })
            .collect();
        let mut world = Self {
            now: SECOND,
            rng,
            indices: nodes.iter().map(|node| node.id.key()).zip(0..).collect(),
            nodes,
            network: Network::losing(0.03).with_apart(apart),
            clients: Vec::new(),
            oracle: Oracle::default(),
            events: BTreeMap::new(),
            next_event: 0,
            wires: BTreeMap::new(),
            next_conn: 0,
            think: 10 * MS,
            gap: 400 * MS,
            steps: 0,
            unreachable: 0,
            forgotten: 0,
            given_up: BTreeMap::new(),
            unheard_visits: BTreeMap::new(),
            hidden_visits: Vec::new(),
            killed_at: None,
            started_at: 0,
        };
        for node in 0..world.nodes.len() {
            world.boot(node);
        }
        world
    }

    /// Adds a client, which connects.
    pub(crate) fn add_client(
        &mut self,
        name: &str,
        version: ProtocolVersion,
        wants: &[(String, QoS)],
        node: usize,
    ) {
        self.oracle.add(name, wants);
        self.clients.push(Client::new(name, version, wants.to_vec(), node));
        let client = self.clients.len() - 1;
        self.at(0, Event::Try { client });
    }

    /// Plans an act.
    pub(crate) fn plan(&mut self, at: u64, act: Act) {
        let delay = at.saturating_sub(self.now);
        self.at(delay, Event::Act(act));
    }

    /// Lets everything happen that happens until `end`.
    pub(crate) fn run_until(&mut self, end: u64) {
        while let Some(entry) = self.events.first_entry() {
            if entry.key().0 > end || !self.oracle.failures.is_empty() {
                break;
            }
            let ((at, _), event) = entry.remove_entry();
            self.now = self.now.max(at);
            self.steps += 1;
            self.happen(event);
        }
        self.now = end;
    }

    /// Runs until something holds, at most until `end`; whether it does.
    pub(crate) fn run_while(&mut self, end: u64, mut going: impl FnMut(&mut Self) -> bool) -> bool {
        // To look at many nodes takes long.
        let pause = (1 + self.nodes.len() as u64 / 20) * 100 * MS;
        while going(self) {
            if self.now >= end || !self.oracle.failures.is_empty() {
                return false;
            }
            self.run_until((self.now + pause).min(end));
        }
        true
    }

    /// Both clocks of a node.
    pub(crate) fn clock(&self, node: usize) -> Now {
        let millis = self.now / MS;
        let wall = 1_700_000_000_000_u64.saturating_add_signed(self.nodes[node].faults.skew);
        Now { mono: Millis(millis), wall: UnixMillis(wall + millis) }
    }

    /// What there is has been so for long: disks have it.
    pub(crate) fn write_back(&self) {
        for process in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            process.store.sync().expect("memory can be written");
        }
    }

    /// What a crash is here.
    pub(crate) fn power(&self) -> Power {
        self.nodes[0].power
    }

    /// Ends all trouble: pairs can talk, nodes run, clients want to be connected.
    pub(crate) fn heal(&mut self) {
        let all = self.nodes.len();
        self.end_faults();
        for a in 0..all {
            for b in a + 1..all {
                self.network.heal(a, b);
            }
        }
        for node in 0..all {
            if self.nodes[node].process.is_none() {
                self.boot(node);
            }
        }
        for node in 0..all {
            self.drain(node, false);
        }
        for client in 0..self.clients.len() {
            self.clients[client].online = true;
            self.make_lasting(client);
            let wire = self.clients[client].conn.and_then(|conn| self.wires.get(&conn));
            if wire.is_some_and(|wire| wire.fading.is_some()) {
                self.leave(client, false);
            }
            self.at(0, Event::Try { client });
        }
        self.note(format_args!("healed"));
    }

    /// Established links, each seen from both its ends, of the kind that carries routes.
    pub(crate) fn links(&self) -> usize {
        let fast = |peer: &verge_mesh_proto::PeerSnapshot| peer.fast && peer.bulk;
        let of =
            |process: &node::Process| process.hub.core().peers().iter().filter(|p| fast(p)).count();
        self.nodes.iter().filter_map(|node| node.process.as_ref()).map(of).sum()
    }

    /// How many there are to be among the nodes that were not lost for good.
    pub(crate) fn links_due(&self) -> usize {
        let of = |node: &Node| self.living().filter(|other| node.is_peer_of(other)).count();
        // No node relays a link between neighbours.
        let are_neighbours = |(a, b): &(usize, usize)| {
            let (a, b) = (&self.nodes[*a], &self.nodes[*b]);
            a.is_leaf() && b.is_leaf() && a.is_peer_of(b) && !a.is_lost && !b.is_lost
        };
        let unlinked = 2 * self.network.apart.into_iter().filter(are_neighbours).count();
        self.living().map(of).sum::<usize>() - unlinked
    }

    /// The nodes that were not lost for good.
    pub(crate) fn living(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.is_lost)
    }

    /// How often a session was served from what is replicated, since its owner did not answer.
    pub(crate) fn served_without_owner(&self) -> u64 {
        self.nodes.iter().map(Node::served_without_owner).sum::<u64>() + self.unreachable
    }

    /// How many messages were given up with nodes that were forgotten.
    pub(crate) fn forgotten(&self) -> u64 {
        self.nodes.iter().map(Node::forgotten).sum::<u64>() + self.forgotten
    }

    fn note(&mut self, what: std::fmt::Arguments<'_>) {
        self.oracle.note(self.now, what);
    }

    fn at(&mut self, delay: u64, event: Event) {
        self.next_event += 1;
        self.events.insert((self.now + delay, self.next_event), event);
    }

    fn chance(&mut self, range: std::ops::Range<u64>) -> u64 {
        self.rng.random_range(range)
    }

    pub(crate) fn boot(&mut self, node: usize) {
        if self.nodes[node].process.is_some() || self.nodes[node].is_lost {
            return;
        }
        let (now, seed) = (self.clock(node), self.rng.random());
        self.nodes[node].faults.draining = false;
        self.nodes[node].boot(node, now, seed);
        self.started_at = self.now;
        self.note(format_args!("{} starts", self.nodes[node].id.clone()));
        if let Some(when) = self.given_up.get_mut(&node) {
            when.end = when.end.min(self.now + ROUTES_HEARD);
        }
        for shard in 0..usize::from(self.nodes[node].shards) {
            self.wake(node, Thread::Shard(shard), 0);
        }
        self.wake(node, Thread::Hub, 0);
    }

    fn crash(&mut self, node: usize) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.note(format_args!("{} is killed", self.nodes[node].id.clone()));
        self.killed_at.get_or_insert(self.now);
        for client in self.clients.iter().filter(|client| client.up && client.node == node) {
            if let Some(will) = client.will {
                self.oracle.died(&client.name, will, client.connecting_since, self.now);
            }
        }
        self.nodes[node].killed_at = self.now;
        self.unreachable += self.nodes[node].served_without_owner();
        self.forgotten += self.nodes[node].forgotten();
        self.nodes[node].kill();
        for (peer, kind) in self.network.links_of(node) {
            self.part(node, peer, kind);
        }
        let served: Vec<u64> = self
            .wires
            .iter()
            .filter(|(_, wire)| wire.node == node)
            .map(|(conn, _)| *conn)
            .collect();
        for conn in served {
            let delay = self.chance(MS..20 * MS);
            let wire = self.wires.get_mut(&conn).expect("it was there a moment ago");
            wire.node_open = false;
            wire.down_until = wire.down_until.max(self.now + delay);
            let delay = wire.down_until - self.now;
            self.at(delay, Event::DownClosed { conn });
        }
    }

    fn part(&mut self, a: usize, b: usize, kind: LinkKind) {
        if !self.network.part(a, b, kind) {
            return;
        }
        for (node, peer) in [(a, b), (b, a)] {
            let key = self.nodes[peer].id.key();
            self.tell_hub(node, HubIn::LinkDown(key, kind));
        }
    }

    /// Puts something into the hub's mailbox.
    fn tell_hub(&mut self, node: usize, what: HubIn) {
        if let Some(process) = &mut self.nodes[node].process {
            process.hub_in.push_back(what);
            self.wake_soon(node, Thread::Hub);
        }
    }

    /// Puts something into a shard's mailbox.
    fn tell_shard(&mut self, node: usize, shard: usize, what: ShardIn) {
        if let Some(process) = &mut self.nodes[node].process {
            process.shard_in[shard].push_back(what);
            self.wake_soon(node, Thread::Shard(shard));
        }
    }

    /// A thread notices that its mailbox is not empty.
    fn wake_soon(&mut self, node: usize, thread: Thread) {
        let delay = self.chance(5..300);
        self.wake(node, thread, delay);
    }

    fn wake(&mut self, node: usize, thread: Thread, delay: u64) {
        let at = self.now + delay;
        let life = self.nodes[node].life;
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.wake_at.get(&thread).is_some_and(|planned| *planned <= at) {
            return;
        }
        process.wake_at.insert(thread, at);
        self.at(delay, Event::Wake { node, life, thread });
    }
}
