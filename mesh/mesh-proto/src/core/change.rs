//! Makes a unit a leaf, or a peer again, while it runs.
//!
//! Its hub keeps new messages back meanwhile. No message is on its way by the old path when the first one takes
//! the new path, so none is overtaken, and no flush needs to wait for a leaf.
//!
//! | step | to a leaf | to a peer |
//! |---|---|---|
//! | empty | all its logs | all its logs, and then its servers' |
//! | announce | tells its peers, which then wait for it as for a slow link | the same |
//! | pause | lets its peers [hold their QoS 0 messages](super::transients) | the same |
//! | change | closes its links, and forgets other units and all routes | closes its links |
//! | store | accepts no link until the change is on its disk | the same |
//! | link | to its servers | to all nodes, and fetches their routes and all users |

use std::collections::{BTreeMap, BTreeSet};

use verge_model::{Class, Millis, NodeKey, Now, Role};

use super::MeshCore;
use super::topology::LinkRefusal;
use crate::leaves::choice::Obstacle;
use crate::leaves::stored::{Shape, StoredTopology};
use crate::limits::{BEGUN_FRAME, CHANGE_ANNOUNCED_FOR, CHANGE_BACKLOG_MAX, MEMBERS_HEARD_WITHIN};
use crate::output::LinkKind;
use crate::regions::BEYOND;
use crate::wire::{Mode, Reach, SessionName, TopologyFrame};

#[derive(Debug, Default)]
pub(super) struct Change {
    /// Whether links are refused until the change is stored.
    is_sealed: bool,
    /// The number of this unit's last announcement, and the peers that have yet to answer it.
    round: u64,
    undrained: Option<BTreeSet<NodeKey>>,
    /// The units that have announced a change, this one included, and until when their links may end for it.
    announced: BTreeMap<NodeKey, Millis>,
    /// The announcement of each unit that waits for an answer.
    drains: BTreeMap<NodeKey, Drain>,
    /// The sessions that have begun here since this unit's last announcement, while its links could end for it.
    begun: Vec<SessionName>,
}

#[derive(Debug)]
struct Drain {
    round: u64,
    /// Where the logs ended that held messages when the leaf asked.
    ends: Vec<(NodeKey, [u64; Class::ALL.len()])>,
    /// The same for the QoS 0 messages that were held.
    held_mark: u64,
}

impl Change {
    pub(super) fn round(&self) -> u64 {
        self.round
    }

    pub(super) fn link_down(&mut self, peer: NodeKey) {
        self.drains.remove(&peer);
    }

    pub(super) fn note_announced(&mut self, unit: NodeKey, now: Millis) {
        self.announced.retain(|_, until| now < *until);
        self.announced.insert(unit, now + CHANGE_ANNOUNCED_FOR);
    }

    pub(super) fn is_announced(&self, unit: NodeKey, now: Millis) -> bool {
        self.announced.get(&unit).is_some_and(|until| now < *until)
    }

    pub(super) fn note_begun(&mut self, own: NodeKey, begun: &SessionName, now: Millis) {
        let is_unsure = self.undrained.is_some() || self.is_announced(own, now);
        if is_unsure && self.begun.len() < BEGUN_FRAME {
            self.begun.push(begun.clone());
        }
    }

    pub(super) fn note_drained(&mut self, server: NodeKey, round: u64) {
        if let Some(servers) = self.undrained.as_mut().filter(|_| round == self.round) {
            servers.remove(&server);
        }
    }
}

impl MeshCore {
    /// Whether this unit is to become a leaf if it is none, or a peer if it is one.
    #[inline]
    #[must_use]
    pub fn wants_change(&self) -> bool {
        self.leaves.as_ref().is_some_and(|leaves| leaves.topology.wants_change)
    }

    /// What that must wait for.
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
    #[must_use]
    pub fn detour(&self) -> Option<NodeKey> {
        self.servers().find(|server| self.answers(*server))
    }

    /// Asks for a barrier behind all that has been planned so far.
    pub fn ask_barrier(&mut self) {
        self.flushes.ask_barrier();
        if let Some(leaves) = &mut self.leaves {
            leaves.change.undrained = None;
            leaves.transients.end_request();
        }
        self.settle();
    }

    /// Whether that has passed.
    #[must_use]
    pub fn is_barrier_passed(&self) -> bool {
        self.flushes.is_barrier_passed()
    }

    /// Whether all that was planned before the barrier has left this node.
    #[must_use]
    pub fn is_emptied(&self) -> bool {
        self.is_barrier_passed()
            && self.backlog().next().is_none()
            && self.leaves.iter().all(|leaves| leaves.transients.is_emptied())
    }

    /// Whether all peers that answer know of the change, and the messages of this leaf have also left its servers.
    /// The first call tells them.
    pub fn are_peers_ready(&mut self) -> bool {
        let peers =
            BTreeSet::from_iter(self.fx.peers(LinkKind::Fast).filter(|it| self.answers(*it)));
        let Some(change) = self.leaves.as_mut().map(|leaves| &mut leaves.change) else {
            return true;
        };
        if let Some(undrained) = &change.undrained {
            return undrained.is_disjoint(&peers);
        }
        change.round += 1;
        change.begun.clear();
        let (round, is_done) = (change.round, peers.is_empty());
        change.undrained = Some(peers.clone());
        peers.into_iter().for_each(|to| self.send_topology(to, TopologyFrame::Drain(round)));
        is_done
    }

    /// A peer that links meanwhile has not heard the announcement, or its answer is lost.
    pub(super) fn announce_again(&mut self, peer: NodeKey) {
        let Some(change) = self.leaves.as_mut().map(|leaves| &mut leaves.change) else { return };
        if let Some(undrained) = &mut change.undrained {
            undrained.insert(peer);
            let round = change.round;
            self.send_topology(peer, TopologyFrame::Drain(round));
        }
    }

    /// Tells a peer that has linked again of the takeovers that it may have missed.
    pub(super) fn repeat_takeovers(&mut self, peer: NodeKey, now: Millis) {
        let change = self.leaves.as_ref().map(|leaves| &leaves.change);
        let change = change.filter(|change| change.is_announced(self.own.key(), now));
        self.registry.repeat_begun(peer, change.map_or(&[], |it| &it.begun), &mut self.fx);
    }

    /// Whether this new leaf is about to hear from a server which of its groups have members elsewhere.
    #[must_use]
    pub fn awaits_groups(&self, now: Millis) -> bool {
        let has_told = |server| {
            self.info(server).is_some_and(|info| self.regions.has_heard(info) == Some(true))
        };
        self.is_away_for_change(self.own.key(), now) && !self.servers().any(has_told)
    }

    /// Whether a node is out of reach only for a change, its own or this unit's, and so will be back in a moment.
    #[must_use]
    pub fn is_away_for_change(&self, node: NodeKey, now: Millis) -> bool {
        let is_announced = |unit| self.leaves.iter().any(|it| it.change.is_announced(unit, now));
        is_announced(node) || is_announced(self.own.key())
    }

    /// Closes all links, and refuses new ones until [`Self::unseal`]. Returns the peers that had a fast link.
    pub fn seal(&mut self, now: Now) -> Vec<NodeKey> {
        if let Some(leaves) = &mut self.leaves {
            (leaves.change.is_sealed, leaves.change.undrained) = (true, None);
            leaves.change.note_announced(self.own.key(), now.mono);
        }
        let linked = self.fx.peers(LinkKind::Fast).collect();
        self.receivers.push(&mut self.fx);
        self.close_links(|_, _| true, LinkRefusal::Changing, now);
        self.settle();
        linked
    }

    /// Makes this sealed unit a leaf if it is none, and a peer if it is one.
    pub fn change(&mut self, now: Now) {
        match self.is_own_leaf() {
            true => self.become_peer(now),
            false => self.become_leaf(now),
        }
        self.settle();
    }

    /// Links again.
    pub fn unseal(&mut self, now: Now) {
        if self.leaves.as_mut().is_some_and(|it| std::mem::take(&mut it.change.is_sealed)) {
            self.membership.redial_all(now.mono, &self.fx);
        }
    }

    /// Stores the change again, after a batch has failed.
    pub fn store_change(&mut self) {
        self.update_stored(|_| ());
        self.settle();
    }

    /// Whether this unit is a former leaf without the routes of its region, or a new leaf without a server.
    #[must_use]
    pub fn lacks_routes(&self) -> bool {
        self.leaves.as_ref().is_some_and(|leaves| leaves.topology.stored.lacks_routes)
    }

    /// It has them now.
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
            let (shape, version, region) = (Shape::Leaf, stored.version + 1, stored.region);
            *stored =
                StoredTopology { shape, version, region, lacks_routes: is_new, ..<_>::default() };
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

    pub(super) fn answers(&self, node: NodeKey) -> bool {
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

    /// A unit announces its change. Only a leaf's server has messages of it to pass on first.
    pub(super) fn begin_drain(&mut self, unit: NodeKey, round: u64, now: Millis) {
        let routes_for_it = self.own.role == Role::Regional && self.is_leaf(unit);
        let backlog = self.backlog().filter(|_| routes_for_it);
        let nodes = BTreeSet::from_iter(backlog.map(|(node, _)| node));
        let ends = nodes.into_iter().map(|node| (node, self.senders.ends(node))).collect();
        if let Some(leaves) = &mut self.leaves {
            leaves.change.note_announced(unit, now);
            let held_mark = if routes_for_it { leaves.transients.mark() } else { 0 };
            leaves.change.drains.insert(unit, Drain { round, ends, held_mark });
        }
    }

    #[inline]
    pub(super) fn answer_drains(&mut self) {
        let Some(leaves) = self.leaves.as_mut().filter(|it| !it.change.drains.is_empty()) else {
            return;
        };
        let (mut drains, now) = (std::mem::take(&mut leaves.change.drains), leaves.now.mono);
        drains.retain(|leaf, Drain { round, ends, held_mark }| {
            // The units of a region change at about the same time.
            let is_gone = |node| {
                !self.fx.established(node, LinkKind::Fast) && !self.is_away_for_change(node, now)
            };
            while ends
                .pop_if(|(node, ends)| is_gone(*node) || self.senders.reached(*node, ends))
                .is_some()
            {}
            let is_drained = ends.is_empty()
                && self.leaves.iter().all(|it| it.transients.has_passed(*held_mark, *leaf));
            if is_drained {
                self.send_topology(*leaf, TopologyFrame::Drained(*round));
            }
            !is_drained
        });
        self.leaves.iter_mut().for_each(|it| it.change.drains = std::mem::take(&mut drains));
    }
}
