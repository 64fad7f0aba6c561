//! What regions want of each other.
//!
//! Within a region every node knows every route. Between regions only `regional` nodes exchange, and
//! what they exchange is the union of what their region wants ([`cover`]). To the others of its own
//! region a regional node tells, in at most [`BEYOND_FILTERS_MAX`](crate::BEYOND_FILTERS_MAX)
//! filters, what is wanted beyond the region ([`beyond`]): so what a roadside unit keeps is bounded
//! by its region and not by the world.
//!
//! ```text
//!         region A                                    region B
//!  rsu ◀──beyond── regional ◀──────union of B────── regional ◀──routes── rsu
//!   │                │  ▲                              ▲
//!   └──message───────┘  └── to one of B's regional nodes, and on to B's nodes that want it
//! ```
//!
//! A region is written as a [`NodeKey`] that no node has ([`region_key`]), and all that is beyond
//! one's own as [`BEYOND`]: for routes and for the logs of what a region is owed, it is as a node.
//! Which node carries a log on is chosen when it is sent ([`ways`], [`forward::Carries`](crate::forward)).
//!
//! Who wants to know asks for it, with how far it is: a node of an earlier version neither asks nor
//! answers. Operations, snapshots and acknowledgements are those of [`crdt::routes`](crate::crdt).

mod beyond;
mod cover;
mod ways;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verge_model::{Incarnation, Millis, NodeKey, Role};

use self::beyond::Beyond;
use self::cover::{Cover, Told};
pub(crate) use self::ways::Ways;
use crate::config::NodeInfo;
use crate::crdt::routes::{OwnRoutes, Replicas, Speaks};
use crate::effects::{Effects, RoutesChanged};
use crate::output::{Lane, Output};
use crate::persist::RestoredRoutes;
use crate::wire::{Frame, RouteHead, RouteResync};

/// All regions but one's own, where a node stands.
pub const BEYOND: NodeKey = region_key("/beyond");

/// What a region is called where a node stands. No name of a node holds a `/`.
#[must_use]
pub const fn region_key(region: &str) -> NodeKey {
    let (text, mut at, mut hash) = (region.as_bytes(), 0, 0x6c62_272e_07bb_0142_u64);
    while at < text.len() {
        hash = (hash ^ text[at] as u64).wrapping_mul(0x0000_0100_0000_01b3);
        at += 1;
    }
    NodeKey((hash ^ b'/' as u64).wrapping_mul(0x0000_0100_0000_01b3))
}

/// Filters of which fewer are told. What changes of those is said.
trait Filters {
    /// Adds a filter once.
    fn add(&mut self, filter: &str, told: &mut Vec<Told>);
    /// Takes a filter back once.
    fn remove(&mut self, filter: &str, told: &mut Vec<Told>);
}

/// What a regional node tells others: filters, and how far each has them.
#[derive(Debug)]
struct Summary<F> {
    filters: F,
    routes: OwnRoutes,
}

impl<F: Filters + Default> Summary<F> {
    fn new<'a>(incarnation: Incarnation, filters: impl Iterator<Item = &'a str>) -> Self {
        let routes = OwnRoutes::new(incarnation, Speaks::Region);
        let mut this = Self { filters: F::default(), routes };
        filters.for_each(|filter| this.change([filter], []));
        this
    }

    /// Filters that come are told before others go.
    fn change<'a>(
        &mut self,
        added: impl IntoIterator<Item = &'a str>,
        removed: impl IntoIterator<Item = &'a str>,
    ) {
        let mut told = Vec::new();
        let goes_on = |filter: &&str| !stays_within(filter);
        for filter in added.into_iter().filter(goes_on) {
            self.filters.add(filter, &mut told);
        }
        for filter in removed.into_iter().filter(goes_on) {
            self.filters.remove(filter, &mut told);
        }
        for told in told {
            match told {
                // Nothing is made up for across a border, so nobody asks since when.
                Told::Add(filter) => self.routes.add(filter, Millis(0)),
                Told::Remove(filter) => self.routes.remove(&filter),
            };
        }
    }
}

/// Whether a filter is for what is published in one's own region.
fn stays_within(filter: &str) -> bool {
    const REGION: &str = "$region/";
    let group = filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
    filter.starts_with(REGION) || group.is_some_and(|(_, filter)| filter.starts_with(REGION))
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
    /// Nodes of this region that asked before there was, and how far they were.
    asked: BTreeMap<NodeKey, Option<RouteHead>>,
    /// What regional nodes said.
    replicas: Replicas,
    /// Of which region each of them speaks.
    speakers: BTreeMap<NodeKey, NodeKey>,
    /// Regions that were ever heard of: their logs are not those of nodes.
    known: BTreeSet<NodeKey>,
    ways: Ways,
    /// Links or speakers are not as they were.
    touched: bool,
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

    /// By whom a region is reached.
    pub(crate) fn ways(&self) -> &Ways {
        &self.ways
    }

    /// Ends what was to last until now.
    pub(crate) fn handle_timeout(&mut self, now: Millis, fx: &Effects) {
        self.touched |= self.ways.handle_timeout(now, fx);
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
        routes: impl FnOnce() -> Vec<String>,
        fx: &mut Effects,
    ) -> Result<(), String> {
        let key = peer.key();
        if let Frame::RouteResync(resync) = &frame
            && self.regional
            && peer.region == self.region
            && self.speakers.is_empty()
        {
            self.asked.insert(key, resync.head);
            return Ok(());
        }
        if !matches!(frame, Frame::RouteOps(_) | Frame::RouteChunk(_)) {
            let Some(told) = self.told_to(peer, routes, fx) else { return Ok(()) };
            match frame {
                Frame::RouteResync(resync) => told.peer_up(key, resync.head),
                Frame::RouteAck(ack) => told.handle_ack(key, ack.head),
                Frame::RouteChunkAck(ack) => told.handle_chunk_ack(key, ack.head, ack.index),
                _ => return Err("it says of a region what nobody says of one".into()),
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
                true => union.change([filter], []),
                false => union.change([], [filter]),
            }
        }
    }

    /// Takes what became known of routes, and tells who is to know.
    pub(crate) fn push(&mut self, fx: &mut Effects) {
        self.hear(fx);
        self.choose_carriers(fx);
        if !self.speakers.is_empty() && self.regional {
            for (peer, head) in std::mem::take(&mut self.asked) {
                self.told_beyond().peer_up(peer, head);
            }
        }
        if let Some(union) = &mut self.union {
            union.routes.push(fx);
        }
        if let Some(beyond) = &mut self.beyond {
            beyond.routes.push(fx);
        }
    }

    /// What is known to be wanted, by region and filter; once for each who said so.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = (NodeKey, &str)> {
        let region = |(peer, filter)| Some((*self.speakers.get(&peer)?, filter));
        self.replicas.iter().filter_map(region)
    }

    /// Whether this node tells another, which serves clients, what regions want.
    pub(crate) fn tells(&self, peer: &NodeInfo) -> bool {
        let (near, speaks) = (peer.region == self.region, peer.role == Role::Regional);
        self.regional && if near { !speaks && !self.speakers.is_empty() } else { speaks }
    }

    /// What it is told then, once somebody has asked for that.
    pub(crate) fn told(&self, peer: &NodeInfo) -> Option<&OwnRoutes> {
        match peer.region == self.region {
            true => self.beyond.as_ref().map(|beyond| &beyond.routes),
            false => self.union.as_ref().map(|union| &union.routes),
        }
    }

    fn hear(&mut self, fx: &mut Effects) {
        for RoutesChanged { speaks, origin, added, removed } in fx.take_routes() {
            match speaks {
                Speaks::Node => {
                    if let Some(union) = &mut self.union {
                        union.change(texts(&added), texts(&removed));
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
            beyond.change(texts(&added), texts(&removed));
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
        if !self.serves || info.role != Role::Regional {
            return None;
        }
        match (info.region == self.region, self.regional) {
            (true, false) => Some(BEYOND),
            (false, true) => Some(region_key(&info.region)),
            (true, true) | (false, false) => None,
        }
    }

    /// What a node is told by this one: the union of this region if it speaks for another, and to
    /// others of this region what is beyond.
    fn told_to(
        &mut self,
        peer: &NodeInfo,
        routes: impl FnOnce() -> Vec<String>,
        fx: &mut Effects,
    ) -> Option<&mut OwnRoutes> {
        let speaks = peer.role == Role::Regional;
        if !self.regional || !peer.serves_clients() {
            return None;
        }
        match (peer.region == self.region, speaks) {
            (true, false) => Some(self.told_beyond()),
            (false, true) => {
                fx.keep_routes();
                let make = || Summary::new(self.incarnation, texts(&routes()));
                Some(&mut self.union.get_or_insert_with(make).routes)
            }
            (true, true) | (false, false) => None,
        }
    }

    /// What others of this region are told.
    fn told_beyond(&mut self) -> &mut OwnRoutes {
        let beyond = self.beyond.take().unwrap_or_else(|| {
            let all: BTreeSet<(NodeKey, &str)> = self.wanted().collect();
            Summary::new(self.incarnation, all.into_iter().map(|(_, filter)| filter))
        });
        &mut self.beyond.insert(beyond).routes
    }
}

fn texts(filters: &[impl AsRef<str>]) -> impl Iterator<Item = &str> {
    filters.iter().map(AsRef::as_ref)
}
