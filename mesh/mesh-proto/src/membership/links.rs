//! Decides which peers to dial and when to stop.

use std::net::SocketAddr;
use std::time::Duration;

use verge_model::{Millis, NodeKey, Role};

use super::dialer::{Target, Waits};
use super::{Member, Membership};
use crate::config::NodeInfo;
use crate::effects::{Effects, LinkState};
use crate::limits::{
    DIAL_COURTESY, DIALLERS_APART, DIALLERS_AT_ONCE, JOIN_REPORT_PERIOD, NEWCOMER_FOR,
};
use crate::output::{LinkKind, Output};

/// Dials of a join address before it is first reported: some seconds.
const JOIN_REPORT_ATTEMPTS: u32 = 5;

/// In a large region the other node's dial waits for its turn, and a second one would waste a handshake.
const DIAL_COURTESY_AMONG_MANY: Duration = Duration::from_secs(3);

/// Within how long of each other two neighbours usually hear of their pair.
const NEIGHBOUR_TOLD: Duration = Duration::from_millis(200);

impl Membership {
    /// A member is to be linked, by one of the two first.
    pub(super) fn want_links(&mut self, node: NodeKey, now: Millis, fx: &Effects) {
        let Some(member) = self.members.get(&node).filter(|_| !self.left) else { return };
        if member.vicinity.is_neighbour() {
            return self.want_neighbour(node, now, fx);
        }
        if !member.is_dialled_by(&self.own) || !self.is_peer(member) {
            return;
        }
        let first = self.own.dials_only || self.roster.is_leaf || self.own.node_id < member.node_id;
        let is_crowded = self.members.len() > DIALLERS_AT_ONCE && member.is_one_of_many();
        let courtesy = if is_crowded { DIAL_COURTESY_AMONG_MANY } else { DIAL_COURTESY };
        let mut due = if first { now } else { now + courtesy };
        if !fx.is_direct(node, LinkKind::Fast) && member.is_one_of_many() && !self.roster.is_leaf {
            due = due + self.dialer.some_time(self.restraint(now, fx));
        }
        for kind in LinkKind::ALL {
            self.dialer.want(Target::Member(node, kind), due);
        }
    }

    /// The bulk link follows the fast one, so that a neighbour out of reach costs one attempt.
    fn want_neighbour(&mut self, node: NodeKey, now: Millis, fx: &Effects) {
        let Some(info) = self.info(node).filter(|info| !info.dials_only) else { return };
        let is_first = self.own.dials_only || self.own.node_id < info.node_id;
        let due = if is_first { now } else { now + DIAL_COURTESY };
        match fx.established(node, LinkKind::Fast) {
            true => {
                self.dialer.drop_target(Target::Member(node, LinkKind::Fast));
                self.dialer.want(Target::Member(node, LinkKind::Bulk), due);
            }
            // It may not have been told of this one yet.
            false => self.dialer.want(Target::Member(node, LinkKind::Fast), due + NEIGHBOUR_TOLD),
        }
    }

    /// Within how long this node dials a roadside unit. If that is all it lacks, then all others lack it too, and
    /// would fill its backhaul; it dials them itself, at its own pace.
    fn restraint(&self, now: Millis, fx: &Effects) -> Duration {
        if self.members.len() <= DIALLERS_AT_ONCE || now.since(self.came) < NEWCOMER_FOR {
            return Duration::ZERO;
        }
        let (mut linked, mut lacking) = (0_usize, 0);
        for (node, member) in &self.members {
            match fx.is_direct(*node, LinkKind::Fast) {
                true => linked += 1,
                false => lacking += u32::from(member.up && member.is_dialled_by(&self.own)),
            }
        }
        let others = u32::try_from(linked.saturating_sub(DIALLERS_AT_ONCE)).unwrap_or(u32::MAX);
        DIALLERS_APART * others / lacking.max(1)
    }

    /// A link is established. If it is the only one, the fault may have been this node's: all are dialled anew.
    pub(super) fn note_link(&mut self, peer: NodeKey, now: Millis, fx: &Effects) {
        if !fx.established(peer, LinkKind::Bulk) && fx.peers(LinkKind::Fast).eq([peer]) {
            self.came = now;
            let is_untried =
                |node| self.members.get(&node).is_some_and(|it| it.vicinity.is_untried());
            self.dialer.hurry(
                now,
                |target| !matches!(target, Target::Member(node, _) if is_untried(node)),
            );
        }
    }

    /// A new leaf keeps no link to a node of another region, and may have lost it before it heard of its servers.
    pub(super) fn join_again(&mut self, peer: NodeKey, now: Millis) {
        if self.roster.is_leaf && self.servers().next().is_none() {
            let led_there =
                |addr| self.joins.get(&addr).is_some_and(|join| join.node == Some(peer));
            self.dialer
                .hurry(now, |target| matches!(target, Target::Join(addr) if led_there(addr)));
        }
    }

    /// Dials whom it is time to.
    pub(super) fn dial_due(&mut self, now: Millis, fx: &mut Effects) {
        if self.dialer.poll_timeout().is_none_or(|due| due > now) {
            return;
        }
        let times = u32::try_from(self.members.len().div_ceil(DIALLERS_AT_ONCE)).unwrap_or(1);
        let Waits { min, max } = Waits::USUAL;
        let among_many = Waits { min: min.max(self.restraint(now, fx)), max: max * times };
        let has_uplink = self.has_uplink(fx);
        let due = self.dialer.take_due(now, |target, attempts| {
            let Target::Member(node, _) = target else { return Waits::USUAL };
            let Some(member) = self.members.get(&node) else { return Waits::USUAL };
            let usual = if member.is_one_of_many() { among_many } else { Waits::USUAL };
            member.vicinity.waits(attempts, has_uplink).unwrap_or(usual)
        });
        for (target, attempts) in due {
            let peer = match target {
                Target::Join(addr) => self.joins.get(&addr).and_then(|join| join.node),
                Target::Member(node, _) => Some(node),
            };
            if let Some(until) = peer.and_then(|peer| self.refusals.pause(peer, now)) {
                self.dialer.drop_target(target);
                self.dialer.want(target, until);
                continue;
            }
            match target {
                Target::Join(addr) => self.dial_join(addr, attempts, now, fx),
                Target::Member(node, kind)
                    if self.has_indirect_cloud(node, kind, fx) && !is_rare(attempts) => {}
                Target::Member(node, kind) => self.dial_member(node, kind, fx),
            }
        }
    }

    /// Rows lose little on an indirect link, and a unit on a private network would pay for its dials forever.
    fn has_indirect_cloud(&self, node: NodeKey, kind: LinkKind, fx: &Effects) -> bool {
        fx.via(node, kind).is_some() && self.info(node).is_some_and(|it| it.role == Role::Cloud)
    }

    /// A member is due to be dialled, if it still has to be.
    fn dial_member(&mut self, node: NodeKey, kind: LinkKind, fx: &mut Effects) {
        let target = Target::Member(node, kind);
        let is_wanted = |member: &&Member| match member.vicinity.is_neighbour() {
            true => kind == LinkKind::Fast || fx.established(node, LinkKind::Fast),
            false => (!member.is_leaf || self.own.dials_only) && self.is_peer(member),
        };
        let Some(member) = self.members.get(&node).filter(|_| !self.left).filter(is_wanted) else {
            self.dialer.drop_target(target);
            return;
        };
        // One that leads by way of another node is better than none, and no more.
        let straight = !fx.is_relayed(node, kind);
        let quarantined = self.quarantined.contains_key(&node);
        match fx.link(node, kind) {
            LinkState::Established if straight => self.dialer.drop_target(target),
            LinkState::Greeting if straight => {}
            LinkState::Established | LinkState::Greeting | LinkState::Down if quarantined => {}
            LinkState::Established | LinkState::Greeting | LinkState::Down => {
                let (addr, node) = (member.addr, Some(member.node_id.clone()));
                fx.push(Output::Dial { addr, node, kind });
            }
        }
    }

    /// An address that was given to join by is due to be dialled, if nobody there is linked.
    fn dial_join(&mut self, addr: SocketAddr, attempts: u32, now: Millis, fx: &mut Effects) {
        let has_uplink = self.has_uplink(fx);
        let Some(join) = self.joins.get_mut(&addr).filter(|_| !self.left) else {
            self.dialer.drop_target(Target::Join(addr));
            return;
        };
        // This node answered there itself. Another may have the address by the next attempt.
        if join.node.take_if(|node| *node == self.own.key()).is_some() {
            self.dialer.rest(Target::Join(addr), now);
            return;
        }
        let linked = |node: &NodeKey| fx.link(*node, LinkKind::Fast) != LinkState::Down;
        let there = |member: &&Member| member.addr == addr && linked(&member.node_id.key());
        if has_uplink
            || join.node.as_ref().is_some_and(linked)
            || self.members.values().any(|m| there(&m))
        {
            self.dialer.rest(Target::Join(addr), now);
            return;
        }
        fx.push(Output::Dial { addr, node: None, kind: LinkKind::Fast });
        let silent = |since: Millis| now.since(since) >= JOIN_REPORT_PERIOD;
        if attempts >= JOIN_REPORT_ATTEMPTS && join.reported.is_none_or(silent) {
            join.reported = Some(now);
            fx.push(Output::JoinUnanswered { addr, attempts });
        }
    }
}

/// Whether an attempt is among those with doubling pauses, up to about 45 minutes.
fn is_rare(attempts: u32) -> bool {
    attempts.is_power_of_two() || attempts.is_multiple_of(128)
}

impl Member {
    /// A leaf dials, unless the other node takes no calls.
    fn is_dialled_by(&self, own: &NodeInfo) -> bool {
        (!self.is_leaf || own.dials_only) && self.info.as_ref().is_none_or(|info| !info.dials_only)
    }

    /// Whether it is a roadside unit, or may be.
    pub(super) fn is_one_of_many(&self) -> bool {
        self.info.as_ref().is_none_or(|info| info.role == Role::Rsu)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_attempts_never_end() {
        let rare = Vec::from_iter((0..520).filter(|attempts| is_rare(*attempts)));
        assert_eq!(rare, [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 384, 512]);
    }
}
