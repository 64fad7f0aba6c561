//! Members that SWIM does not watch: [leaves](crate::leaves), and at a leaf all its members.
//!
//! Such a member is up while this node or a server has a link to it, and for [`ROSTER_GRACE`] after that.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::{Millis, NodeKey, Role};

use super::{Member, Membership};
use crate::config::NodeInfo;
use crate::effects::Effects;
use crate::limits::{MEMBERS_MAX, ROSTER_GRACE};
use crate::output::{LinkKind, Output};
use crate::wire::{Listing, Reach};

#[derive(Debug, Default)]
pub(super) struct Roster {
    /// Whether this node is a leaf.
    pub(super) is_leaf: bool,
    /// When members go down to which nobody has a link.
    pub(super) lapses: BTreeMap<NodeKey, Millis>,
    /// The earliest of these times, or one that has been withdrawn.
    due: Option<Millis>,
    /// The units to which this one has had a link of its own as a peer. As neighbours they are not untried.
    pub(super) reached: BTreeSet<NodeKey>,
    /// Members that have become leaves or peers since the core last asked.
    pub(super) changed: Vec<NodeKey>,
}

impl Roster {
    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.due
    }

    pub(super) fn lists(&self, member: &Member) -> bool {
        self.is_leaf || member.is_leaf
    }
}

impl Membership {
    /// Whether a node is a leaf. It may be this one.
    pub(crate) fn is_leaf(&self, node: NodeKey) -> bool {
        match self.members.get(&node) {
            Some(member) => member.is_leaf,
            None => self.roster.is_leaf && node == self.own.key(),
        }
    }

    /// Whether a member is none that SWIM watches.
    pub(crate) fn is_listed(&self, node: NodeKey) -> bool {
        self.members.get(&node).is_some_and(|member| self.roster.lists(member))
    }

    /// Whether this node keeps links to a member.
    pub(crate) fn keeps_link_to(&self, node: NodeKey) -> bool {
        self.members.get(&node).is_some_and(|member| self.is_peer(member))
    }

    pub(super) fn is_peer(&self, member: &Member) -> bool {
        let serves = |server: &NodeInfo, leaf: &NodeInfo| match server.role {
            Role::Regional | Role::Rsu => server.region == leaf.region,
            Role::Cloud => true,
        };
        match (&member.info, self.roster.is_leaf, member.is_leaf) {
            (_, false, false) => true,
            (Some(info), true, false) => serves(info, &self.own),
            (Some(info), false, true) => serves(&self.own, info),
            (None, ..) | (_, true, true) => false,
        }
    }

    /// Takes what a server says of a node. One that was decommissioned returns only if it is linked.
    pub(crate) fn take_listed(&mut self, listing: &Listing, now: Millis, fx: &mut Effects) {
        let Listing { info: Some(info), is_leaf, version, reach, .. } = listing else { return };
        let (key, is_leaf, is_linked) = (info.key(), *is_leaf, *reach != Reach::Unlinked);
        if !self.members.contains_key(&key) {
            let is_departed = self.has_departed(key) && !is_linked;
            if is_departed || self.members.len() >= MEMBERS_MAX {
                return;
            }
            let turn = self.departed.returns(key);
            let member = Member::new(info.node_id.clone(), info.mesh_addr, None);
            self.members.insert(key, Member { turn, is_leaf, ..member });
        }
        let is_later = self.members.get(&key).is_some_and(|known| known.version < *version);
        let has_changed = is_later && self.set_leaf(key, is_leaf, now, fx);
        let is_peer = self.keeps_link_to(key) || fx.established(key, LinkKind::Fast);
        let Some(member) = self.members.get_mut(&key).filter(|known| known.node_id == info.node_id)
        else {
            return;
        };
        let is_new = member.info.is_none();
        // A peer's handshake must find the log id that it had before.
        let is_news = !is_peer && member.info.as_ref() != Some(info);
        // It may never greet this node again.
        let earlier = member.info.as_ref().filter(|known| known.incarnation < info.incarnation);
        let has_new_region = earlier.is_some_and(|known| known.region != info.region);
        member.has_left &= !(is_linked && earlier.is_some());
        let takes_info = is_new || is_linked && (is_news || has_new_region);
        let has_moved = is_linked && member.addr != info.mesh_addr;
        if takes_info {
            member.info = Some(info.clone());
        }
        if takes_info && has_new_region && member.told {
            fx.push(Output::MemberUp(info.clone()));
        }
        if has_moved {
            member.addr = info.mesh_addr;
        }
        if is_later {
            member.version = *version;
        }
        if takes_info || has_moved || is_later {
            member.persist(fx);
        }
        if takes_info || has_moved || has_changed {
            self.drop_targets(key);
            self.want_links(key, now, fx);
        }
    }

    /// Says whether this node or a server has a link to a member.
    pub(crate) fn note_presence(
        &mut self,
        node: NodeKey,
        is_present: bool,
        now: Millis,
        fx: &mut Effects,
    ) {
        let Some(member) = self.members.get(&node).filter(|member| self.roster.lists(member))
        else {
            return;
        };
        if !is_present {
            if member.up {
                let lapse = *self.roster.lapses.entry(node).or_insert(now + ROSTER_GRACE);
                self.roster.due.get_or_insert(lapse);
            }
            return;
        }
        self.roster.lapses.remove(&node);
        if !member.up && !member.has_left {
            self.come_up(node, now, fx);
        }
    }

    /// A listed member says that it leaves. Its links, and the reports of them, last a moment longer.
    pub(super) fn listed_member_leaves(&mut self, node: NodeKey, now: Millis, fx: &mut Effects) {
        let Some(member) = self.members.get_mut(&node) else { return };
        member.has_left = true;
        let name = member.node_id.clone();
        self.on_down(&name, now, fx);
    }

    pub(super) fn end_lapses(&mut self, now: Millis, fx: &mut Effects) {
        if self.roster.due.is_none_or(|due| now < due) {
            return;
        }
        let lapsed = Vec::from_iter(self.roster.lapses.extract_if(.., |_, lapse| *lapse <= now));
        self.roster.due = self.roster.lapses.values().copied().min();
        for (node, _) in lapsed {
            if let Some(name) = self.members.get(&node).map(|member| member.node_id.clone()) {
                self.on_down(&name, now, fx);
            }
        }
    }

    /// Whether this node is a leaf with a link to one of its servers.
    pub(crate) fn has_uplink(&self, fx: &Effects) -> bool {
        self.roster.is_leaf && fx.routing.uplink.is_some()
    }

    /// Whether this node is a leaf that has no use for a link to a member.
    pub(crate) fn is_spare(&self, peer: NodeKey) -> bool {
        self.roster.is_leaf && !self.keeps_link_to(peer) && !self.is_neighbour(peer)
    }
}
