//! Tracks the members of the mesh.
//!
//! A node is described by two sources. SWIM ([`foca`]) gives its name, address and liveness, and
//! the node's handshake gives the rest ([`NodeInfo`]). A node is reported up once both are known,
//! and down only when SWIM says so. Losing a link does not mark a node down.
//!
//! ```text
//! unknown ──join, SWIM, handshake──▶ known ──dialled until linked──▶ linked
//!                                      │ SWIM: alive, handshake done ──▶ MemberUp
//!                                      │ SWIM: down, or Leaving      ──▶ MemberDown; still dialled
//!                                      └ decommissioned, or overdue  ──▶ unknown
//! ```
//!
//! Known members are stored on disk and dialled at the next start. A node that restarts without its
//! join addresses therefore finds its mesh again, and a session's registry replicas do not depend
//! on which nodes are up.

mod addresses;
mod departed;
mod dialer;
mod hearsay;
mod identity;
mod introduction;
mod joining;
mod links;
mod member;
mod neighbours;
mod overdue;
mod refusals;
mod roster;
mod service;
mod state;
mod swim;
mod topology;
mod verdicts;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use verge_model::{Incarnation, Millis, NodeId, NodeKey, Role};
use verge_storage::record::MemberRecord;

use self::departed::Departed;
use self::dialer::{Dialer, Target};
use self::hearsay::Inquiries;
use self::identity::Identity;
pub(crate) use self::introduction::Introduction;
use self::joining::Joining;
use self::member::{Member, StoredMember};
use self::overdue::Patience;
use self::refusals::Refusals;
use self::roster::Roster;
pub use self::state::MemberState;
use self::swim::Swim;
use crate::config::{MeshConfig, NodeInfo};
use crate::crdt::sessions::Candidate;
use crate::effects::Effects;
use crate::limits::{ANNOUNCE_PERIOD, MEMBERS_MAX, QUARANTINE, RECONCILE_PERIOD};
use crate::output::{LinkKind, Output};
use crate::wire::Service;

/// How a refusal begins whose reason is that two nodes have one identity.
pub const TWINS: &str = "two nodes call themselves";

/// Whether two greetings of one name are of two nodes, and not of two lives of one: another data
/// directory, or no later incarnation of the same, at another address.
fn is_another(before: &NodeInfo, now: &NodeInfo) -> bool {
    let is_later = before.log_id == now.log_id && now.incarnation > before.incarnation;
    before.mesh_addr != now.mesh_addr && !is_later
}

/// A member as the admin API shows it.
#[derive(Debug, Clone, PartialEq)]
pub struct MemberSnapshot {
    /// Its name.
    pub node_id: NodeId,
    /// Where it was last known.
    pub addr: SocketAddr,
    /// Whether the mesh believes it is alive.
    pub up: bool,
    /// What the mesh believes of it, and since when.
    pub state: MemberState,
    /// When that began, as this node's monotonic clock has it; `None`: before it started.
    pub since: Option<Millis>,
    /// What it said of itself, once it greeted this node.
    pub info: Option<NodeInfo>,
    /// How it serves, if it said so since it last started.
    pub service: Option<Service>,
}

pub(crate) struct Membership {
    own: NodeInfo,
    swim: Swim,
    roster: Roster,
    dialer: Dialer,
    refusals: Refusals,
    members: BTreeMap<NodeKey, Member>,
    departed: Departed,
    patience: Patience,
    inquiries: Inquiries,
    joins: BTreeMap<SocketAddr, Join>,
    pub(crate) is_only_seed: bool,
    /// It joins host names, which may not have resolved yet.
    pub(crate) has_seed_names: bool,
    joining: Joining,
    quarantined: BTreeMap<NodeKey, Millis>,
    /// When this node last got its first link.
    came: Millis,
    announce_due: Millis,
    reconcile_due: Millis,
    left: bool,
    /// Packets for this peer go on a lane for now.
    reliable_to: Option<NodeKey>,
    packets_dropped: u64,
}

#[derive(Debug, Default)]
struct Join {
    /// Who answered there last.
    node: Option<NodeKey>,
    reported: Option<Millis>,
}

impl Membership {
    pub(crate) fn new(
        config: &MeshConfig,
        restored: Vec<MemberRecord>,
        now: Millis,
        seed: u64,
    ) -> Self {
        let own = config.info();
        let identity = Identity {
            node_id: own.node_id.clone(),
            addr: own.mesh_addr,
            incarnation: own.incarnation,
            renewal: 0,
        };
        let mut this = Self {
            swim: Swim::new(identity, seed),
            roster: Roster::default(),
            refusals: Refusals::default(),
            dialer: Dialer::new(seed.rotate_left(32)),
            members: BTreeMap::new(),
            departed: Departed::default(),
            patience: Patience::new(config.forget_after),
            inquiries: Inquiries::default(),
            joins: BTreeMap::new(),
            is_only_seed: config.join == [config.advertise],
            has_seed_names: false,
            joining: if restored.is_empty() { Joining::Alone } else { Joining::Done },
            quarantined: BTreeMap::new(),
            came: now,
            announce_due: now + ANNOUNCE_PERIOD,
            reconcile_due: now + RECONCILE_PERIOD,
            left: false,
            reliable_to: None,
            packets_dropped: 0,
            own,
        };
        let unlinked = Effects::default();
        for MemberRecord { node_id, body } in restored {
            if this.departed.restore(&node_id, &body) {
                continue;
            }
            let Ok((stored, rest)) = postcard::take_from_bytes(&body) else { continue };
            let StoredMember { addr, info } = stored;
            if node_id != this.own.node_id {
                let (turn, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
                let ((is_leaf, vicinity), rest) =
                    postcard::take_from_bytes(rest).unwrap_or_default();
                let (version, stance) = postcard::from_bytes(rest).unwrap_or_default();
                let member = Member::new(node_id.clone(), addr, info);
                let member = Member { turn, is_leaf, version, stance, vicinity, ..member };
                this.members.insert(node_id.key(), member);
                this.want_links(node_id.key(), now, &unlinked);
            }
        }
        for addr in config.join.iter().filter(|addr| **addr != config.advertise) {
            this.joins.insert(*addr, Join::default());
            this.dialer.want(Target::Join(*addr), now);
        }
        this
    }

    /// A link is there; who it is will be said in the greeting.
    pub(crate) fn attached(&mut self, peer: &NodeId, addr: SocketAddr) {
        if let Some(join) = self.joins.get_mut(&addr) {
            join.node = Some(peer.key());
        }
    }

    /// A fast link has completed its TLS handshake.
    pub(crate) fn note_attempt(&mut self, peer: NodeKey, now: Millis) {
        if self.members.contains_key(&peer) || self.joins.values().any(|it| it.node == Some(peer)) {
            self.refusals.note_link(peer, now);
        }
    }

    /// Whether the peer can be told from all others.
    pub(crate) fn check_name(&self, peer: &NodeId) -> Result<(), String> {
        if *peer == self.own.node_id {
            return Err("the address leads back here, or another node has this node's name".into());
        }
        let known = self.members.get(&peer.key()).map(|member| &member.node_id);
        let own = (peer.key() == self.own.key()).then_some(&self.own.node_id);
        match known.or(own).filter(|other| *other != peer) {
            Some(other) => {
                Err(format!("the name '{peer}' has the same key as '{other}': rename the newer"))
            }
            None => Ok(()),
        }
    }

    /// Why the peer may not be talked to, if so.
    pub(crate) fn check(&self, peer: &NodeId, info: &NodeInfo) -> Result<(), String> {
        if info.node_id != *peer {
            return Err(format!(
                "its certificate names '{peer}', but it calls itself '{}'",
                info.node_id
            ));
        }
        let Some(known) = self.members.get(&peer.key()) else {
            return if self.members.len() < MEMBERS_MAX {
                Ok(())
            } else {
                Err(format!("the mesh has {MEMBERS_MAX} members already"))
            };
        };
        match &known.info {
            Some(before) if known.up && is_another(before, info) => Err(format!(
                "{TWINS} '{peer}', at {} and {}: stop one of the two, and give each node a \
                 certificate of its own",
                before.mesh_addr, info.mesh_addr
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// The peer greeted and was accepted.
    pub(crate) fn greeted(
        &mut self,
        info: &NodeInfo,
        is_leaf: bool,
        now: Millis,
        fx: &mut Effects,
    ) {
        let key = info.key();
        self.inquiries.end(key);
        self.set_leaf(key, is_leaf, now, fx);
        let departed = &mut self.departed;
        let member = self.members.entry(key).or_insert_with(|| {
            let turn = departed.returns(key);
            Member { turn, is_leaf, ..Member::new(info.node_id.clone(), info.mesh_addr, None) }
        });
        let addr = member.addr_after(info);
        let changed = member.info.as_ref() != Some(info) || member.addr != addr;
        member.has_left = false;
        let is_peers_link = !self.roster.is_leaf && fx.is_direct(key, LinkKind::Fast);
        if is_peers_link && self.roster.reached.len() < MEMBERS_MAX {
            self.roster.reached.insert(key);
        }
        let is_first_link = member.vicinity.note_link();
        if member.info.as_ref().is_some_and(|before| before.incarnation != info.incarnation) {
            // A node that was emptied serves again when it has started again.
            member.service = None;
        }
        member.info = Some(info.clone());
        member.addr = addr;
        if changed || is_first_link {
            member.persist(fx);
        }
        if member.up && (changed || !member.told) {
            member.told = true;
            fx.push(Output::MemberUp(info.clone()));
        }
        if !member.up
            && !self.left
            && !self.roster.lists(member)
            && fx.established(key, LinkKind::Fast)
        {
            let to = Identity::unknown(info.node_id.clone(), info.mesh_addr);
            self.swim.announce(to, now);
        }
        self.note_link(key, now, fx);
        self.want_links(key, now, fx);
        self.pump(now, fx);
    }

    /// A link is gone.
    pub(crate) fn link_down(&mut self, peer: NodeKey, now: Millis, fx: &Effects) {
        self.want_links(peer, now, fx);
        self.join_again(peer, now);
    }

    /// A peer knows this life or a later one of this node; returns whether it is a later one.
    pub(crate) fn hear_of_self(&mut self, known: Incarnation, now: Millis) -> bool {
        let later = known > self.own.incarnation;
        if later {
            self.swim.outrank(known, now);
        }
        later
    }

    pub(crate) fn handle_timeout(&mut self, now: Millis, fx: &mut Effects) {
        self.quarantined.retain(|_, until| *until > now);
        self.swim.handle_timeout(now);
        self.end_lapses(now, fx);
        while let Some(dead) = self.inquiries.poll_dead(now) {
            self.swim.declare_down(dead, now);
        }
        if self.announce_due <= now {
            self.announce_due = now + ANNOUNCE_PERIOD;
            self.announce_to_linked(now, fx);
        }
        if self.reconcile_due <= now {
            self.reconcile_due = now + RECONCILE_PERIOD;
            self.reconcile(now, fx);
        }
        self.pump(now, fx);
        self.dial_due(now, fx);
        self.review_joining(now);
    }

    pub(crate) fn poll_timeout(&self) -> Millis {
        let own = self.announce_due.min(self.reconcile_due);
        let others = [
            self.swim.poll_timeout(),
            self.dialer.poll_timeout(),
            self.inquiries.poll_timeout(),
            self.roster.poll_timeout(),
        ];
        others.into_iter().flatten().fold(own, Millis::min)
    }

    /// A peer says it leaves.
    pub(crate) fn handle_leaving(&mut self, peer: NodeKey, now: Millis, fx: &mut Effects) {
        let member = self.members.get_mut(&peer);
        let identity = member.and_then(|member| {
            member.standing.says_good_bye();
            member.identity.clone()
        });
        if let Some(identity) = identity {
            self.swim.declare_down(identity, now);
            self.pump(now, fx);
        }
        if self.is_listed(peer) {
            self.listed_member_leaves(peer, now, fx);
        }
    }

    /// A peer has heard that this node is suspected, or down. It lives, and says so on the link, where nothing is lost.
    pub(crate) fn handle_suspected(
        &mut self,
        peer: NodeKey,
        update: &[u8],
        now: Millis,
        fx: &mut Effects,
    ) {
        let takes_part = !self.left && !self.roster.is_leaf;
        let Some(member) = self.members.get(&peer).filter(|_| takes_part) else { return };
        let to = Identity::unknown(member.node_id.clone(), member.addr);
        self.swim.refute(update, now);
        self.swim.announce(to, now);
        self.reliable_to = Some(peer);
        self.pump(now, fx);
        self.reliable_to = None;
    }

    pub(crate) fn leave(&mut self, now: Millis, fx: &mut Effects) {
        self.left = true;
        self.swim.leave(now);
        self.pump(now, fx);
    }

    fn drop_targets(&mut self, node: NodeKey) {
        for kind in LinkKind::ALL {
            self.dialer.drop_target(Target::Member(node, kind));
        }
    }

    pub(crate) fn quarantine(&mut self, peer: NodeKey, now: Millis) {
        self.quarantined.insert(peer, now + QUARANTINE);
    }

    pub(crate) fn is_quarantined(&self, peer: NodeKey, now: Millis) -> bool {
        self.quarantined.get(&peer).is_some_and(|until| *until > now)
    }

    /// How many other nodes are known.
    pub(crate) fn others(&self) -> usize {
        self.members.len()
    }

    /// The nodes of this region that hold its routes and may be registry replicas: all but leaves.
    pub(crate) fn candidates(&self) -> Vec<Candidate> {
        let mut all = self.brokers();
        all.retain(|candidate| !self.is_leaf(candidate.node));
        all
    }

    /// The nodes of this region that hold sessions, this one included.
    pub(crate) fn brokers(&self) -> Vec<Candidate> {
        self.infos()
            .chain([&self.own])
            .filter(|info| info.serves_clients() && info.region == self.own.region)
            .map(|info| Candidate { node: info.key(), regional: info.role == Role::Regional })
            .collect()
    }

    /// The greatest incarnation ever heard of a node.
    pub(crate) fn known_incarnation(&self, node: NodeKey) -> Incarnation {
        let Some(member) = self.members.get(&node) else { return 0 };
        let swim = member.identity.as_ref().map_or(0, |identity| identity.incarnation);
        swim.max(member.info.as_ref().map_or(0, |info| info.incarnation))
    }

    pub(crate) fn info(&self, node: NodeKey) -> Option<&NodeInfo> {
        self.members.get(&node)?.info.as_ref()
    }

    /// Members that are alive.
    pub(crate) fn up(&self) -> Vec<NodeKey> {
        self.members.iter().filter(|(_, member)| member.up).map(|(key, _)| *key).collect()
    }

    /// What all known members said of themselves.
    pub(crate) fn infos(&self) -> impl Iterator<Item = &NodeInfo> {
        self.members.values().filter_map(|member| member.info.as_ref())
    }

    pub(crate) fn is_up(&self, node: NodeKey) -> bool {
        self.members.get(&node).is_some_and(|member| member.up)
    }

    pub(crate) fn snapshot(&self) -> Vec<MemberSnapshot> {
        let of = |member: &Member| MemberSnapshot {
            node_id: member.node_id.clone(),
            addr: member.addr,
            up: member.up,
            state: member.standing.state(),
            since: member.standing.since(),
            info: member.info.clone(),
            service: member.service,
        };
        self.members.values().map(of).collect()
    }

    pub(crate) fn packets_dropped(&self) -> u64 {
        self.packets_dropped
    }

    pub(crate) fn packets_refused(&self) -> u64 {
        self.swim.errors()
    }
}
