//! Keeps track of how [leaves](crate::leaves) and their servers reach each other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use verge_model::{Class, Incarnation, Millis, NodeKey, Now, Role};

use super::MeshCore;
use super::change::Change;
use super::neighbours::{NeighbourAsk, Pairs};
use super::overtaking::Overtaking;
use super::topology::Topology;
use super::transients::Transients;
use crate::config::NodeInfo;
use crate::leaves::{ContactEvent, Contacts, Fences, Hop, LeafRoutes, Report, Watches};
use crate::limits::ROSTER_LISTINGS_MAX;
use crate::output::{Lane, LinkKind, Output};
use crate::regions::region_key;
use crate::wire::{Frame, Listing, Reach};

/// What a node keeps in a mesh with leaves.
#[derive(Debug)]
pub(super) struct Leaves {
    pub(super) topology: Topology,
    pub(super) change: Change,
    pub(super) overtaking: Overtaking,
    pub(super) transients: Transients,
    pub(super) contacts: Contacts,
    pub(super) watches: Watches,
    pub(super) routes: LeafRoutes,
    /// The state of this node's own fast link to each node that has had one.
    links: BTreeMap<NodeKey, Report>,
    /// At a server, how each node is reached, as its watchers were told.
    reaches: BTreeMap<NodeKey, Report>,
    pub(super) fences: Fences,
    pub(super) pairs: Pairs,
    pub(super) neighbours_max: u8,
    pub(super) idle_probe_period: Option<Duration>,
    /// The last question of a neighbour, for the hub.
    pub(super) asked: Option<NeighbourAsk>,
    /// By class, whether this leaf gives its servers no messages for now.
    pub(super) held: [bool; Class::LOGS.len()],
    /// The last frame for the hub, and its sender.
    pub(super) received: Option<(NodeKey, Bytes)>,
    started: Millis,
    /// The time of the latest input that had one.
    pub(super) now: Now,
}

impl Leaves {
    pub(super) fn new(topology: Topology, incarnation: Incarnation, now: Now) -> Self {
        Self {
            topology,
            change: Change::default(),
            overtaking: Overtaking::default(),
            transients: Transients::default(),
            contacts: Contacts::default(),
            watches: Watches::default(),
            routes: LeafRoutes::new(incarnation),
            links: BTreeMap::new(),
            reaches: BTreeMap::new(),
            fences: Fences::default(),
            pairs: Pairs::default(),
            neighbours_max: 0,
            idle_probe_period: None,
            asked: None,
            held: <_>::default(),
            received: None,
            started: now.mono,
            now,
        }
    }

    pub(super) fn link(&self, node: NodeKey) -> Report {
        self.links.get(&node).copied().unwrap_or(Report::new(Reach::Unlinked, 0, self.started))
    }

    /// The leaves that are told how a node is reached.
    fn watchers(&self, node: NodeKey) -> BTreeSet<NodeKey> {
        self.watches.watchers(node).into_iter().chain(self.pairs.of(node).iter().copied()).collect()
    }

    /// The server through which a node is reached best, unless that is this node's own link.
    pub(super) fn best_way(&self, node: NodeKey) -> (Option<NodeKey>, Report) {
        let own = self.link(node);
        let Some((server, report)) = self.contacts.best(node) else { return (None, own) };
        let through = worse(self.link(server), report);
        match own.reach == Reach::Unlinked || through.reach > own.reach {
            true => (Some(server), through),
            false => (None, own),
        }
    }
}

/// The state of a way of two parts.
fn worse(one: Report, other: Report) -> Report {
    std::cmp::min_by_key(one, other, |report| (report.reach, report.since))
}

impl MeshCore {
    pub(super) fn note_time(&mut self, now: Now) {
        self.fx.packing.now = now.mono;
        if let Some(leaves) = &mut self.leaves {
            leaves.now = now;
        }
    }

    pub(super) fn is_own_leaf(&self) -> bool {
        self.membership.is_leaf(self.own.key())
    }

    pub(super) fn serves_leaves(&self) -> bool {
        self.leaves.is_some() && self.own.role == Role::Regional
    }

    /// A fast link is established: the peer gets its roster.
    pub(super) fn leaf_link_up(&mut self, peer: NodeKey) {
        let is_leaf = self.membership.is_leaf(peer);
        let Some(leaves) = &mut self.leaves else { return };
        if is_leaf {
            leaves.watches.link_up(peer);
            self.fx.routing.leaves.insert(peer);
        }
        if self.membership.is_neighbour(peer) {
            self.fx.routing.neighbours.insert(peer);
        }
        if self.serves_leaves() {
            self.list(peer, self.listed_to(peer));
        } else if self.mode().invites() {
            // It may have joined here, and SWIM does not tell it of the servers.
            let servers = self.membership.infos().filter(|info| info.role == Role::Regional);
            self.list(peer, servers.map(NodeInfo::key).filter(|it| *it != peer).collect());
        }
        if self.is_own_leaf() && self.is_own_server(peer) && self.take_first_server() {
            let neighbours = Vec::from_iter(self.linked_neighbours());
            neighbours.into_iter().for_each(|to| self.list(to, vec![peer]));
        }
        self.note_link_state(peer, Reach::Linked);
        self.neighbours_link_up(peer);
    }

    pub(super) fn leaf_link_down(&mut self, peer: NodeKey) {
        let Some(leaves) = &mut self.leaves else { return };
        leaves.watches.link_down(peer);
        leaves.routes.link_down(peer);
        self.fx.routing.leaves.remove(&peer);
        self.fx.routing.neighbours.remove(&peer);
        // A leaf makes no reports, and thousands of them may go at once.
        let is_leaf = self.membership.is_leaf(peer);
        let reported = if is_leaf { Vec::new() } else { leaves.contacts.withdraw_reports(peer) };
        self.note_link_state(peer, Reach::Unlinked);
        reported.into_iter().for_each(|node| self.review_reach(node));
    }

    /// This node's own fast link to a peer has changed.
    pub(super) fn note_link_state(&mut self, peer: NodeKey, reach: Reach) {
        let Some(leaves) = &mut self.leaves else { return };
        let before = leaves.link(peer);
        if before.reach == reach {
            return;
        }
        leaves.links.insert(peer, before.then(Report::new(reach, 0, leaves.now.mono)));
        let is_server = !self.membership.is_leaf(peer);
        // That a server is silent for a moment is news only to the leaves that watch it.
        if self.serves_leaves() && (!is_server || before.reach.min(reach) == Reach::Unlinked) {
            self.list_to_all(peer);
        }
        self.choose_uplink();
        self.review_reach(peer);
        let is_regional = self.membership.info(peer).is_some_and(|it| it.role == Role::Regional);
        let behind = self.leaves.iter().filter(|_| is_regional).flat_map(|it| it.contacts.nodes());
        Vec::from_iter(behind).into_iter().for_each(|node| self.review_reach(node));
    }

    /// Reports this node's links to these nodes.
    pub(super) fn list(&mut self, to: NodeKey, nodes: Vec<NodeKey>) {
        nodes.iter().for_each(|node| self.share_grant(to, *node));
        for part in nodes.chunks(ROSTER_LISTINGS_MAX) {
            self.send_roster(to, part.iter().map(|node| self.own_listing(*node)).collect());
        }
    }

    /// Reports this server's link to a node to all peers that it concerns.
    pub(super) fn list_to_all(&mut self, node: NodeKey) {
        let (listing, linked) = (self.own_listing(node), self.fx.peers(LinkKind::Fast));
        let is_hidden = |to: &NodeKey| listing.is_leaf && self.fx.routing.leaves.contains(to);
        let told = linked.filter(|to| !is_hidden(to) && self.is_listed_to(node, *to));
        for to in Vec::from_iter(told) {
            self.share_grant(to, node);
            self.send_roster(to, vec![listing.clone()]);
        }
    }

    /// Takes what a server says of other nodes.
    pub(super) fn take_roster(&mut self, server: NodeKey, listings: Vec<Listing>, now: Now) {
        let is_server = self.greeted.get(&server).is_some_and(|info| info.role == Role::Regional);
        if self.leaves.is_none() {
            return;
        }
        if !is_server || !self.accepts_relay(server) {
            return self.take_first_servers(listings, now.mono);
        }
        let nodes = Vec::from_iter(listings.iter().map(|listing| listing.node));
        for listing in listings.into_iter().take(ROSTER_LISTINGS_MAX) {
            let Listing { node, reach, silent_ms, .. } = listing;
            if node == self.own.key()
                || listing.info.as_ref().is_some_and(|info| info.key() != node)
            {
                continue;
            }
            self.note_listed_shape(&listing);
            if let Some(leaves) = self.leaves.as_mut().filter(|_| listing.is_changing) {
                leaves.change.note_announced(node, now.mono);
            }
            if listing.has_departed && self.is_own_leaf() {
                self.membership.set_neighbour(node, false, now.mono, &mut self.fx);
                self.drop_strangers(now.mono);
            }
            let neighbours_max = listing.neighbours_max.filter(|_| self.serves_leaves());
            let is_member = |info: &NodeInfo| {
                info.role != Role::Rsu || !listing.is_leaf && info.region == self.own.region
            };
            let is_guest = self.is_own_leaf()
                && !listing.info.as_ref().is_some_and(is_member)
                && !self.membership.is_listed(node);
            if is_guest {
                self.take_guest(listing, now.mono);
            } else {
                self.leaves.iter_mut().for_each(|leaves| leaves.contacts.adopt(node));
                self.membership.take_listed(&listing, now.mono, &mut self.fx);
                self.follow_changed_members(now.mono);
            }
            if let Some(count) = neighbours_max {
                // Its own word on a link is the later one.
                if reach != Reach::Unlinked || self.membership.neighbours_max(node).is_none() {
                    self.membership.note_neighbours_max(node, count, &mut self.fx);
                    self.review_pairs();
                }
            }
            let is_known = is_guest || self.membership.is_listed(node);
            if let Some(leaves) = self.leaves.as_mut().filter(|_| is_known) {
                leaves.contacts.note_report(node, server, Report::new(reach, silent_ms, now.mono));
                self.place_contact(node);
                self.review_reach(node);
            }
        }
        if nodes.into_iter().any(|node| self.may_reshape(node)) {
            self.refresh_homes();
            self.review_topology();
        }
    }

    /// Whether this leaf has been without any server until now. Its neighbours may know none either.
    fn take_first_server(&mut self) -> bool {
        self.leaves.as_mut().is_some_and(|leaves| std::mem::take(&mut leaves.topology.is_orphan))
    }

    /// Takes any peer's word on the regional nodes, as long as this node knows none of its region.
    fn take_first_servers(&mut self, listings: Vec<Listing>, now: Millis) {
        let is_regional = |info: &NodeInfo| info.role == Role::Regional;
        if self.servers().next().is_some() {
            return;
        }
        for listing in listings.into_iter().take(ROSTER_LISTINGS_MAX) {
            let is_new = |info: &NodeInfo| {
                info.key() == listing.node && self.membership.check_name(&info.node_id).is_ok()
            };
            if listing.info.as_ref().is_some_and(|info| is_regional(info) && is_new(info)) {
                let listing =
                    Listing { is_leaf: false, version: 0, reach: Reach::Unlinked, ..listing };
                self.membership.take_listed(&listing, now, &mut self.fx);
                self.place_contact(listing.node);
            }
        }
        self.refresh_homes();
    }

    pub(super) fn take_leaf_frame(&mut self, peer: NodeKey, body: Bytes) {
        let is_near = self.greeted.get(&peer).is_some_and(|info| self.shares_sessions_with(info));
        let is_pair = self.is_own_leaf() && self.is_own_server(peer)
            || self.serves_leaves() && self.is_leaf(peer) && is_near;
        match self.leaves.as_mut().filter(|_| is_pair) {
            Some(leaves) => leaves.received = Some((peer, body)),
            None => self.counters.frames_stray += 1,
        }
    }

    /// Tells the leaves that deal with a node that it was decommissioned.
    pub(super) fn tell_watchers_of_departure(&mut self, node: NodeKey) {
        let watchers = self.leaves.as_ref().map(|leaves| leaves.watchers(node));
        self.review_pairs();
        for leaf in watchers.into_iter().flatten() {
            self.send_roster(leaf, vec![self.own_listing(node)]);
        }
    }

    /// Forgets the guests and watches that are outdated.
    pub(super) fn expire_contacts(&mut self, now: Millis) {
        let Some(leaves) = &mut self.leaves else { return };
        leaves.watches.expire(now);
        leaves.routes.truncate();
        leaves.contacts.outdated_guests(now).into_iter().for_each(|node| self.drop_contact(node));
    }

    pub(super) fn drop_contact(&mut self, node: NodeKey) {
        let Some(leaves) = &mut self.leaves else { return };
        leaves.contacts.forget(node);
        leaves.routes.forget(node);
        leaves.links.remove(&node);
        leaves.reaches.remove(&node);
        self.fx.routing.forget(node);
        self.registry.peer_down(node, &mut self.fx);
        self.registry.forget_abroad(node);
        self.wall_clocks.forget(node);
    }

    /// Tells a leaf of a node, unless it was told lately.
    pub(super) fn introduce(&mut self, leaf: NodeKey, node: NodeKey) {
        let is_due = node != leaf && node != self.own.key() && self.serves_leaves();
        let Some(leaves) = self.leaves.as_mut().filter(|_| is_due) else { return };
        if leaves.watches.renew(leaf, node, leaves.now.mono) {
            self.send_roster(leaf, vec![self.reach_listing(node)]);
        }
    }

    /// How a node is reached through this server, on any way.
    pub(super) fn reach_listing(&self, node: NodeKey) -> Listing {
        let known = self.leaves.as_ref().and_then(|leaves| leaves.reaches.get(&node));
        known.map_or_else(|| self.own_listing(node), |report| self.listing(node, *report))
    }

    /// What this node knows of a member or guest.
    pub(super) fn contact_info(&self, node: NodeKey) -> Option<&NodeInfo> {
        self.membership.info(node).or_else(|| self.leaves.as_ref()?.contacts.guest(node))
    }

    pub(super) fn take_guest(&mut self, listing: Listing, now: Millis) {
        if listing.has_departed {
            self.flushes.forget(listing.node);
            self.fx.push(Output::Forgotten { node: listing.node, messages: 0 });
        }
        let contacts = self.leaves.as_mut().map(|leaves| &mut leaves.contacts);
        if let Some(oldest) = contacts.and_then(|all| all.note_guest(listing, now)) {
            self.drop_contact(oldest);
        }
    }

    pub(super) fn place_contact(&mut self, node: NodeKey) {
        let Some(info) = self.contact_info(node) else { return };
        let (region, is_home) = (region_key(&info.region), info.role == Role::Regional);
        match info.region == self.own.region {
            true => self.registry.place_near(node),
            false => self.registry.place_abroad(node, region, is_home && self.own.serves_clients()),
        }
    }

    /// The nodes on which a server reports to `peer`.
    pub(super) fn listed_to(&self, peer: NodeKey) -> Vec<NodeKey> {
        let is_leaf = self.membership.is_leaf(peer);
        let others = self.membership.voters().filter(|member| member.is_leaf != is_leaf);
        others.map(|member| member.node).filter(|node| self.is_listed_to(*node, peer)).collect()
    }

    /// Whether a server reports its link to `node` to `peer`: to its leaves the nodes that they link to, and
    /// its leaves to all other nodes.
    fn is_listed_to(&self, node: NodeKey, peer: NodeKey) -> bool {
        let (Some(of), Some(to)) = (self.membership.info(node), self.membership.info(peer)) else {
            return false;
        };
        match self.membership.is_leaf(peer) {
            true => {
                of.role != Role::Rsu || !self.membership.is_leaf(node) && of.region == to.region
            }
            false => {
                // A cloud tier that takes no calls must dial the leaves.
                (to.serves_clients() || to.dials_only)
                    && self.membership.is_leaf(node)
                    && of.region == self.own.region
            }
        }
    }

    fn own_listing(&self, node: NodeKey) -> Listing {
        let unknown = Report::new(Reach::Unlinked, 0, Millis(0));
        self.listing(node, self.leaves.as_ref().map_or(unknown, |leaves| leaves.link(node)))
    }

    fn listing(&self, node: NodeKey, report: Report) -> Listing {
        let now = self.leaves.as_ref().map_or(Millis(0), |leaves| leaves.now.mono);
        Listing {
            node,
            info: self.membership.info(node).cloned(),
            is_leaf: self.membership.is_leaf(node),
            version: self.membership.version_of(node),
            neighbours_max: self.membership.neighbours_max(node),
            has_departed: self.membership.has_departed(node),
            is_changing: report.reach == Reach::Unlinked
                && self.leaves.iter().any(|leaves| leaves.change.is_announced(node, now)),
            reach: report.reach,
            silent_ms: report.silent_ms(now),
        }
    }

    fn send_roster(&mut self, to: NodeKey, listings: Vec<Listing>) {
        self.fx.send(to, Lane::Control, &Frame::Roster(listings));
    }

    /// A leaf keeps its uplink while no other server is reached better.
    fn choose_uplink(&mut self) {
        let Some(leaves) = self.leaves.as_ref().filter(|_| self.is_own_leaf()) else { return };
        let (before, own, now) = (self.fx.routing.uplink, self.own.key(), leaves.now.mono);
        let uplink = self
            .membership
            .servers()
            .filter(|server| leaves.link(*server).reach != Reach::Unlinked)
            .max_by_key(|server| {
                let spread = (server.0 ^ own.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                (leaves.link(*server).reach, before == Some(*server), spread)
            });
        if uplink != before && before.is_some() {
            // Frames may be lost with the old one, so every contact goes down first.
            self.fx.routing.uplink = None;
            leaves.contacts.nodes().into_iter().for_each(|node| self.review_reach(node));
        }
        self.fx.routing.uplink = uplink;
        if uplink.is_none() && before.is_some() {
            self.membership.redial_neighbours(now, &self.fx);
        }
    }

    /// Works out how a node is reached, and tells all who depend on that.
    pub(super) fn review_reach(&mut self, node: NodeKey) {
        let is_leaf = self.is_own_leaf();
        let Self { leaves: Some(leaves), membership, registry, fx, .. } = self else { return };
        let now = leaves.now.mono;
        let (via, best) = leaves.best_way(node);
        membership.note_presence(node, best.reach != Reach::Unlinked, now, fx);
        if membership.keeps_link_to(node) || fx.established(node, LinkKind::Fast) {
            fx.routing.set(node, Hop::LinkOnly);
            leaves.contacts.note_linked(node);
        } else {
            let unlinked = Report::new(Reach::Unlinked, 0, now);
            let (via, report) = match (is_leaf, fx.routing.uplink) {
                (false, _) => (via, best),
                // The silence of a node that a server reached begins with the loss of that server.
                (true, None) if leaves.contacts.was_reached(node) => (None, unlinked),
                (true, None) => (None, best.then(unlinked)),
                (true, Some(uplink)) => {
                    // Without any report the next frame will bring one.
                    let any = leaves.contacts.best(node).map(|(_, report)| report);
                    let report = leaves.contacts.report_of(node, uplink).or(any);
                    (Some(uplink), worse(leaves.link(uplink), report.unwrap_or(unlinked)))
                }
            };
            let via = via.filter(|_| report.reach != Reach::Unlinked);
            fx.routing.set(node, via.map_or(Hop::Unreached, Hop::Via));
            match leaves.contacts.tell(node, report, now) {
                Some(ContactEvent::Reached(_)) => registry.contact_up(node, fx),
                Some(ContactEvent::Unreached(..)) => registry.peer_down(node, fx),
                Some(_) | None => {}
            }
            registry.note_silent(node, report.reach == Reach::Silent, fx);
        }
        let before = leaves.reaches.get(&node).copied();
        if !is_leaf && before.is_none_or(|before| before.reach != best.reach) {
            let report = before.map_or(best, |before| before.then(best));
            leaves.reaches.insert(node, report);
            for leaf in leaves.watchers(node) {
                self.send_roster(leaf, vec![self.listing(node, report)]);
            }
        }
    }
}
