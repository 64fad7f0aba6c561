//! Follows members, and this node, as they become [leaves](crate::leaves) or cease to be.

use verge_model::{Millis, NodeKey, Role};

use super::Membership;
use crate::effects::Effects;
use crate::leaves::choice::Voter;

impl Membership {
    pub(crate) fn start_as_leaf(&mut self) {
        self.roster.is_leaf = true;
    }

    /// Makes this node a leaf or a peer. It has no established link, and meets every member anew.
    pub(crate) fn change_own(&mut self, is_leaf: bool, now: Millis, fx: &mut Effects) {
        self.roster.is_leaf = is_leaf;
        self.roster.lapses.clear();
        self.swim.restart(self.own.key().0 ^ now.0);
        for node in Vec::from_iter(self.members.keys().copied()) {
            self.set_neighbour(node, false, now, fx);
            self.on_down(&self.members[&node].node_id.clone(), now, fx);
        }
    }

    /// Dials all members that this node keeps links to, without the waits of earlier attempts.
    pub(crate) fn redial_all(&mut self, now: Millis, fx: &Effects) {
        self.came = now;
        for node in Vec::from_iter(self.members.keys().copied()) {
            self.refusals.clear(node);
            self.drop_targets(node);
            self.want_links(node, now, fx);
        }
    }

    /// Says whether a member is a leaf. Returns whether that is news.
    pub(super) fn set_leaf(
        &mut self,
        node: NodeKey,
        is_leaf: bool,
        now: Millis,
        fx: &mut Effects,
    ) -> bool {
        let Some(member) = self.members.get_mut(&node).filter(|it| it.is_leaf != is_leaf) else {
            return false;
        };
        member.is_leaf = is_leaf;
        member.vicinity.untie();
        member.persist(fx);
        self.roster.changed.push(node);
        if let Some(identity) = member.identity.take().filter(|_| is_leaf) {
            self.swim.declare_down(identity, now);
        }
        if !self.roster.is_leaf && !is_leaf {
            self.roster.lapses.remove(&node);
            // SWIM may have told of it while it was a leaf here.
            let alive = self.swim.members().find(|it| it.node_id.key() == node).cloned();
            alive.into_iter().for_each(|identity| self.on_up(identity, now, fx));
        }
        self.inquiries.end(node);
        self.refusals.clear(node);
        true
    }

    /// A member has said what it is. Returns whether its version is news.
    pub(crate) fn note_state(
        &mut self,
        Voter { node, is_leaf, stance, .. }: Voter,
        version: u64,
        now: Millis,
        fx: &mut Effects,
    ) -> bool {
        self.set_leaf(node, is_leaf, now, fx);
        let Some(member) = self.members.get_mut(&node) else { return false };
        let is_news = member.version != version;
        if is_news || member.stance != stance {
            (member.version, member.stance) = (version, stance);
            member.persist(fx);
        }
        is_news
    }

    /// The members that have become leaves or peers since the last call.
    pub(crate) fn take_changed(&mut self) -> Vec<NodeKey> {
        std::mem::take(&mut self.roster.changed)
    }

    pub(crate) fn version_of(&self, node: NodeKey) -> u64 {
        self.members.get(&node).map_or(0, |member| member.version)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = Voter> {
        self.members.iter().map(|(node, member)| Voter {
            node: *node,
            is_regional: member.info.as_ref().is_some_and(|info| info.role == Role::Regional),
            is_leaf: member.is_leaf,
            stance: member.stance,
        })
    }

    /// The regional nodes of this region among the members.
    pub(crate) fn servers(&self) -> impl Iterator<Item = NodeKey> {
        let near = self.infos().filter(|info| info.region == self.own.region);
        near.filter(|info| info.role == Role::Regional).map(|info| info.key())
    }
}
