//! Tells peers what this node is, and follows what they are and what they [choose](crate::leaves::choice).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use verge_model::{Incarnation, Millis, NodeKey, Now, Role};
use verge_storage::Batch;

use super::MeshCore;
use crate::config::NodeInfo;
use crate::effects::LinkState;
use crate::leaves::choice::{self, Obstacle, Stance, Verdict, Voter};
use crate::leaves::stored::{Shape, StoredTopology};
use crate::limits::MEMBERS_MAX;
use crate::output::{Lane, LinkKind, Output};
use crate::wire::{Frame, Mode, TopologyFrame};

/// How long a leaf keeps a link that it has no use for, so that a node that joins there learns of the servers.
const SPARE_LINK_KEPT: Duration = Duration::from_secs(2);

/// A disk's versions begin above those of every earlier disk of its node.
const VERSIONS_A_LIFE: u64 = 1 << 16;

/// Why a link does not suit the topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum LinkRefusal {
    #[error("the unit is changing between leaf and peer, and links again in a moment")]
    Changing,
    #[error("a leaf links only to the servers of its region and to its neighbours")]
    Spare,
    #[error(
        "a node of a release before 742e8a18, or with mesh.wire_max = 1, cannot link: upgrade it through 742e8a18, without that key"
    )]
    Release,
}

#[derive(Debug)]
pub(super) struct Topology {
    chosen: Stance,
    pub(super) stored: StoredTopology,
    /// What keeps the mesh from having leaves, by the members that this node knows.
    obstacle: Option<Obstacle>,
    /// What each linked server of this unit has said.
    verdicts: BTreeMap<NodeKey, Verdict>,
    /// Whether this unit is to become a leaf if it is none, or a peer if it is one.
    pub(super) wants_change: bool,
    /// Whether all units are leaves, as far as this server knows.
    pub(super) has_only_leaves: bool,
    /// Whether it would know of its region's servers.
    has_heard: bool,
    /// Whether this leaf has had no server among its members since it last linked to one.
    pub(super) is_orphan: bool,
    /// What this node has greeted with on links that are not established yet.
    greetings: BTreeMap<(NodeKey, LinkKind), Mode>,
    /// At a server, the units that have changed, and have yet to say their version.
    unversioned: BTreeSet<NodeKey>,
    spare_links_end: Option<Millis>,
}

impl Topology {
    pub(super) fn new(
        chosen: Stance,
        mut stored: StoredTopology,
        incarnation: Incarnation,
        batch: &mut Batch,
    ) -> Self {
        if stored.shape == Shape::New && chosen == Stance::Full {
            stored.shape = Shape::Peer;
        }
        if stored.version == 0 {
            stored.version = u64::from(incarnation).saturating_mul(VERSIONS_A_LIFE);
            stored.store(batch);
        }
        let (verdicts, greetings, unversioned) = Default::default();
        Self {
            chosen,
            stored,
            obstacle: Some(Obstacle::Behind),
            verdicts,
            wants_change: false,
            has_only_leaves: false,
            has_heard: stored.is_leaf(),
            is_orphan: false,
            greetings,
            unversioned,
            spare_links_end: None,
        }
    }

    fn stance(&self) -> Stance {
        let is_upgraded = self.chosen == Stance::Open && self.stored.is_upgraded;
        if is_upgraded { Stance::Upgraded } else { self.chosen }
    }

    /// Whether this is a unit that has changed from leaf to peer on this disk.
    pub(super) fn was_leaf(&self) -> bool {
        !self.stored.is_leaf() && !self.stored.version.is_multiple_of(VERSIONS_A_LIFE)
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.spare_links_end
    }
}

/// The topology as one node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopologyView {
    /// Whether this node is a leaf.
    pub is_leaf: bool,
    /// The units among the members and this node that are leaves.
    pub leaves: usize,
    /// Those that link to all nodes.
    pub peers: usize,
    /// What keeps units from becoming leaves, or this leaf from becoming a peer.
    pub obstacle: Option<Obstacle>,
}

impl MeshCore {
    /// `None` if this node cannot take part in a mesh with leaves.
    #[must_use]
    pub fn topology(&self) -> Option<TopologyView> {
        let topology = &self.leaves.as_ref()?.topology;
        let units = self.membership.infos().chain([&self.own]).filter(|it| it.role == Role::Rsu);
        let (leaves, peers): (Vec<_>, Vec<_>) =
            units.map(NodeInfo::key).partition(|unit| self.is_leaf(*unit));
        let is_away = |unit: &&NodeKey| !self.membership.is_up(**unit);
        let obstacle = match self.own.role {
            Role::Rsu if topology.wants_change => self.change_obstacle(),
            Role::Rsu if self.is_own_leaf() => {
                self.servers().next().is_none().then_some(Obstacle::NoServer)
            }
            Role::Rsu => self.obstacle_to_leaf(),
            Role::Regional | Role::Cloud => {
                topology.obstacle.or(peers.iter().find(is_away).copied().map(Obstacle::Away))
            }
        };
        let is_leaf = self.is_own_leaf();
        Some(TopologyView { is_leaf, leaves: leaves.len(), peers: peers.len(), obstacle })
    }

    /// The operator has changed what [`Self::use_leaves`] was given.
    pub fn choose_topology(&mut self, chosen: Stance) {
        let Some(leaves) = &mut self.leaves else { return };
        if std::mem::replace(&mut leaves.topology.chosen, chosen) != chosen {
            self.review_topology();
            Vec::from_iter(self.fx.peers(LinkKind::Fast))
                .into_iter()
                .for_each(|to| self.tell_state(to));
        }
    }

    /// What this node would greet with now.
    pub(super) fn mode(&self) -> Mode {
        let Some(leaves) = &self.leaves else { return Mode::Peer };
        let (topology, on_demand) = (&leaves.topology, self.settings.can_fetch());
        match topology.stored.shape {
            Shape::New => Mode::New { on_demand },
            Shape::Leaf => Mode::Leaf { on_demand },
            Shape::Peer if self.own.role != Role::Rsu && topology.obstacle.is_none() => {
                Mode::Inviting
            }
            Shape::Peer => Mode::Peer,
        }
    }

    pub(super) fn note_greeting(&mut self, peer: NodeKey, kind: LinkKind) {
        let mode = self.mode();
        self.leaves.iter_mut().for_each(|it| _ = it.topology.greetings.insert((peer, kind), mode));
    }

    /// What this node has greeted with. On a relayed link that cannot have changed.
    pub(super) fn take_greeting(&mut self, peer: NodeKey, kind: LinkKind) -> Mode {
        let sent = self.leaves.as_mut().and_then(|it| it.topology.greetings.remove(&(peer, kind)));
        sent.unwrap_or_else(|| self.mode())
    }

    pub(super) fn check_modes(&self, ours: Mode, theirs: Mode) -> Result<(), LinkRefusal> {
        let is_leaf = self.mode().is_leaf_to(theirs);
        if self.is_sealed() || is_leaf != ours.is_leaf_to(theirs) {
            Err(LinkRefusal::Changing)
        } else {
            Ok(())
        }
    }

    /// A new unit accepts its first link.
    pub(super) fn take_first_shape(&mut self, theirs: Mode, now: Now) {
        let Some(topology) = self.leaves.as_mut().map(|leaves| &mut leaves.topology) else {
            return;
        };
        if topology.stored.shape == Shape::New && theirs.invites() {
            self.become_leaf(now);
        } else if topology.stored.shape == Shape::New {
            topology.stored.shape = Shape::Peer;
            topology.stored.store(&mut self.fx.batch);
        }
    }

    /// A link to `peer` is established.
    pub(super) fn review_spare_links(&mut self, peer: NodeKey, now: Now) {
        match self.leaves.as_mut().filter(|_| self.membership.is_spare(peer)) {
            Some(leaves) => leaves.topology.spare_links_end = Some(now.mono + SPARE_LINK_KEPT),
            None => self.close_spare_links(now),
        }
    }

    /// Closes the links by which a leaf has joined, once it has its own servers, and those to former neighbours.
    pub(super) fn close_spare_links(&mut self, now: Now) {
        if self.membership.has_uplink(&self.fx) {
            self.close_links(|core, peer| core.membership.is_spare(peer), LinkRefusal::Spare, now);
        }
    }

    /// A link that is not established yet is judged when its handshake comes.
    pub(super) fn close_links(
        &mut self,
        goes: impl Fn(&Self, NodeKey) -> bool,
        why: LinkRefusal,
        now: Now,
    ) {
        let names = self.greeted.values().filter(|info| goes(self, info.key()));
        for name in Vec::from_iter(names.map(|info| info.node_id.clone())) {
            for kind in LinkKind::ALL {
                if self.fx.link(name.key(), kind) != LinkState::Down {
                    self.end_link(name.key(), kind, now);
                    self.fx.push(Output::Refused {
                        peer: name.clone(),
                        kind,
                        reason: why.to_string(),
                    });
                }
            }
        }
    }

    pub(super) fn topology_timeout(&mut self, now: Now) {
        let Some(topology) = self.leaves.as_mut().map(|leaves| &mut leaves.topology) else {
            return;
        };
        let is_behind = topology.obstacle == Some(Obstacle::Behind);
        if topology.spare_links_end.take_if(|end| *end <= now.mono).is_some() {
            self.close_spare_links(now);
            self.drop_strangers(now.mono);
        }
        if is_behind {
            self.review_topology();
        }
        self.settings.drop_retired();
    }

    /// A fast link is established, and the peer has its roster.
    pub(super) fn topology_link_up(&mut self, peer: NodeKey) {
        if self.leaves.is_none() {
            return;
        }
        if self.may_reshape(peer) {
            self.review_topology();
        }
        self.tell_state(peer);
        self.announce_again(peer);
        let server = self.greeted.get(&peer).filter(|info| info.role == Role::Regional);
        let is_unlike = |unit: &&NodeInfo| {
            unit.role == Role::Rsu
                && server.is_some_and(|server| server.region == unit.region)
                && self.is_leaf(unit.key()) != self.is_own_leaf()
        };
        if server.is_none() || !self.own.serves_clients() {
            return;
        }
        let unlike = Vec::from_iter(self.membership.infos().filter(is_unlike).map(NodeInfo::key));
        if !unlike.is_empty() {
            self.send_topology(peer, TopologyFrame::Unlike(unlike));
        }
    }

    pub(super) fn topology_link_down(&mut self, peer: NodeKey) {
        self.release_behind(peer, None);
        let Some(leaves) = &mut self.leaves else { return };
        leaves.change.link_down(peer);
        if leaves.topology.verdicts.remove(&peer).is_some() {
            if leaves.topology.stored.lacks_routes {
                self.sources.begin_again();
            }
            self.review_topology();
        }
    }

    pub(super) fn take_topology_frame(
        &mut self,
        peer: NodeKey,
        lane: Lane,
        frame: TopologyFrame,
        now: Millis,
    ) {
        let is_own_server = self.is_own_server(peer) && self.accepts_relay(peer);
        let is_unit = self.greeted.get(&peer).is_some_and(|info| info.role == Role::Rsu);
        let stays_leaf = self.must_stay_leaf(peer);
        let Some(leaves) = &mut self.leaves else { return };
        match frame {
            TopologyFrame::State { stance, is_leaf, version, verdict } => {
                leaves.topology.has_heard = true;
                if is_own_server {
                    leaves.topology.verdicts.insert(peer, verdict);
                }
                let is_leaf = is_leaf && is_unit || stays_leaf;
                let voter = Voter { node: peer, is_regional: false, is_leaf, stance };
                let is_news = self.membership.note_state(voter, version, now, &mut self.fx);
                let has_changed = leaves.topology.unversioned.remove(&peer);
                self.follow_changed_members(now);
                if has_changed {
                    // A neighbour that was told of it with the earlier version still takes it for a peer.
                    self.pair_again(peer);
                    self.announce_change(peer);
                } else if is_news && is_unit && self.serves_leaves() {
                    self.list_to_all(peer);
                }
                if self.may_reshape(peer) {
                    self.review_topology();
                }
            }
            TopologyFrame::Unlike(units) if self.own.role == Role::Regional => {
                let differs = |unit: &NodeKey| {
                    self.membership.info(*unit).is_some()
                        && self.is_leaf(*unit) == self.is_leaf(peer)
                };
                self.list(peer, units.into_iter().take(MEMBERS_MAX).filter(differs).collect());
            }
            TopologyFrame::Drain(round) if is_unit => self.begin_drain(peer, round, now),
            TopologyFrame::Drained(round) => leaves.change.note_drained(peer, round),
            TopologyFrame::PassOn(leaf) if is_unit => self.take_pass_on(peer, leaf, now),
            TopologyFrame::PassedOn(leaf) => self.release_behind(peer, Some(leaf)),
            TopologyFrame::Pause(round) if is_unit => self.take_pause(peer, lane, round, now),
            TopologyFrame::Paused(round) => leaves.transients.note_paused(peer, lane, round),
            TopologyFrame::Unlike(_)
            | TopologyFrame::Drain(_)
            | TopologyFrame::PassOn(_)
            | TopologyFrame::Pause(_) => {
                self.counters.frames_stray += 1;
            }
        }
    }

    /// Follows the members that have become leaves or peers.
    pub(super) fn follow_changed_members(&mut self, now: Millis) {
        for node in self.membership.take_changed() {
            let (is_leaf, is_own_leaf) = (self.is_leaf(node), self.is_own_leaf());
            let Some(leaves) = &mut self.leaves else { return };
            leaves.contacts.note_changed(node);
            if self.own.role == Role::Regional {
                leaves.topology.unversioned.insert(node);
            }
            if is_leaf && is_own_leaf {
                // A relayed link does not end with the node's other links.
                leaves.topology.spare_links_end.get_or_insert(now + SPARE_LINK_KEPT);
            }
            if is_leaf {
                // It has emptied its logs for this node, and needs none of its routes.
                self.own_routes.forget(node);
                self.drop_log_if_far_leaf(node);
                self.regions.logs().for_each(|routes| routes.forget(node));
                self.registry.note_leaf(node);
                self.sweeps.forget(node);
            } else if is_own_leaf {
                self.replicas.forget(node, &mut self.fx);
            } else {
                leaves.contacts.clear_reports(node);
            }
            self.unswept.clear();
            self.flushes.touch();
            self.refresh_homes();
            self.place_contact(node);
            self.review_reach(node);
            self.pair_again(node);
            self.announce_change(node);
            self.membership.link_down(node, now, &self.fx);
            if self.serves_leaves() {
                self.review_topology();
            }
            if self.relays && self.is_away_for_change(node, now) {
                self.relay_due = now;
            }
        }
    }

    /// A server tells all that one of its units has changed. No leaf must get the answer to a flush before that.
    fn announce_change(&mut self, unit: NodeKey) {
        let Some(of) = self.membership.info(unit).filter(|it| it.region == self.own.region) else {
            return;
        };
        let is_told = |to: &NodeKey| {
            let concerns = |to: &NodeInfo| !self.is_leaf(to.key()) || to.region == of.region;
            let info = self.greeted.get(to).filter(|info| info.serves_clients());
            *to != unit && self.serves_leaves() && info.is_some_and(concerns)
        };
        for to in Vec::from_iter(self.fx.peers(LinkKind::Fast).filter(is_told)) {
            self.list(to, vec![unit]);
        }
    }

    /// Whether news of a node may change the homes or the topology. That of a leaf cannot at a server that has
    /// chosen leaves, and comes by the thousand.
    pub(super) fn may_reshape(&self, node: NodeKey) -> bool {
        !(self.has_chosen_leaves() && self.serves_leaves() && self.membership.is_leaf(node))
    }

    pub(super) fn has_chosen_leaves(&self) -> bool {
        self.leaves.as_ref().is_some_and(|it| it.topology.obstacle.is_none())
    }

    /// The members, their stances or the verdicts may have changed.
    pub(super) fn review_topology(&mut self) {
        let Some(topology) = self.leaves.as_ref().map(|leaves| &leaves.topology) else { return };
        let own = Voter {
            node: self.own.key(),
            is_regional: self.own.role == Role::Regional,
            is_leaf: self.is_own_leaf(),
            stance: topology.stance(),
        };
        let voters = Vec::from_iter([own].into_iter().chain(self.membership.voters()));
        let obstacle = choice::obstacle(&voters, self.is_joining());
        let is_news = Verdict::of(obstacle) != Verdict::of(topology.obstacle);
        self.leaves.iter_mut().for_each(|leaves| leaves.topology.obstacle = obstacle);
        self.review_capacity(obstacle.is_none());
        let wants_change = match self.own.role {
            Role::Rsu if own.is_leaf => self.wants_to_be_peer(),
            Role::Rsu => self.obstacle_to_leaf().is_none(),
            Role::Regional | Role::Cloud => false,
        };
        let is_orphan = own.is_leaf && self.servers().next().is_none();
        if let Some(leaves) = &mut self.leaves {
            leaves.topology.wants_change = wants_change;
            leaves.topology.is_orphan |= is_orphan;
        }
        if is_news && own.is_regional {
            let is_own_unit = |it: &&NodeInfo| it.role == Role::Rsu && it.region == self.own.region;
            let units = self.greeted.values().filter(is_own_unit).map(NodeInfo::key);
            Vec::from_iter(units).into_iter().for_each(|unit| self.tell_state(unit));
        }
    }

    /// Only a server can tell a leaf all routes, so one that has lost its last server waits for another.
    fn wants_to_be_peer(&self) -> bool {
        self.leaves.as_ref().map(|leaves| &leaves.topology).is_some_and(|topology| {
            let is_new = topology.stored.lacks_routes && topology.has_heard;
            topology.chosen == Stance::Full && !self.must_stay_leaf(self.own.key())
                || topology.verdicts.values().any(|verdict| *verdict == Verdict::Full)
                || is_new && self.membership.servers().next().is_none()
        })
    }

    fn obstacle_to_leaf(&self) -> Option<Obstacle> {
        let topology = &self.leaves.as_ref()?.topology;
        let dissent = |server| match topology.verdicts.get(&server) {
            Some(Verdict::Leaves) => None,
            Some(Verdict::Full | Verdict::Unchanged) => Some(Obstacle::Server(server)),
            None => Some(Obstacle::Away(server)),
        };
        (topology.chosen == Stance::Full)
            .then_some(Obstacle::Key(self.own.key()))
            .or_else(|| self.membership.servers().next().is_none().then_some(Obstacle::NoServer))
            .or(topology.obstacle)
            .or_else(|| self.membership.servers().find_map(dissent))
    }

    fn tell_state(&mut self, to: NodeKey) {
        let Some(topology) = self.leaves.as_ref().map(|leaves| &leaves.topology) else { return };
        let state = TopologyFrame::State {
            stance: topology.stance(),
            is_leaf: topology.stored.is_leaf(),
            version: topology.stored.version,
            verdict: Verdict::of(topology.obstacle),
        };
        self.send_topology(to, state);
    }

    pub(super) fn send_topology(&mut self, to: NodeKey, frame: TopologyFrame) {
        self.fx.send(to, Lane::Control, &Frame::Topology(frame));
    }
}
