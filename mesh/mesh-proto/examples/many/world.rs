//! Mesh cores in one thread, over a network that delays, loses and counts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::SocketAddr;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use verge_mesh_proto::{Lane, LinkKind, MeshConfig, MeshCore, Output, Restored, Ticket};
use verge_model::{Millis, NodeId, NodeKey, Now, Role, UnixMillis};

/// What a packet costs beside its content: IP, UDP, QUIC's short header and tag, frame headers.
const PACKET_OVERHEAD: usize = 28 + 1 + 8 + 2 + 16 + 4;

/// What fits into one packet.
const PACKET_BYTES: usize = 1_200;

/// One way between any two nodes, in milliseconds.
const LATENCY: std::ops::Range<u64> = 8..12;

/// How long a commit takes.
const COMMIT: u64 = 2;

/// A mesh.
pub(crate) struct World {
    /// Milliseconds since the beginning.
    pub(crate) now: u64,
    pub(crate) nodes: Vec<Node>,
    /// Share of packets that are lost: datagrams are gone, frames come later.
    pub(crate) loss: f64,
    /// Pairs that cannot talk are those whose sides differ.
    pub(crate) sides: Option<Vec<bool>>,
    /// What went over the network.
    pub(crate) sent: Sent,
    events: BinaryHeap<Reverse<(u64, u64, usize)>>,
    bodies: Vec<Option<Event>>,
    free: Vec<usize>,
    next: u64,
    links: BTreeSet<(usize, usize, LinkKind)>,
    /// Frames of a lane arrive in order.
    busy: BTreeMap<(usize, usize, Lane), u64>,
    index: BTreeMap<NodeKey, usize>,
    rng: StdRng,
}

/// What went over the network, headers included.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sent {
    /// Membership.
    pub(crate) datagram_bytes: u64,
    /// How many.
    pub(crate) datagrams: u64,
    /// All else.
    pub(crate) frame_bytes: u64,
    pub(crate) frames: u64,
}

pub(crate) struct Node {
    pub(crate) core: MeshCore,
    /// Members it was told are up.
    pub(crate) up: usize,
    /// How often it was told that a member is down.
    pub(crate) downs: u64,
    /// Operations of others' routes it was told of.
    pub(crate) routes_added: u64,
    woken_at: u64,
}

enum Event {
    Wake(usize),
    Dial { from: usize, to: usize, kind: LinkKind },
    Hello { from: usize, to: usize, kind: LinkKind, frame: Bytes },
    Frame { from: usize, to: usize, lane: Lane, frame: Bytes },
    Datagram { from: usize, to: usize, bytes: Bytes },
    Committed { node: usize, ticket: Ticket },
}

fn addr(node: usize) -> SocketAddr {
    let [.., high, low] = u32::try_from(node + 1).expect("there are few nodes").to_be_bytes();
    SocketAddr::from(([10, 0, high, low], 14_600))
}

/// The name of a node.
pub(crate) fn name(node: usize) -> NodeId {
    format!("rsu-{node:03}").parse().expect("names are labels")
}

impl World {
    /// A mesh of so many roadside units, all joining by the first. `restored` is what each has.
    pub(crate) fn new(
        count: usize,
        seed: u64,
        mut restored: impl FnMut(usize) -> Restored,
    ) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes: Vec<Node> = (0..count)
            .map(|node| {
                let config = MeshConfig {
                    node_id: name(node),
                    role: Role::Rsu,
                    region: "north".into(),
                    advertise: addr(node),
                    position: None,
                    listeners: vec![format!("tcp://10.0.0.{}:1883", node % 250)],
                    admin: None,
                    incarnation: 1,
                    log_id: rng.random(),
                    dials_only: false,
                    join: if node == 0 { vec![] } else { vec![addr(0)] },
                    lookup_timeout: MeshConfig::LOOKUP_TIMEOUT,
                    forget_after: None,
                };
                let core = MeshCore::new(config, restored(node), now_at(1_000), rng.random());
                Node { core, up: 0, downs: 0, routes_added: 0, woken_at: u64::MAX }
            })
            .collect();
        let mut this = Self {
            now: 1_000,
            loss: 0.0,
            sides: None,
            sent: Sent::default(),
            events: BinaryHeap::new(),
            bodies: Vec::new(),
            free: Vec::new(),
            next: 0,
            links: BTreeSet::new(),
            busy: BTreeMap::new(),
            index: (0..count).map(|node| (name(node).key(), node)).collect(),
            rng,
            nodes,
        };
        for node in 0..count {
            this.drain(node);
        }
        this
    }

    /// Lets everything happen until something holds, at most until `end`; whether it does.
    pub(crate) fn run(&mut self, end: u64, mut done: impl FnMut(&Self) -> bool) -> bool {
        let mut checked = 0;
        while let Some(Reverse((at, _, body))) = self.events.peek().copied() {
            if at > end {
                break;
            }
            self.events.pop();
            self.now = self.now.max(at);
            self.free.push(body);
            if let Some(event) = self.bodies[body].take() {
                self.happen(event);
            }
            if self.now > checked {
                checked = self.now;
                if done(self) {
                    return true;
                }
            }
        }
        self.now = end;
        done(self)
    }

    /// Breaks the links between the two sides, or lets them be made again.
    pub(crate) fn part(&mut self, sides: Option<Vec<bool>>) {
        self.sides = sides;
        let Some(sides) = self.sides.clone() else { return };
        let cut: Vec<_> =
            self.links.iter().filter(|(a, b, _)| sides[*a] != sides[*b]).copied().collect();
        for (a, b, kind) in cut {
            self.links.remove(&(a, b, kind));
            for (node, peer) in [(a, b), (b, a)] {
                let now = now_at(self.now);
                self.nodes[node].core.handle_link_down(name(peer).key(), kind, now);
                self.drain(node);
            }
        }
    }

    /// Ends a node: its links break, and it says nothing any more.
    pub(crate) fn end(&mut self, node: usize) {
        let sides = (0..self.nodes.len()).map(|other| other == node).collect();
        self.part(Some(sides));
    }

    /// Does something at a node.
    pub(crate) fn at<R>(&mut self, node: usize, act: impl FnOnce(&mut MeshCore, Now) -> R) -> R {
        let result = act(&mut self.nodes[node].core, now_at(self.now));
        self.drain(node);
        result
    }

    fn put(&mut self, at: u64, event: Event) {
        self.next += 1;
        let body = match self.free.pop() {
            Some(body) => {
                self.bodies[body] = Some(event);
                body
            }
            None => {
                self.bodies.push(Some(event));
                self.bodies.len() - 1
            }
        };
        self.events.push(Reverse((at, self.next, body)));
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.sides.as_ref().is_some_and(|sides| sides[a] != sides[b])
    }

    fn linked(&self, a: usize, b: usize, kind: LinkKind) -> bool {
        self.links.contains(&(a.min(b), a.max(b), kind))
    }

    fn happen(&mut self, event: Event) {
        let now = now_at(self.now);
        let node = match event {
            Event::Wake(node) => {
                if self.nodes[node].woken_at != self.now {
                    return;
                }
                self.nodes[node].woken_at = u64::MAX;
                self.nodes[node].core.handle_timeout(now);
                node
            }
            Event::Dial { from, to, kind } => {
                if self.is_cut(from, to) {
                    return;
                }
                if !self.links.insert((from.min(to), from.max(to), kind)) {
                    self.nodes[from].core.handle_dial_answered(&name(to), addr(to));
                    return self.drain(from);
                }
                for (node, peer) in [(from, to), (to, from)] {
                    self.nodes[node].core.handle_link_up(&name(peer), kind, addr(peer), now);
                    self.drain(node);
                }
                return;
            }
            Event::Hello { from, to, kind, frame } => {
                if self.linked(from, to, kind) {
                    self.nodes[to].core.handle_hello(&name(from), kind, frame, now);
                }
                to
            }
            Event::Frame { from, to, lane, frame } => {
                if self.linked(from, to, lane.link()) {
                    self.nodes[to].core.handle_frame(name(from).key(), lane, frame, now);
                }
                to
            }
            Event::Datagram { from, to, bytes } => {
                if self.linked(from, to, LinkKind::Fast) {
                    self.nodes[to].core.handle_datagram(name(from).key(), &bytes, now);
                }
                to
            }
            Event::Committed { node, ticket } => {
                self.nodes[node].core.handle_committed(ticket);
                node
            }
        };
        self.drain(node);
    }

    fn drain(&mut self, node: usize) {
        while let Some(output) = self.nodes[node].core.poll_output() {
            self.output(node, output);
        }
        let due = self.nodes[node].core.poll_timeout().0.max(self.now + 1);
        if due < self.nodes[node].woken_at {
            self.nodes[node].woken_at = due;
            self.put(due, Event::Wake(node));
        }
    }

    fn output(&mut self, node: usize, output: Output) {
        let mut at = self.now + self.rng.random_range(LATENCY);
        match output {
            Output::Hello { peer, kind, frame } => {
                self.count_frame(frame.len());
                let to = self.index[&peer];
                for lane in Lane::ALL.into_iter().filter(|lane| lane.link() == kind) {
                    self.busy.insert((node, to, lane), at);
                }
                self.put(at, Event::Hello { from: node, to, kind, frame });
            }
            Output::Send { peer, lane, frame } => {
                self.count_frame(frame.len());
                let to = self.index[&peer];
                if self.rng.random_bool(self.loss) {
                    at += 3 * LATENCY.end;
                }
                let busy = self.busy.entry((node, to, lane)).or_default();
                *busy = (*busy).max(at);
                let at = *busy;
                self.put(at, Event::Frame { from: node, to, lane, frame });
            }
            Output::Datagram { peer, bytes } => {
                self.sent.datagrams += 1;
                self.sent.datagram_bytes += (bytes.len() + PACKET_OVERHEAD) as u64;
                if !self.rng.random_bool(self.loss) {
                    let to = self.index[&peer];
                    self.put(at, Event::Datagram { from: node, to, bytes });
                }
            }
            Output::Dial { addr: target, kind, .. } => {
                if let Some(to) = (0..self.nodes.len()).find(|to| addr(*to) == target) {
                    self.put(at, Event::Dial { from: node, to, kind });
                }
            }
            Output::Persist { ticket, .. } => {
                self.put(self.now + COMMIT, Event::Committed { node, ticket });
            }
            Output::MemberUp(_) => self.nodes[node].up += 1,
            Output::MemberDown(_) => {
                self.nodes[node].up -= 1;
                self.nodes[node].downs += 1;
            }
            Output::RemoteRoutes { added, .. } => {
                self.nodes[node].routes_added += added.len() as u64;
            }
            Output::Close { peer, reason } => panic!("{} closed {peer}: {reason}", name(node)),
            Output::Refused { peer, reason, .. } => panic!("{peer} refused: {reason}"),
            _ => {}
        }
    }

    fn count_frame(&mut self, len: usize) {
        let packets = len.div_ceil(PACKET_BYTES).max(1);
        self.sent.frames += 1;
        self.sent.frame_bytes += (len + packets * PACKET_OVERHEAD) as u64;
    }
}

/// A moment.
pub(crate) fn now_at(millis: u64) -> Now {
    Now { mono: Millis(millis), wall: UnixMillis(1_700_000_000_000 + millis) }
}
