//! Routes between regions.
//!
//! Within a region every node knows every route. Between regions only `regional` nodes exchange
//! routes, as the union of their region's filters ([`cover`]). To the rest of its region, a
//! regional node advertises the filters wanted elsewhere ([`beyond`]), in at most
//! [`BEYOND_FILTERS_MAX`](crate::BEYOND_FILTERS_MAX) filters. The routes at a roadside unit are
//! therefore bounded by the size of its region, and those at a [leaf](crate::leaves) by its neighbours.
//!
//! ```text
//!         region A                                    region B
//!  rsu ◀──beyond── regional ◀──────union of B────── regional ◀──routes── rsu
//!   │                │  ▲                              ▲
//!   └──message───────┘  └── to one of B's regional nodes, and on to B's nodes that want it
//! ```
//!
//! Routes and forward logs treat a region as a node. It is represented by a [`NodeKey`] that no
//! node has ([`region_key`]), and everything outside the local region by [`BEYOND`]. The relay for
//! a region's log is chosen at send time ([`ways`], [`forward::Carries`](crate::forward)).
//!
//! A node requests these routes and states its position; a peer without this capability neither
//! asks nor answers. Operations, snapshots and acknowledgements are those of
//! [`crdt::routes`](crate::crdt).

mod beyond;
mod cover;
mod summary;
mod ways;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verge_model::hash::fnv1a_step;
use verge_model::{Incarnation, Millis, NodeKey, Role};

use self::beyond::Beyond;
use self::cover::Cover;
use self::summary::Summary;
pub(crate) use self::ways::Ways;
use crate::config::NodeInfo;
use crate::crdt::routes::{OwnRoutes, Replicas, Speaks};
use crate::effects::{Effects, RoutesChanged};
use crate::output::{Lane, Output};
use crate::persist::RestoredRoutes;
use crate::wire::{Frame, RouteChunk, RouteHead, RouteResync};

/// All regions but one's own, where a node stands.
pub const BEYOND: NodeKey = region_key("/beyond");

/// What a region is called where a node stands. No name of a node holds a `/`.
#[must_use]
pub const fn region_key(region: &str) -> NodeKey {
    let (text, mut at, mut hash) = (region.as_bytes(), 0, 0x6c62_272e_07bb_0142_u64);
    while at < text.len() {
        hash = fnv1a_step(hash, text[at]);
        at += 1;
    }
    NodeKey(fnv1a_step(hash, b'/'))
}

/// Of which region `speaker` speaks to a node of `region`.
fn told_of(speaker: &NodeInfo, region: &str, is_regional: bool) -> Option<NodeKey> {
    match (speaker.region == region, is_regional) {
        _ if speaker.role != Role::Regional => None,
        (true, false) => Some(BEYOND),
        (false, true) => Some(region_key(&speaker.region)),
        (true, true) | (false, false) => None,
    }
}

/// What a regional node is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Asked {
    /// What its region wants, by one who speaks for another.
    Union,
    /// What is wanted beyond, by another of its region.
    Beyond,
}

#[derive(Debug)]
pub(crate) struct Regions {
    region: String,
    regional: bool,
    serves: bool,
    incarnation: Incarnation,
    /// What this region wants, for others. Made when one of them first asks.
    union: Option<Summary<Cover>>,
    /// What others want, for this region. Made when there is another.
    beyond: Option<Summary<Beyond>>,
    /// Nodes that asked for one of the two before it was whole, and how far they were.
    asked: BTreeMap<NodeKey, (Asked, Option<RouteHead>)>,
    /// What regional nodes said.
    replicas: Replicas,
    /// Of which region each of them speaks.
    speakers: BTreeMap<NodeKey, NodeKey>,
    /// Regions that were ever heard of: their logs are not those of nodes.
    known: BTreeSet<NodeKey>,
    ways: Ways,
    /// Links or speakers are not as they were.
    touched: bool,
    /// Whether no unit holds the routes of its region.
    is_for_servers: bool,
}

impl Regions {
    pub(crate) fn new<'a>(own: &NodeInfo, members: impl Iterator<Item = &'a NodeInfo>) -> Self {
        let known = members.map(|info| region_key(&info.region)).chain([BEYOND]);
        Self {
            region: own.region.clone(),
            regional: own.role == Role::Regional,
            serves: own.serves_clients(),
            incarnation: own.incarnation,
            union: None,
            beyond: None,
            asked: BTreeMap::new(),
            replicas: Replicas::new(Speaks::Region),
            speakers: BTreeMap::new(),
            known: known.collect(),
            ways: Ways::of(own.key()),
            touched: false,
            is_for_servers: false,
        }
    }

    /// Takes in what regional nodes had said; gives back what is no region's.
    pub(crate) fn restore<'a>(
        &mut self,
        members: impl Iterator<Item = &'a NodeInfo>,
        routes: Vec<RestoredRoutes>,
        fx: &mut Effects,
    ) -> Vec<RestoredRoutes> {
        let speakers: BTreeMap<NodeKey, &NodeInfo> =
            members.map(|info| (Speaks::Region.stored_as(info.key()), info)).collect();
        let mut others = Vec::new();
        for known in routes {
            let Some(info) = speakers.get(&known.origin) else {
                others.push(known);
                continue;
            };
            if let Some(region) = self.told_of_by(info) {
                self.speakers.insert(info.key(), region);
                self.replicas.restore(info.key(), known.head, known.routes, fx);
                // One after the other: what two say is told for the first.
                self.hear(fx);
            }
        }
        others
    }

    /// Whether a key stands for a region.
    pub(crate) fn is_region(&self, key: NodeKey) -> bool {
        self.known.contains(&key)
    }

    /// Whether a node has told all that it has to tell of regions. `None` if it has not begun.
    pub(crate) fn has_heard(&self, info: &NodeInfo) -> Option<bool> {
        if self.told_of_by(info).is_none() {
            return Some(true);
        }
        self.replicas.head(info.key()).map(|_| self.replicas.is_whole(info.key()))
    }

    /// What regional nodes have said.
    pub(crate) fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    /// Whether `speaker` tells `node` the same as it tells this one.
    pub(crate) fn tells_alike(&self, speaker: &NodeInfo, node: &NodeInfo) -> bool {
        let told = self.told_of_by(speaker);
        told.is_some() && told == told_of(speaker, &node.region, node.role == Role::Regional)
    }

    /// Takes a part of what an absent regional node has told a peer.
    ///
    /// # Errors
    /// The part does not follow the one before.
    pub(crate) fn take_absent(
        &mut self,
        speaker: &NodeInfo,
        chunk: RouteChunk,
        fx: &mut Effects,
    ) -> Result<(), String> {
        let Some(region) = self.told_of_by(speaker) else { return Ok(()) };
        self.known.insert(region);
        self.speakers.insert(speaker.key(), region);
        self.touched = true;
        let taken = self.replicas.handle_chunk(speaker.key(), chunk, fx);
        // One after the other: what two say is told for the first.
        self.hear(fx);
        taken
    }

    /// By whom a region is reached.
    pub(crate) fn ways(&self) -> &Ways {
        &self.ways
    }

    /// Ends what was to last until now.
    pub(crate) fn handle_timeout(&mut self, now: Millis, fx: &Effects) {
        self.touched |= self.ways.handle_timeout(now, fx);
        self.union.iter_mut().for_each(Summary::go_on);
        self.beyond.iter_mut().for_each(Summary::go_on);
    }

    /// At once while a summary is being made.
    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        let is_whole = self.union.as_ref().is_none_or(Summary::is_whole)
            && self.beyond.as_ref().is_none_or(Summary::is_whole);
        if is_whole { self.ways.poll_timeout() } else { Some(Millis(0)) }
    }

    /// A fast link to a node is up.
    pub(crate) fn peer_up(&mut self, info: &NodeInfo, fx: &mut Effects) {
        let (peer, told) = (info.key(), self.told_of_by(info));
        self.known.insert(region_key(&info.region));
        if self.speakers.get(&peer).copied() != told {
            // It has moved.
            self.forget(peer, fx);
        }
        let Some(region) = told else { return };
        self.touched = true;
        self.speakers.insert(peer, region);
        self.replicas.peer_up(peer);
        let head = self.replicas.head(peer);
        let ask = Frame::Region(Box::new(Frame::RouteResync(RouteResync { head })));
        fx.send(peer, Lane::Control, &ask);
    }

    pub(crate) fn peer_down(&mut self, peer: NodeKey, now: Millis) {
        self.touched = true;
        self.ways.peer_down(peer, now);
        self.asked.remove(&peer);
        if let Some(union) = &mut self.union {
            union.routes.peer_down(peer);
        }
        if let Some(beyond) = &mut self.beyond {
            beyond.routes.peer_down(peer);
        }
    }

    /// The node will not come back.
    pub(crate) fn forget(&mut self, peer: NodeKey, fx: &mut Effects) {
        self.replicas.forget(peer, fx);
        // Before it is forgotten of which region it spoke.
        self.hear(fx);
        self.speakers.remove(&peer);
        self.logs().for_each(|routes| routes.forget(peer));
        self.touched = true;
    }

    /// Of what this region wants, how much is told by wider filters, and how much not at all.
    pub(crate) fn overflown(&self) -> (usize, usize) {
        self.union.as_ref().map_or((0, 0), |union| union.routes.overflown())
    }

    /// See [`OwnRoutes::set_for_servers`].
    pub(crate) fn set_for_servers(&mut self, is_for_servers: bool) {
        self.is_for_servers = is_for_servers;
        self.union.iter_mut().for_each(|union| union.routes.set_for_servers(is_for_servers));
    }

    /// What this node tells others of regions.
    pub(crate) fn logs(&mut self) -> impl Iterator<Item = &mut OwnRoutes> {
        let union = self.union.iter_mut().map(|union| &mut union.routes);
        union.chain(self.beyond.iter_mut().map(|beyond| &mut beyond.routes))
    }

    /// A frame of routes that speaks of a region. `routes` are those of this region now, for a
    /// union that is made.
    ///
    /// # Errors
    /// The peer broke the protocol.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no others are taken for such a frame")]
    pub(crate) fn handle_frame(
        &mut self,
        peer: &NodeInfo,
        frame: Frame,
        routes: impl FnOnce() -> Vec<Arc<str>>,
        fx: &mut Effects,
    ) -> Result<(), String> {
        let key = peer.key();
        if !matches!(frame, Frame::RouteOps(_) | Frame::RouteChunk(_)) {
            let Some(asked) = self.asked_by(peer) else { return Ok(()) };
            if let Frame::RouteResync(resync) = frame {
                if asked == Asked::Union && self.union.is_none() {
                    fx.keep_routes();
                    self.union = Some(Summary::new(self.incarnation, routes()));
                    self.set_for_servers(self.is_for_servers);
                }
                self.asked.insert(key, (asked, resync.head));
                return Ok(());
            }
            let Some(told) = self.whole(asked) else { return Ok(()) };
            match frame {
                Frame::RouteAck(ack) => told.handle_ack(key, ack.head),
                Frame::RouteChunkAck(ack) => told.handle_chunk_ack(key, ack.head, ack.index),
                _ => return Err("it sent an invalid frame for a region".into()),
            }
            return Ok(());
        }
        // It may have had another role, or been of another region.
        if !self.speakers.contains_key(&key) {
            return Ok(());
        }
        self.touched = true;
        match frame {
            Frame::RouteOps(ops) => self.replicas.handle_ops(key, ops, fx),
            Frame::RouteChunk(chunk) => self.replicas.handle_chunk(key, chunk, fx),
            _ => Ok(()),
        }
    }

    /// A route of this node came or went.
    pub(crate) fn own_route(&mut self, filter: &str, wanted: bool) {
        if let Some(union) = &mut self.union {
            match wanted {
                true => union.change(&[filter.into()], &[]),
                false => union.change(&[], &[filter.into()]),
            }
        }
    }

    /// Takes what became known of routes, and tells who is to know.
    pub(crate) fn push(&mut self, fx: &mut Effects) {
        self.hear(fx);
        self.choose_carriers(fx);
        self.answer();
        if let Some(union) = &mut self.union {
            union.routes.push(fx);
        }
        if let Some(beyond) = &mut self.beyond {
            beyond.routes.push(fx);
        }
    }

    /// What is known to be wanted, by region and filter; once for each who said so.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = (NodeKey, Arc<str>)> {
        let region = |(peer, filter)| Some((*self.speakers.get(&peer)?, filter));
        self.replicas.iter().filter_map(region)
    }

    /// Whether this node tells another, which serves clients, what regions want.
    pub(crate) fn tells(&self, peer: &NodeInfo) -> bool {
        let (near, speaks) = (peer.region == self.region, peer.role == Role::Regional);
        self.regional && if near { !speaks && !self.speakers.is_empty() } else { speaks }
    }

    /// What it is told then, once somebody has asked for that and it is whole.
    pub(crate) fn told(&self, peer: &NodeInfo) -> Option<&OwnRoutes> {
        match peer.region == self.region {
            true => {
                self.beyond.as_ref().filter(|beyond| beyond.is_whole()).map(|beyond| &beyond.routes)
            }
            false => {
                self.union.as_ref().filter(|union| union.is_whole()).map(|union| &union.routes)
            }
        }
    }

    fn hear(&mut self, fx: &mut Effects) {
        for RoutesChanged { speaks, origin, added, removed } in fx.take_routes() {
            match speaks {
                Speaks::Node => {
                    if let Some(union) = &mut self.union {
                        union.change(&added, &removed);
                    }
                }
                Speaks::Region => self.heard(origin, added, removed, fx),
            }
        }
    }

    /// What one regional node says counts if no other of its region said, or says, the same.
    fn heard(
        &mut self,
        speaker: NodeKey,
        added: Vec<Arc<str>>,
        removed: Vec<Arc<str>>,
        fx: &mut Effects,
    ) {
        let Some(region) = self.speakers.get(&speaker).copied() else { return };
        let others = self.speakers.iter();
        let others = others.filter(|(other, of)| **of == region && **other != speaker);
        let others: Vec<NodeKey> = others.map(|(other, _)| *other).collect();
        let alone =
            |filter: &Arc<str>| !others.iter().any(|other| self.replicas.wants(*other, filter));
        let added: Vec<Arc<str>> = added.into_iter().filter(alone).collect();
        let removed: Vec<Arc<str>> = removed.into_iter().filter(alone).collect();
        if added.is_empty() && removed.is_empty() {
            return;
        }
        if let Some(beyond) = &mut self.beyond {
            beyond.change(&added, &removed);
        }
        fx.push(Output::RegionRoutes { region, added, removed });
    }

    /// Looks at who speaks for each region, if links or speakers are not as they were.
    fn choose_carriers(&mut self, fx: &mut Effects) {
        if std::mem::take(&mut self.touched) {
            let Self { ways, replicas, speakers, .. } = self;
            let speaking = speakers.iter().filter(|(node, _)| replicas.head(**node).is_some());
            ways.choose(speaking.map(|(node, region)| (*region, *node)), fx);
        }
    }

    /// Of which region a node speaks to this one.
    fn told_of_by(&self, info: &NodeInfo) -> Option<NodeKey> {
        told_of(info, &self.region, self.regional).filter(|_| self.serves)
    }

    /// What a node may ask this one for.
    fn asked_by(&self, peer: &NodeInfo) -> Option<Asked> {
        if !self.regional || !peer.serves_clients() {
            return None;
        }
        match (peer.region == self.region, peer.role == Role::Regional) {
            (true, false) => Some(Asked::Beyond),
            (false, true) => Some(Asked::Union),
            (true, true) | (false, false) => None,
        }
    }

    /// What is told for it, if that is whole.
    fn whole(&mut self, asked: Asked) -> Option<&mut OwnRoutes> {
        match asked {
            Asked::Union => {
                self.union.as_mut().filter(|union| union.is_whole()).map(|union| &mut union.routes)
            }
            Asked::Beyond => self
                .beyond
                .as_mut()
                .filter(|beyond| beyond.is_whole())
                .map(|beyond| &mut beyond.routes),
        }
    }

    /// Begins to tell those who asked. Nothing is beyond while there is no other region.
    fn answer(&mut self) {
        let is_needed = || self.asked.values().any(|(asked, _)| *asked == Asked::Beyond);
        if self.beyond.is_none() && !self.speakers.is_empty() && is_needed() {
            self.beyond = Some(Summary::new(self.incarnation, self.wanted_once()));
        }
        if self.union.is_none() && self.beyond.is_none() {
            return;
        }
        for (peer, (asked, head)) in std::mem::take(&mut self.asked) {
            let is_known = asked == Asked::Union || !self.speakers.is_empty();
            match self.whole(asked).filter(|_| is_known) {
                Some(told) => told.peer_up(peer, head),
                None => _ = self.asked.insert(peer, (asked, head)),
            }
        }
    }

    /// What other regions want, once for each region that does.
    fn wanted_once(&self) -> Vec<Arc<str>> {
        let mut all: Vec<(NodeKey, Arc<str>)> = self.wanted().collect();
        // A stable sort merges what is in order already, as each speaker's filters are.
        all.sort();
        all.dedup();
        all.into_iter().map(|(_, filter)| filter).collect()
    }
}
