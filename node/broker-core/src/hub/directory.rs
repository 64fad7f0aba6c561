//! Tells peers where clients reach this node and where they are, and keeps what peers tell.
//!
//! A node sends both on each new link and when they change. A server passes the listeners of its
//! [leaves](crate::leaves) on to the nodes that are no leaves, and answers a leaf that asks for the nodes
//! around a position.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use verge_mesh_proto::{Channel, LISTENERS_MAX, LinkKind, NodeInfo, Service};
use verge_model::{NodeKey, Now, Point, Role};

use super::coverage::OwnCoverage;
use super::{Hub, stored_coverage};
use crate::places::advertised::{Advertised, ListenerKind, is_loopback};
use crate::places::coverage::Covered;
use crate::places::destinations::{Destination, Way};
use crate::places::surroundings::Surrounding;

/// Most leaves in one frame.
const LEAVES_PER_FRAME: usize = 64;

/// The longest URL or name of a listener that is taken from a peer.
const TEXT_BYTES_MAX: usize = 512;

/// Variants are only added, at the end.
#[derive(Debug, Serialize, Deserialize)]
enum Frame {
    Listeners(Vec<Advertised>),
    Coverage(Vec<Covered>),
    /// From a server.
    Leaves(Vec<(NodeKey, Entry)>),
    /// From a leaf.
    Locate(Point),
    Located(Surrounding),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    listeners: Vec<Advertised>,
    /// Whether it takes clients. It counts only for a node that has no link to say so itself.
    is_open: bool,
}

#[derive(Debug, Default)]
pub(super) struct Directory {
    entries: BTreeMap<NodeKey, Entry>,
    /// What this server has passed on of each leaf.
    passed_on: BTreeMap<NodeKey, Entry>,
    /// The linked peers that serve clients.
    readers: BTreeSet<NodeKey>,
    pub(super) service: Service,
    pub(super) coverage: OwnCoverage,
}

impl Directory {
    /// The linked peers that serve clients.
    pub(super) fn readers(&self) -> impl Iterator<Item = NodeKey> {
        self.readers.iter().copied()
    }

    pub(super) fn is_reader(&self, peer: NodeKey) -> bool {
        self.readers.contains(&peer)
    }
}

impl Hub {
    /// The fast link to a peer has begun or ended.
    pub(super) fn reset_directory_link(&mut self, peer: NodeKey) {
        let readers = &mut self.directory.readers;
        readers.remove(&peer);
        if self.core.is_linked(peer, LinkKind::Fast)
            && self.core.info(peer).is_some_and(NodeInfo::serves_clients)
        {
            readers.insert(peer);
        }
        if !self.directory.readers.contains(&peer) {
            return;
        }
        self.tell(peer, &Frame::Listeners(self.own_listeners()));
        // Also if it is empty: the peer keeps the last one until then.
        self.tell(peer, &Frame::Coverage(self.directory.coverage.announced.clone()));
        if !self.core.is_leaf(peer) {
            let leaves = Vec::from_iter(self.directory.passed_on.clone());
            let is_own = |(leaf, _): &(NodeKey, Entry)| self.directory.readers.contains(leaf);
            for part in Vec::from_iter(leaves.into_iter().filter(is_own)).chunks(LEAVES_PER_FRAME) {
                self.tell(peer, &Frame::Leaves(part.to_vec()));
            }
        }
    }

    /// Nothing is to be known of a node any more.
    pub(super) fn forget_entry(&mut self, node: NodeKey) {
        self.directory.entries.remove(&node);
        self.directory.passed_on.remove(&node);
        stored_coverage::replace(&self.shared.places, node, Vec::new(), &mut self.batch);
    }

    /// This node's listeners have changed.
    pub(super) fn advertise(&mut self) {
        self.refresh_destination(self.shared.node);
        self.tell_all(&Frame::Listeners(self.own_listeners()), |_, _| true);
    }

    /// Asks this leaf's server for the nodes around a position.
    pub(super) fn locate(&mut self, at: Point) {
        if let Some(server) = self.core.uplink() {
            self.tell(server, &Frame::Locate(at));
        }
    }

    pub(super) fn coverage_timeout(&mut self, now: Now) {
        let (places, coverage) = (&self.shared.places, &mut self.directory.coverage);
        if coverage.poll_timeout().is_none_or(|due| due > now.mono) {
            return;
        }
        let own = places.own_position().expect("only a unit with a position has a range");
        if coverage.review(&places.needed(), own, now.mono) {
            let circles = coverage.announced.clone();
            places.set_coverage(self.shared.node, circles.clone());
            self.tell_all(&Frame::Coverage(circles), |_, _| true);
        }
    }

    #[inline(never)]
    pub(super) fn take_directory_frame(&mut self, peer: NodeKey, body: &[u8], now: Now) {
        let is_server = self.core.info(peer).is_some_and(|it| it.role == Role::Regional);
        match postcard::from_bytes(body) {
            Ok(Frame::Listeners(listeners)) => {
                self.take_entry(peer, Entry { listeners, is_open: true });
            }
            Ok(Frame::Coverage(circles)) => {
                let added =
                    stored_coverage::replace(&self.shared.places, peer, circles, &mut self.batch);
                self.with_components(now, |all, cx| all.warnings.offer_again(peer, &added, cx));
            }
            Ok(Frame::Leaves(leaves)) if is_server => {
                for (leaf, entry) in leaves {
                    if self.core.is_leaf(leaf) && !self.directory.readers.contains(&leaf) {
                        self.take_entry(leaf, entry);
                    }
                }
            }
            Ok(Frame::Locate(at)) => {
                let is_local = self.core.info(peer).is_some_and(|it| self.is_local(it));
                let answer = self.shared.places.surrounding(at, peer, is_local);
                self.tell(peer, &Frame::Located(answer));
            }
            Ok(Frame::Located(answer)) if is_server => {
                self.shared.places.note_surrounding(answer, now.mono);
            }
            Ok(Frame::Leaves(_) | Frame::Located(_)) | Err(_) => self.shared.counters.bad_frame(1),
        }
    }

    /// Something has changed about a node.
    pub(super) fn refresh_destination(&mut self, node: NodeKey) {
        let info =
            if node == self.shared.node { Some(self.core.own()) } else { self.core.info(node) };
        self.shared.places.set_destination(node, info.and_then(|it| self.destination_of(it)));
        self.pass_on(node);
    }

    /// A node as it takes clients now, if it does.
    pub(super) fn destination_of(&self, info: &NodeInfo) -> Option<Destination> {
        let (node, entry) = (info.key(), self.directory.entries.get(&info.key()));
        let is_own = node == self.shared.node;
        let service =
            if is_own { Some(self.directory.service) } else { self.core.service_of(node) };
        // Only a node that says how it serves can be offered a session.
        let way = match service.is_some() && self.core.is_linked(node, LinkKind::Fast) {
            true => Way::Linked,
            false if self.core.is_leaf(node) && !is_own => Way::Routed,
            false => Way::None,
        };
        let is_open = match way {
            Way::Routed => entry.is_some_and(|it| it.is_open),
            Way::Linked | Way::None => service.is_none_or(|it| it.is_open()),
        };
        let listeners = match entry {
            _ if is_own => self.own_listeners(),
            Some(entry) => entry.listeners.clone(),
            None => Vec::new(),
        };
        (is_open && info.serves_clients() && (is_own || self.core.is_up(node))).then(|| {
            Destination {
                node,
                node_id: info.node_id.as_str().into(),
                role: info.role,
                region: info.region.as_str().into(),
                position: info.position.map(Point::from),
                clients: service.map(|it| it.clients),
                listeners,
                is_local: is_own || self.is_local(info),
                way,
            }
        })
    }

    fn take_entry(&mut self, node: NodeKey, mut entry: Entry) {
        let grant = self.shared.grants.get(node);
        entry.listeners.truncate(LISTENERS_MAX);
        entry.listeners.retain(|Advertised { url, kind }| {
            url.len() <= TEXT_BYTES_MAX
                && !matches!(kind, ListenerKind::Named(name) if name.len() > TEXT_BYTES_MAX)
                && grant.as_ref().is_none_or(|grant| grant.advertised(url) == **url)
        });
        self.directory.entries.insert(node, entry);
        self.refresh_destination(node);
    }

    /// Tells the nodes that are no leaves what has changed about a leaf of this server.
    fn pass_on(&mut self, leaf: NodeKey) {
        let Directory { entries, passed_on, readers, .. } = &mut self.directory;
        let is_own =
            self.shared.leaves.is_server() && self.core.is_leaf(leaf) && readers.contains(&leaf);
        let Some((entry, service)) = entries.get_mut(&leaf).zip(self.core.service_of(leaf)) else {
            return;
        };
        entry.is_open = if is_own { service.is_open() } else { entry.is_open };
        if is_own && passed_on.get(&leaf) != Some(entry) {
            passed_on.insert(leaf, entry.clone());
            let frame = Frame::Leaves(vec![(leaf, entry.clone())]);
            self.tell_all(&frame, |hub, peer| !hub.core.is_leaf(peer));
        }
    }

    /// A driver of the released interface names its listeners only in the handshake.
    fn own_listeners(&self) -> Vec<Advertised> {
        match &*self.shared.places.own_listeners() {
            [] => unknown(self.core.own()),
            all => all.iter().filter_map(|it| it.announced()).collect(),
        }
    }

    /// Whether a node runs on this machine.
    fn is_local(&self, info: &NodeInfo) -> bool {
        let address = info.mesh_addr.ip();
        is_loopback(address)
            || !address.is_unspecified() && address == self.core.own().mesh_addr.ip()
    }

    fn tell(&mut self, peer: NodeKey, frame: &Frame) {
        self.core.send_on(peer, Channel::Directory, &encode(frame));
    }

    fn tell_all(&mut self, frame: &Frame, is_told: fn(&Self, NodeKey) -> bool) {
        let peers = self.directory.readers.iter().copied().filter(|peer| is_told(self, *peer));
        let body = encode(frame);
        for peer in Vec::from_iter(peers) {
            self.core.send_on(peer, Channel::Directory, &body);
        }
    }
}

fn unknown(info: &NodeInfo) -> Vec<Advertised> {
    info.listeners.iter().map(|url| Advertised::unknown(url)).collect()
}

fn encode(frame: &Frame) -> Vec<u8> {
    postcard::to_stdvec(frame).expect("a vector can grow")
}
