//! The hub's part in a mesh with [leaves](crate::leaves).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_mesh_proto::regions::BEYOND;
use verge_mesh_proto::{ContactEvent, LinkKind, MeshCore};
use verge_model::{Millis, NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{QoS, TopicFilter, TopicName};

use super::Hub;
use crate::hub::HubOutput;
use crate::leaves::fetches::Fetches;
use crate::leaves::frame::Fetch;
use crate::leaves::{Advice, Advised, Advisor, LeafFrame, LeafGroups, Pins};
use crate::mail::Mail;
use crate::shared::NodeShared;

#[derive(Debug)]
pub(super) enum Part {
    /// A unit that links to all nodes, or any node whose mesh cannot have leaves.
    Peer,
    Leaf(Box<Leaf>),
    Server(Box<Server>),
}

#[derive(Debug, Default)]
pub(super) struct Leaf {
    advised: Advised,
    pub(super) fetches: Fetches,
    /// The filters that have lost their last route in this turn.
    pub(super) unrouted: Vec<String>,
    /// At most one for each shard and round.
    fences: VecDeque<Fence>,
}

#[derive(Debug)]
struct Fence {
    round: u64,
    /// The ticket of the last filter whose retained values must be here too.
    fetch: u64,
    shard: ShardIndex,
    ticket: u64,
}

#[derive(Debug, Default)]
pub(super) struct Server {
    groups: LeafGroups,
    advisor: Advisor,
    pub(super) pins: Pins,
    /// Each leaf's request that waits for its routes.
    pub(super) fetches: BTreeMap<NodeKey, Fetch>,
    /// This turn's retained topics that each node is told of if it is a leaf.
    pub(super) changed: BTreeMap<NodeKey, BTreeSet<TopicName>>,
    /// Whether it has its region's routes, and so takes messages from leaves.
    is_open: bool,
}

impl Part {
    pub(super) fn of(shared: &NodeShared, core: &MeshCore) -> Self {
        let mut part = match (shared.leaves.is_server(), shared.leaves.is_leaf()) {
            (false, false) => return Self::Peer,
            (_, true) => {
                // Sessions that ended with the process may have left copies.
                let pinned = shared.leaves.pinned().iter().map(|filter| &**filter);
                let fetches = Fetches::restore(core.own_routes().chain(pinned));
                let unrouted = vec!["#".into()];
                Self::Leaf(Box::new(Leaf { fetches, unrouted, ..Leaf::default() }))
            }
            (true, false) => Self::Server(Box::default()),
        };
        core.own_routes().for_each(|route| part.note_route(shared.node, route, true));
        part
    }

    /// Takes the fences that have not passed.
    pub(super) fn take_fences(&mut self) -> impl Iterator<Item = (ShardIndex, u64)> + use<> {
        let fences = if let Self::Leaf(leaf) = self {
            std::mem::take(&mut leaf.fences)
        } else {
            VecDeque::new()
        };
        fences.into_iter().map(|fence| (fence.shard, fence.ticket))
    }

    /// This node has added a route, or removed one.
    pub(super) fn note_own_route(&mut self, own: NodeKey, route: &str, is_added: bool) {
        match self {
            Self::Leaf(leaf) if is_added => leaf.fetches.add_route(route),
            Self::Leaf(leaf) => {
                leaf.unrouted.extend(leaf.fetches.remove_route(route).map(Into::into))
            }
            Self::Server(_) | Self::Peer => self.note_route(own, route, is_added),
        }
    }

    /// See [`Fetches::note_subscribed`].
    pub(super) fn note_subscribed(&mut self, session: SessionNo, filters: &[TopicFilter]) {
        if let Self::Leaf(leaf) = self {
            filters
                .iter()
                .for_each(|filter| leaf.fetches.note_subscribed(session, filter.as_str()));
        }
    }

    /// See [`Fetches::waiting_for`].
    pub(super) fn waiting_for(&self, topic: &str) -> Option<BTreeSet<SessionNo>> {
        let Self::Leaf(leaf) = self else { return None };
        leaf.fetches.waiting_for(topic)
    }

    fn note_route(&mut self, node: NodeKey, route: &str, is_added: bool) {
        if let Self::Server(server) = self {
            server.groups.note_routes([route]);
            server.advisor.note_route(node, route, is_added);
        }
    }

    pub(super) fn note_routes(&mut self, node: NodeKey, added: &[Arc<str>], removed: &[Arc<str>]) {
        added.iter().for_each(|route| self.note_route(node, route, true));
        removed.iter().for_each(|route| self.note_route(node, route, false));
    }

    /// A node or region has come into reach, or gone out of it.
    pub(super) fn note_reach(&mut self) {
        if let Self::Server(server) = self {
            server.groups.note_reach();
        }
    }
}

impl Hub {
    /// Tells the shards how a node without a link is reached.
    pub(super) fn take_contact_event(&mut self, event: ContactEvent, now: Now) {
        let since = |silence: std::time::Duration| {
            Millis(
                now.mono.0.saturating_sub(u64::try_from(silence.as_millis()).unwrap_or(u64::MAX)),
            )
        };
        match event {
            ContactEvent::Reached(node) => {
                self.absences.end(node);
                self.shared.silences.end(node);
                self.refresh_peer(node);
                self.mail_all(|| Mail::PeerUp(node));
            }
            ContactEvent::Heard(node) => _ = self.shared.silences.end(node),
            ContactEvent::Silent(node, silence) => {
                _ = self.shared.silences.begin(node, since(silence))
            }
            ContactEvent::Unreached(node, silence) => self.note_absent(node, since(silence), now),
            ContactEvent::Changed(node) => {
                if let Part::Server(server) = &mut self.part {
                    self.core.routes_of(node).for_each(|it| server.groups.note_routes([&*it]));
                }
                self.refresh_peers();
            }
            ContactEvent::Dropped(node) => {
                self.absences.end(node);
                self.shared.silences.end(node);
                self.shared.peer_clocks.forget(node);
                self.forget_entry(node);
                self.refresh_peers();
                let tell =
                    |to| HubOutput::Mail { to: ShardIndex(to), mail: Mail::ContactDropped(node) };
                self.outputs.extend((0..self.config.shards).map(tell));
            }
        }
    }

    pub(super) fn ask_fence(&mut self, shard: ShardIndex, ticket: u64) {
        if self.shared.leaves.is_changing() {
            return self.change.hold_fence(shard, ticket);
        }
        let Part::Leaf(leaf) = &mut self.part else {
            return self
                .outputs
                .push_back(HubOutput::Mail { to: shard, mail: Mail::FencePassed(ticket) });
        };
        let round = self.core.ask_fence();
        leaf.fences.retain(|fence| (fence.round, fence.shard) != (round, shard));
        leaf.fences.push_back(Fence { round, fetch: leaf.fetches.last_ticket(), shard, ticket });
    }

    /// Answers a leaf's message, which has been routed to so many recipients.
    pub(super) fn advise(&mut self, leaf: NodeKey, message: &Message, recipients: usize) {
        let Part::Server(server) = &mut self.part else { return };
        let is_unwanted = recipients == 0 && !message.retain;
        if is_unwanted {
            self.shared.leaves.count_unwanted(message.payload.len());
        }
        if !self.core.is_linked(leaf, LinkKind::Fast) {
            return;
        }
        let (topic, router) = (message.topic.as_str(), &self.shared.router);
        if message.qos != QoS::AtMostOnce {
            server.advisor.note_acknowledged(leaf, topic, |group| router.is_awake(group));
        } else if is_unwanted {
            server.advisor.note_unwanted(leaf, topic);
        }
    }

    #[inline(never)]
    pub(super) fn take_leaf_frame(&mut self, peer: NodeKey, body: &[u8], now: Now) {
        match postcard::from_bytes(body) {
            Ok(LeafFrame::Advised(advice)) => self.take_advice(peer, &advice, true),
            Ok(LeafFrame::Withdrawn(advice)) => self.take_advice(peer, &advice, false),
            Ok(LeafFrame::Fetch(fetch)) => {
                if let Part::Server(server) = &mut self.part {
                    server.fetches.insert(peer, fetch);
                }
            }
            Ok(LeafFrame::Fetched(answer)) => self.take_fetched(peer, &answer, now),
            Ok(LeafFrame::Changed(keys)) => self.take_keys(peer, &keys),
            Ok(LeafFrame::Pinned(filters)) => {
                if let Part::Server(server) = &mut self.part {
                    server.pins.set(peer, filters);
                    self.shared.retained.note_changes(!server.pins.is_empty());
                }
            }
            Ok(LeafFrame::Probe) => self.core.send_leaf_frame(peer, &LeafFrame::Alive.encode()),
            Ok(LeafFrame::Alive) => {}
            Ok(LeafFrame::Lease(frame)) => self.take_lease_frame(peer, frame, now),
            Err(_) => self.shared.counters.bad_frame(1),
        }
    }

    /// The fast link to a peer has begun or ended.
    pub(super) fn reset_leaf_link(&mut self, peer: NodeKey) {
        match &mut self.part {
            Part::Peer => {}
            Part::Server(server) => {
                server.advisor.link_down(peer);
                server.fetches.remove(&peer);
                server.pins.set(peer, Vec::new());
            }
            Part::Leaf(leaf) => {
                self.lending.iter_mut().for_each(|lending| lending.note_link());
                let is_server = self.core.servers().any(|server| server == peer);
                match is_server && self.core.is_linked(peer, LinkKind::Fast) {
                    true => {
                        leaf.fetches.link_up(peer);
                        let pinned = self.shared.leaves.pinned();
                        if !pinned.is_empty() {
                            self.core.send_leaf_frame(
                                peer,
                                &LeafFrame::Pinned(pinned.to_vec()).encode(),
                            );
                        }
                    }
                    false => leaf.fetches.link_down(peer),
                }
                for advice in leaf.advised.given_by(peer) {
                    self.take_advice(peer, &advice, false);
                }
            }
        }
    }

    fn take_advice(&mut self, server: NodeKey, advice: &Advice, is_given: bool) {
        let Part::Leaf(leaf) = &mut self.part else { return };
        let router = &self.shared.router;
        match (advice, leaf.advised.set(server, advice, is_given)) {
            (Advice::Unwanted(filter), holds) => router.set_unwanted(filter, holds),
            (Advice::Full(route), true) => router.set_region(BEYOND, &[&**route], &[]),
            (Advice::Full(route), false) => router.set_region(BEYOND, &[], &[&**route]),
        }
    }

    /// Backfills what this server has routed for its leaves.
    pub(super) fn backfill_for_leaves(&mut self, now: Now) {
        while self.planner.recent.is_some() {
            self.planner.make_up(now, &mut self.batch);
            if !self.planner.recent.as_ref().is_some_and(|recent| recent.owes()) {
                break;
            }
        }
    }

    /// Ends the turn of a leaf or a server.
    #[inline(never)]
    pub(super) fn end_leaf_turn(&mut self, now: Now) {
        self.end_lending_turn(now);
        self.evict_unrouted(now);
        self.answer_fetches(now);
        self.send_changes(now);
        let Self { part, core, shared, outputs, .. } = self;
        match part {
            Part::Peer => return,
            Part::Leaf(leaf) => {
                for (server, fetch) in
                    leaf.fetches.poll(&shared.retained, core.uplink(), core.route_head())
                {
                    core.send_leaf_frame(server, &LeafFrame::Fetch(fetch).encode());
                }
                while let Some(fence) = leaf.fences.pop_front_if(|it| {
                    it.round <= core.fences_passed() && leaf.fetches.is_done(it.fetch)
                }) {
                    outputs.push_back(HubOutput::Mail {
                        to: fence.shard,
                        mail: Mail::FencePassed(fence.ticket),
                    });
                }
            }
            Part::Server(server) => {
                for group in server.groups.changed().filter(|it| shared.router.is_awake(it)) {
                    server.advisor.note_awake(group);
                }
                server.groups.tell(&shared.router, core);
                for (leaf, frame) in server.advisor.take_frames() {
                    core.send_leaf_frame(leaf, &frame.encode());
                }
                if !server.is_open && !shared.unrouted.lacks_routes() {
                    server.is_open = true;
                    core.open_to_leaves();
                }
            }
        }
        self.drain(now);
    }
}
