//! Decommissions nodes that will not return.

use verge_model::{Millis, NodeId, NodeKey};

use super::MeshCore;
use crate::config::NodeInfo;
use crate::crdt::routes::OwnRoutes;
use crate::output::{Lane, LinkKind, Output};
use crate::wire::{Departure, Frame};

impl MeshCore {
    /// Forgets a node that will not come back: its routes, what waits for it, and its place among
    /// homes. All other nodes hear of it, those that are away when they are back. `false`: it is up,
    /// linked, or not known.
    pub fn forget_node(&mut self, node: NodeKey) -> bool {
        let linked = LinkKind::ALL.into_iter().any(|kind| self.fx.established(node, kind));
        // Only servers know what a leaf holds.
        let is_for_servers = self.is_own_leaf() && self.membership.is_leaf(node);
        if linked || is_for_servers || !self.forget(node) {
            return false;
        }
        let peers = self.fx.peers(LinkKind::Fast).filter(|peer| !self.membership.is_leaf(*peer));
        self.tell_departures(peers.collect());
        self.settle();
        true
    }

    /// Drops these oldest messages of a log, unless its node is linked. It may be a region's. Returns how many.
    pub fn drop_oldest(&mut self, log: crate::CustodySnapshot) -> u64 {
        let count = self.senders.drop_oldest(log, &mut self.fx)
            + self.carries.drop_oldest(log, &mut self.fx);
        self.settle();
        count
    }

    /// Forgets members that have been away for too long, and route operations that all others have.
    pub(super) fn collect_garbage(&mut self, now: Millis) {
        for node in self.membership.overdue(now) {
            if self.forget_node(node.key()) {
                tracing::warn!(peer = %node, "a node was away for longer than mesh.forget_after");
            }
        }
        self.drop_routes_of_moved();
        self.own_routes.truncate();
        self.regions.logs().for_each(OwnRoutes::truncate);
    }

    /// Members that have been away for half of `mesh.forget_after`, or for a week if that is `never`.
    #[must_use]
    pub fn soon_forgotten(&mut self, now: Millis) -> Vec<NodeId> {
        self.membership.soon_overdue(now)
    }

    /// The Wills that this node keeps for nodes that are down.
    #[must_use]
    pub fn orphaned_wills(&self) -> usize {
        self.wills.orphaned()
    }

    /// Nodes that were forgotten.
    pub fn forgotten(&self) -> impl Iterator<Item = NodeKey> {
        let guests = self.leaves.iter().flat_map(|leaves| leaves.contacts.departed_guests());
        // A former neighbour may be back before a server says so.
        self.membership.departed().chain(guests.filter(|node| self.info(*node).is_none()))
    }

    /// Another node's word of departures.
    pub(super) fn take_departures(&mut self, departures: Vec<Departure>) {
        let Self { membership, fx, .. } = self;
        let links: Vec<NodeKey> =
            fx.peers(LinkKind::Fast).chain(fx.peers(LinkKind::Bulk)).collect();
        let gone = membership.handle_departures(departures, |node| links.contains(&node), fx);
        for node in gone {
            self.forget(node);
        }
    }

    /// A link has ended: what another node said of a member may be done now.
    pub(super) fn forget_unlinked(&mut self, node: NodeKey) {
        if !self.is_linked(node, LinkKind::Fast)
            && !self.is_linked(node, LinkKind::Bulk)
            && self.membership.is_to_go(node)
        {
            self.forget(node);
        }
    }

    fn tell_departures(&mut self, peers: Vec<NodeKey>) {
        for peer in peers {
            let frame = Frame::Departures(self.membership.departures_for(peer));
            self.fx.send(peer, Lane::Control, &frame);
        }
    }

    fn forget(&mut self, node: NodeKey) -> bool {
        let was_leaf = self.membership.is_leaf(node);
        if !self.membership.forget(node, &mut self.fx) {
            return false;
        }
        let messages = self.held_for(node);
        self.own_routes.forget(node);
        self.replicas.forget(node, &mut self.fx);
        self.regions.forget(node, &mut self.fx);
        self.registry.forget_abroad(node);
        self.registry.forget_reminders(node);
        self.receivers.forget(node, &mut self.fx);
        self.starts.forget(node, &mut self.fx.batch);
        self.senders.forget(node, &mut self.fx);
        self.release_held(node);
        self.flushes.forget(node);
        self.sweeps.forget(node);
        // It begins anew, since there may be no carrier any more.
        self.unswept.clear();
        self.wills.forget(node);
        self.wall_clocks.forget(node);
        self.peer_features.remove(&node);
        self.drop_contact(node);
        match was_leaf {
            true => self.tell_watchers_of_departure(node),
            // They may have no link to the node that began this.
            false => self.tell_departures(self.fx.routing.leaves.iter().copied().collect()),
        }
        self.refresh_homes();
        self.review_topology();
        self.fx.push(Output::Forgotten { node, messages });
        true
    }

    /// Drops what was routed to a node just before it was decommissioned, and committed after that.
    #[inline]
    pub(super) fn drop_log_if_departed(&mut self, node: NodeKey) {
        if !self.membership.has_departed(node) {
            return;
        }
        let messages = self.held_for(node);
        if messages > 0 {
            self.senders.forget(node, &mut self.fx);
            self.fx.push(Output::Forgotten { node, messages });
        }
    }

    /// Drops the log for a leaf of another region. It holds only retained values and warnings that were written
    /// while the unit was a peer, and that its regional nodes get too. A unit that has [moved](super::moved)
    /// keeps its log: nobody else has those messages.
    #[inline]
    pub(super) fn drop_log_if_far_leaf(&mut self, node: NodeKey) {
        let is_far = |info: &NodeInfo| info.region != self.own.region && !self.has_moved_away(node);
        if self.is_leaf(node) && self.own.serves_clients() && self.info(node).is_some_and(is_far) {
            self.senders.forget(node, &mut self.fx);
        }
    }

    fn held_for(&self, node: NodeKey) -> u64 {
        let kept = self.senders.custody().into_iter().filter(|held| held.peer == node);
        kept.map(|held| held.messages).sum()
    }
}
