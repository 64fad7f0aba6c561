//! What the hub of a [leaf](crate::leaves) or its server tells and asks the core.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_model::{Class, Incarnation, Millis, NodeKey, Now, Role};

use super::MeshCore;
use super::leaves::Leaves;
use super::topology::Topology;
use crate::config::NodeInfo;
use crate::leaves::ContactEvent;
use crate::leaves::choice::Stance;
use crate::leaves::stored::StoredTopology;
use crate::limits::BEGUN_FRAME;
use crate::output::Lane;
use crate::wire::{Beginning, Frame, RouteHead, Service};

impl MeshCore {
    /// Lets this node take part in a mesh with leaves. `chosen` is [`Stance::Full`], [`Stance::Leaves`] or
    /// [`Stance::Open`]. Call it before the first link is up.
    pub fn use_leaves(&mut self, chosen: Stance, stored: StoredTopology, now: Now) {
        let topology = Topology::new(chosen, stored, self.own.incarnation, &mut self.fx.batch);
        self.leaves = Some(Box::new(Leaves::new(topology, self.own.incarnation, now)));
        if stored.is_leaf() {
            self.membership.start_as_leaf();
            self.refresh_homes();
        }
        if stored.is_leaf() || stored.lacks_routes {
            self.registry.know_few_nodes();
        }
        self.review_topology();
        Vec::from_iter(self.membership.neighbours())
            .into_iter()
            .for_each(|it| self.place_contact(it));
        for node in Vec::from_iter(self.membership.infos().map(NodeInfo::key)) {
            self.review_reach(node);
            self.drop_log_if_far_leaf(node);
        }
        self.settle();
    }

    /// Sets how often the driver is to probe an idle link of a leaf.
    pub fn probe_idle_links_every(&mut self, period: Duration) {
        self.leaves.iter_mut().for_each(|leaves| leaves.idle_probe_period = Some(period));
    }

    /// See [`Self::probe_idle_links_every`].
    #[must_use]
    pub fn idle_probe_period(&self) -> Option<Duration> {
        self.leaves.as_ref()?.idle_probe_period
    }

    /// The regional nodes of this region, other than this node.
    pub fn servers(&self) -> impl Iterator<Item = NodeKey> {
        self.membership.servers()
    }

    /// Whether a member is the only regional node of a region with leaves.
    #[must_use]
    pub fn is_last_server(&self, node: NodeKey) -> bool {
        let Some(server) = self.info(node).filter(|it| it.role == Role::Regional) else {
            return false;
        };
        let near =
            || self.membership.infos().chain([&self.own]).filter(|it| it.region == server.region);
        near().filter(|it| it.role == Role::Regional).count() == 1
            && near().any(|it| self.is_leaf(it.key()))
    }

    /// What a node of this region wants.
    pub fn routes_of(&self, node: NodeKey) -> impl Iterator<Item = Arc<str>> {
        self.replicas.filters_of(node)
    }

    /// Whether a node is a leaf. It may be this one.
    #[must_use]
    pub fn is_leaf(&self, node: NodeKey) -> bool {
        self.membership.is_leaf(node)
    }

    /// How a member has said that it serves.
    #[must_use]
    pub fn service_of(&self, node: NodeKey) -> Option<Service> {
        self.membership.service_of(node)
    }

    /// Whether this node keeps links to a member.
    #[must_use]
    pub fn keeps_link_to(&self, node: NodeKey) -> bool {
        self.membership.keeps_link_to(node)
    }

    /// Whether servers carry frames to a node to which this one keeps no link.
    #[must_use]
    pub fn is_routed_to(&self, node: NodeKey) -> bool {
        self.fx.routing.reaches(node)
    }

    /// The nodes that a leaf deals with at present, besides its members.
    pub fn guests(&self) -> impl Iterator<Item = &NodeInfo> {
        self.leaves.iter().flat_map(|leaves| leaves.contacts.guests())
    }

    /// The next change in how a node without a link is reached.
    pub fn poll_contact(&mut self) -> Option<ContactEvent> {
        self.leaves.as_mut()?.contacts.poll_event()
    }

    /// This server has its region's routes, and takes messages from leaves.
    pub fn open_to_leaves(&mut self) {
        self.leaves.iter_mut().for_each(|leaves| leaves.routes.open());
        self.settle();
    }

    /// Tells a leaf that other nodes want a filter, or want it no more.
    pub fn set_leaf_route(&mut self, leaf: NodeKey, filter: Arc<str>, is_wanted: bool) {
        if let Some(leaves) = &mut self.leaves {
            leaves.routes.set(leaf, filter, is_wanted);
            self.settle();
        }
    }

    /// Asks when this leaf's servers have its routes, and have routed all that it has accepted so far.
    /// That is so when [`Self::fences_passed`] reaches the result.
    pub fn ask_fence(&mut self) -> u64 {
        let round = self.leaves.as_mut().map_or(0, |leaves| leaves.fences.ask());
        self.settle();
        round
    }

    /// Keeps this leaf's messages of a class from its servers, or lets them go again.
    pub fn hold_upward(&mut self, class: Class, is_held: bool) {
        let Some(leaves) = &mut self.leaves else { return };
        if std::mem::replace(&mut leaves.held[class as usize], is_held) && !is_held {
            self.settle();
        }
    }

    /// Lets no fence pass, or lets them run again from their beginning.
    pub fn hold_fences(&mut self, is_held: bool) {
        let Some(leaves) = &mut self.leaves else { return };
        if std::mem::replace(&mut leaves.fences.is_held, is_held) && !is_held {
            self.unswept.clear();
            self.settle();
        }
    }

    /// See [`Self::ask_fence`].
    #[must_use]
    pub fn fences_passed(&self) -> u64 {
        self.leaves.as_ref().map_or(0, |leaves| leaves.fences.passed())
    }

    /// A reading of a leaf's monotonic clock on this node's, plus the delay of their link.
    #[must_use]
    pub fn time_from(
        &self,
        leaf: NodeKey,
        incarnation: Incarnation,
        time: Millis,
    ) -> Option<Millis> {
        self.replicas.clocks.arrival(leaf, incarnation, time)
    }

    /// Whether this server has a leaf's routes up to a head.
    #[must_use]
    pub fn has_routes_of(&self, leaf: NodeKey, head: RouteHead) -> bool {
        self.replicas
            .head(leaf)
            .is_some_and(|known| known.incarnation == head.incarnation && known >= head)
    }

    /// The server that carries this leaf's frames.
    #[must_use]
    pub fn uplink(&self) -> Option<NodeKey> {
        self.fx.routing.uplink
    }

    /// Tells a server of this leaf's sessions that have no registry entry.
    pub fn tell_beginnings(&mut self, server: NodeKey, sessions: &[Beginning]) {
        for part in sessions.chunks(BEGUN_FRAME) {
            self.fx.send(server, Lane::Control, &Frame::Beginnings(part.to_vec()));
        }
    }

    /// Sends a frame between the hubs of a leaf and its server, in order with routes. It arrives, or the
    /// fast link ends.
    pub fn send_leaf_frame(&mut self, to: NodeKey, body: &[u8]) {
        self.fx.send(to, Lane::Control, &Frame::Leaf(Bytes::copy_from_slice(body)));
    }

    /// Such a frame, if the last one handled was one.
    #[inline]
    pub fn poll_leaf_frame(&mut self) -> Option<(NodeKey, Bytes)> {
        self.leaves.as_mut()?.received.take()
    }
}
