//! Makes a unit a leaf, or a peer again, while it runs.
//!
//! Its hub keeps new messages back meanwhile. No message is on its way by the old path when the first one takes
//! the new path, so none is overtaken, and no flush needs to wait for a leaf.
//!
//! | step | to a leaf | to a peer |
//! |---|---|---|
//! | empty | all its logs | all its logs, and then its servers' |
//! | change | closes its links, and forgets other units and all routes | closes its links |
//! | store | accepts no link until the change is on its disk | the same |
//! | link | to its servers | to all nodes, and fetches their routes and all users |

use std::collections::{BTreeMap, BTreeSet};

use verge_model::{Class, NodeKey, Now};

use super::MeshCore;
use super::topology::LinkRefusal;
use crate::leaves::choice::Obstacle;
use crate::leaves::stored::{Shape, StoredTopology};
use crate::limits::{CHANGE_BACKLOG_MAX, MEMBERS_HEARD_WITHIN};
use crate::output::LinkKind;
use crate::regions::BEYOND;
use crate::wire::{Mode, Reach, TopologyFrame};

#[derive(Debug, Default)]
pub(super) struct Change {
    /// Whether links are refused until the change is stored.
    is_sealed: bool,
    /// The number of this leaf's last question to its servers, and those that have yet to answer it.
    round: u64,
    undrained: Option<BTreeSet<NodeKey>>,
    /// At a server, the question of each leaf that waits.
    drains: BTreeMap<NodeKey, Drain>,
}

#[derive(Debug)]
struct Drain {
    round: u64,
    /// Where the logs ended that held messages when the leaf asked.
    ends: Vec<(NodeKey, [u64; Class::ALL.len()])>,
}

impl Change {
    pub(super) fn link_down(&mut self, peer: NodeKey) {
        self.drains.remove(&peer);
    }

    pub(super) fn note_drained(&mut self, server: NodeKey, round: u64) {
        if let Some(servers) = self.undrained.as_mut().filter(|_| round == self.round) {
            servers.remove(&server);
        }
    }
}

impl MeshCore {
    /// Whether this unit is to become a leaf if it is none, or a peer if it is one.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn wants_change(&self) -> bool {
        self.leaves.as_ref().is_some_and(|leaves| leaves.topology.wants_change)
    }

    /// What that must wait for.
    #[doc(hidden)]
    #[must_use]
    pub fn change_obstacle(&self) -> Option<Obstacle> {
        let stored = self.leaves.as_ref()?.topology.stored;
        let is_away = |node: &NodeKey| *node != self.own.key() && !self.answers(*node);
        let away = match self.is_own_leaf() {
            true if self.servers().next().is_none() && !stored.lacks_routes => {
                return Some(Obstacle::NoServer);
            }
            true => self.servers().next().filter(|_| self.detour().is_none()),
            // A subscription at a peer that is away would need this unit's backfill.
            false => self.membership.candidates().into_iter().map(|it| it.node).find(is_away),
        };
        let backlog = self.backlog().find(|(node, messages)| {
            *messages > CHANGE_BACKLOG_MAX || *node != BEYOND && is_away(node)
        });
        let is_behind = !self.is_own_leaf()
            && (stored.lacks_routes
                || stored.lacks_users
                || !self.servers().all(|server| self.settings.has_matched(server)));
        away.map(Obstacle::Away)
            .or(backlog.map(|(node, _)| Obstacle::Backlog(node)))
            .or((is_behind || self.awaits_own_sessions()).then_some(Obstacle::Behind))
    }

    /// A server that answers, and can route for this unit.
    #[doc(hidden)]
    #[must_use]
    pub fn detour(&self) -> Option<NodeKey> {
        self.servers().find(|server| self.answers(*server) && !self.membership.is_unaware(*server))
    }

    /// Asks for a barrier behind all that has been planned so far.
    #[doc(hidden)]
    pub fn ask_barrier(&mut self) {
        self.flushes.ask_barrier();
        self.leaves.iter_mut().for_each(|leaves| leaves.change.undrained = None);
        self.settle();
    }

    /// Whether that has passed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_barrier_passed(&self) -> bool {
        self.flushes.is_barrier_passed()
    }

    /// Whether all that was planned before the barrier has left this node.
    #[doc(hidden)]
    #[must_use]
    pub fn is_emptied(&self) -> bool {
        self.is_barrier_passed() && self.backlog().next().is_none()
    }

    /// Whether that has also left the servers of this leaf, as far as its nodes answer. The first call asks them.
    #[doc(hidden)]
    pub fn are_servers_drained(&mut self) -> bool {
        let is_asked = |server: &NodeKey| self.is_own_leaf() && self.answers(*server);
        let servers = BTreeSet::from_iter(self.servers().filter(is_asked));
        let Some(change) = self.leaves.as_mut().map(|leaves| &mut leaves.change) else {
            return true;
        };
        if let Some(undrained) = &change.undrained {
            return undrained.is_disjoint(&servers);
        }
        change.round += 1;
        let (round, is_done) = (change.round, servers.is_empty());
        change.undrained = Some(servers.clone());
        servers.into_iter().for_each(|to| self.send_topology(to, TopologyFrame::Drain(round)));
        is_done
    }

    /// Closes all links, and refuses new ones until [`Self::unseal`]. Returns the peers that had a fast link.
    #[doc(hidden)]
    pub fn seal(&mut self, now: Now) -> Vec<NodeKey> {
        self.leaves.iter_mut().for_each(|leaves| leaves.change.is_sealed = true);
        let linked = self.fx.peers(LinkKind::Fast).collect();
        self.receivers.push(&mut self.fx);
        self.close_links(|_, _| true, LinkRefusal::Changing, now);
        self.settle();
        linked
    }

    /// Makes this sealed unit a leaf if it is none, and a peer if it is one.
    #[doc(hidden)]
    pub fn change(&mut self, now: Now) {
        match self.is_own_leaf() {
            true => self.become_peer(now),
            false => self.become_leaf(now),
        }
        self.settle();
    }

    /// Links again.
    #[doc(hidden)]
    pub fn unseal(&mut self, now: Now) {
        if self.leaves.as_mut().is_some_and(|it| std::mem::take(&mut it.change.is_sealed)) {
            self.membership.redial_all(now.mono, &self.fx);
        }
    }

    /// Stores the change again, after a batch has failed.
    #[doc(hidden)]
    pub fn store_change(&mut self) {
        self.update_stored(|_| ());
        self.settle();
    }

    /// Whether this unit is a former leaf without the routes of its region, or a new leaf without a server.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_routes(&self) -> bool {
        self.leaves.as_ref().is_some_and(|leaves| leaves.topology.stored.lacks_routes)
    }

    /// It has them now.
    #[doc(hidden)]
    pub fn note_routes_whole(&mut self) {
        if self.lacks_routes() {
            if !self.is_own_leaf() {
                self.registry.know_all_nodes();
            }
            self.update_stored(|stored| stored.lacks_routes = false);
            self.review_topology();
            self.settle();
        }
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.leaves.as_ref().is_some_and(|leaves| leaves.change.is_sealed)
    }

    /// A unit that is not new knows its servers, and has had all their settings.
    pub(super) fn become_leaf(&mut self, now: Now) {
        let is_new = matches!(self.mode(), Mode::New { .. });
        self.update_stored(|stored| {
            let (shape, version) = (Shape::Leaf, stored.version + 1);
            *stored = StoredTopology { shape, version, lacks_routes: is_new, ..<_>::default() };
        });
        self.registry.know_few_nodes();
        self.take_shape(now);
        self.wills.keep_only_of(self.own.key());
        self.settings.begin_fetching(!is_new, &mut self.fx);
        self.drop_strangers(now.mono);
    }

    fn become_peer(&mut self, now: Now) {
        let lacks_users = self.settings.retire_copies();
        self.update_stored(|stored| {
            let (shape, version) = (Shape::Peer, stored.version + 1);
            *stored = StoredTopology { shape, version, lacks_routes: true, lacks_users, ..*stored };
        });
        self.take_shape(now);
        self.sources.begin_again();
        let Some(leaves) = &mut self.leaves else { return };
        for sweep in leaves.fences.pass_all() {
            self.sweeps.want(sweep.owner, sweep.head, now.mono);
        }
        let guests = leaves.contacts.nodes().into_iter();
        for guest in Vec::from_iter(guests.filter(|node| self.membership.info(*node).is_none())) {
            self.drop_contact(guest);
        }
    }

    /// A leaf and a peer are told different routes, also by the same node.
    fn take_shape(&mut self, now: Now) {
        let is_leaf = self.leaves.as_ref().is_some_and(|leaves| leaves.topology.stored.is_leaf());
        self.membership.change_own(is_leaf, now.mono, &mut self.fx);
        // As after a start, a member that is not up may just not have been heard yet.
        self.settled_at = now.mono + MEMBERS_HEARD_WITHIN;
        for (origin, _) in Vec::from_iter(self.replicas.heads()) {
            self.replicas.forget(origin, &mut self.fx);
        }
        for server in Vec::from_iter(self.servers()) {
            self.regions.forget(server, &mut self.fx);
        }
        self.unswept.clear();
        self.flushes.touch();
        self.refresh_homes();
        for node in Vec::from_iter(self.membership.infos().map(|info| info.key())) {
            self.place_contact(node);
            self.review_reach(node);
        }
        self.review_topology();
    }

    pub(super) fn update_stored(&mut self, update: impl FnOnce(&mut StoredTopology)) {
        if let Some(leaves) = &mut self.leaves {
            update(&mut leaves.topology.stored);
            leaves.topology.stored.store(&mut self.fx.batch);
        }
    }

    fn answers(&self, node: NodeKey) -> bool {
        self.leaves.as_ref().is_some_and(|leaves| leaves.link(node).reach == Reach::Linked)
    }

    /// The logs that must be empty for a change, with their messages. A leaf's loans need not.
    fn backlog(&self) -> impl Iterator<Item = (NodeKey, u64)> {
        let counts = |node| !self.is_own_leaf() || self.servers().any(|server| server == node);
        let of_nodes = self.senders.custody().into_iter();
        let of_nodes = of_nodes.filter(move |log| log.class != Class::Copies && counts(log.peer));
        // Without another region a peer has no carrier.
        let is_carried = self.is_own_leaf() || self.regions.ways().at_once(BEYOND).is_some();
        let beyond = self.carries.held().filter(move |_| is_carried);
        let all = of_nodes.map(|log| (log.peer, log.messages));
        all.chain(beyond.map(|(region, _, messages)| (region, messages)))
            .filter(|(_, messages)| *messages > 0)
    }

    pub(super) fn begin_drain(&mut self, leaf: NodeKey, round: u64) {
        let nodes = BTreeSet::from_iter(self.backlog().map(|(node, _)| node));
        let ends = nodes.into_iter().map(|node| (node, self.senders.ends(node))).collect();
        if let Some(leaves) = &mut self.leaves {
            leaves.change.drains.insert(leaf, Drain { round, ends });
        }
    }

    #[inline]
    pub(super) fn answer_drains(&mut self) {
        let Some(leaves) = self.leaves.as_mut().filter(|it| !it.change.drains.is_empty()) else {
            return;
        };
        let mut drains = std::mem::take(&mut leaves.change.drains);
        drains.retain(|leaf, Drain { round, ends }| {
            while ends
                .pop_if(|(node, ends)| !self.answers(*node) || self.senders.reached(*node, ends))
                .is_some()
            {}
            if ends.is_empty() {
                self.send_topology(*leaf, TopologyFrame::Drained(*round));
            }
            !ends.is_empty()
        });
        self.leaves.iter_mut().for_each(|it| it.change.drains = std::mem::take(&mut drains));
    }
}
