//! The members that are [neighbours](crate::leaves::pairs) of this leaf, and what a server knows to choose them.
//!
//! Most units cannot reach each other, and each attempt costs some kilobytes of a metered link. So a neighbour
//! that has never answered is dialled twice, and then seldom.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_model::{Millis, NodeKey};

use super::dialer::Waits;
use super::{Member, Membership};
use crate::effects::Effects;
use crate::leaves::pairs::Unit;
use crate::limits::NEIGHBOURS_MAX;

const FIRST_RETRY: Waits = Waits { min: Duration::from_secs(4), max: Duration::from_secs(4) };
const UNTRIED: Waits = Waits { min: Duration::from_secs(3_600), max: Duration::from_secs(86_400) };

/// The longest wait for a neighbour that has answered before, while servers tell when it is back.
const WAIT_WITH_UPLINK_MAX: Duration = Duration::from_secs(3_600);

/// What is stored of a leaf beyond its greeting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Vicinity {
    /// At a server, how many neighbours it takes.
    neighbours_max: Option<u8>,
    /// At a leaf.
    tie: Option<Tie>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Tie {
    /// A neighbour to which there has been no link.
    Untried,
    Proven,
}

impl Vicinity {
    pub(super) fn is_neighbour(self) -> bool {
        self.tie.is_some()
    }

    pub(super) fn is_untried(self) -> bool {
        self.tie == Some(Tie::Untried)
    }

    pub(super) fn untie(&mut self) {
        self.tie = None;
    }

    /// Returns whether this is a neighbour's first link.
    pub(super) fn note_link(&mut self) -> bool {
        let is_first = self.is_untried();
        self.tie = self.tie.map(|_| Tie::Proven);
        is_first
    }

    /// How a neighbour is dialled after so many attempts.
    pub(super) fn waits(self, attempts: u32, has_uplink: bool) -> Option<Waits> {
        Some(match self.tie? {
            Tie::Untried if attempts == 0 => FIRST_RETRY,
            Tie::Untried => UNTRIED,
            Tie::Proven if has_uplink => Waits { max: WAIT_WITH_UPLINK_MAX, ..Waits::USUAL },
            Tie::Proven => Waits::USUAL,
        })
    }
}

impl Membership {
    pub(crate) fn is_neighbour(&self, node: NodeKey) -> bool {
        self.members.get(&node).is_some_and(|member| member.vicinity.is_neighbour())
    }

    pub(crate) fn neighbours(&self) -> impl Iterator<Item = NodeKey> {
        let all = self.members.iter().filter(|_| self.roster.is_leaf);
        all.filter(|(_, member)| member.vicinity.is_neighbour()).map(|(node, _)| *node)
    }

    /// Makes a leaf among the members a neighbour, or ends that.
    pub(crate) fn set_neighbour(
        &mut self,
        node: NodeKey,
        is_so: bool,
        now: Millis,
        fx: &mut Effects,
    ) {
        let changes =
            |member: &&mut Member| member.is_leaf && member.vicinity.is_neighbour() != is_so;
        let Some(member) = self.members.get_mut(&node).filter(changes) else { return };
        let is_linked = fx.established(node, crate::output::LinkKind::Fast)
            || self.roster.reached.contains(&node);
        member.vicinity.tie = is_so.then_some(if is_linked { Tie::Proven } else { Tie::Untried });
        member.persist(fx);
        self.drop_targets(node);
        self.want_links(node, now, fx);
    }

    /// The servers are gone, so nobody tells any more when a neighbour is back.
    pub(crate) fn redial_neighbours(&mut self, now: Millis, fx: &Effects) {
        let is_proven = |node: &NodeKey| !self.members[node].vicinity.is_untried();
        for node in Vec::from_iter(self.neighbours().filter(is_proven)) {
            self.drop_targets(node);
            self.want_links(node, now, fx);
        }
    }

    /// The units among this leaf's members to which it keeps no link.
    pub(crate) fn strangers(&self) -> Vec<NodeKey> {
        let units = self.members.iter().filter(|(_, member)| member.is_one_of_many());
        units.map(|(node, _)| *node).filter(|node| self.is_spare(*node)).collect()
    }

    /// Takes one of those out of the members. It is not decommissioned.
    pub(crate) fn remove_stranger(&mut self, node: NodeKey, now: Millis, fx: &mut Effects) {
        let Some(name) = self.members.get(&node).map(|member| member.node_id.clone()) else {
            return;
        };
        self.on_down(&name, now, fx);
        self.members.remove(&node);
        self.drop_targets(node);
        self.refusals.clear(node);
        fx.batch.delete_member(node);
    }

    pub(crate) fn neighbours_max(&self, leaf: NodeKey) -> Option<u8> {
        self.members.get(&leaf)?.vicinity.neighbours_max
    }

    /// Returns whether that is news.
    pub(crate) fn note_neighbours_max(
        &mut self,
        leaf: NodeKey,
        count: u8,
        fx: &mut Effects,
    ) -> bool {
        let count = Some(count.min(NEIGHBOURS_MAX));
        let changes = |member: &&mut Member| member.vicinity.neighbours_max != count;
        let Some(member) = self.members.get_mut(&leaf).filter(changes) else { return false };
        member.vicinity.neighbours_max = count;
        member.persist(fx);
        true
    }

    /// The leaves of this region that have said how many neighbours they take.
    pub(crate) fn units(&self) -> impl Iterator<Item = Unit<'_>> {
        self.members.values().filter(|member| member.is_leaf).filter_map(|member| {
            let info = member.info.as_ref().filter(|info| info.region == self.own.region)?;
            Some(Unit { info, neighbours_max: member.vicinity.neighbours_max? })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::dialer::{Dialer, Target};
    use super::*;

    #[test]
    fn a_neighbour_that_never_answers_is_dialled_about_once_a_day() {
        let vicinity = Vicinity { neighbours_max: None, tie: Some(Tie::Untried) };
        let (mut dialer, mut times) = (Dialer::new(1), Vec::new());
        dialer.want(Target::Member(NodeKey(1), crate::output::LinkKind::Fast), Millis(0));
        while let Some(now) = dialer.poll_timeout().filter(|now| now.0 < 30 * 86_400_000) {
            dialer.take_due(now, |_, attempts| vicinity.waits(attempts, true).unwrap());
            times.push(now.0 / 1_000);
        }
        assert!(times[1] <= 4 && times[2] >= 1_800 && times.len() < 55, "{times:?}");
    }
}
