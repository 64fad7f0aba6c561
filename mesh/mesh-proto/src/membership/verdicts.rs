//! Brings the table of members in line with what SWIM decides.

use std::collections::BTreeMap;

use verge_model::{Millis, NodeId, NodeKey};

use super::Membership;
use super::identity::Identity;
use super::member::Member;
use super::swim::SwimEvent;
use crate::effects::Effects;
use crate::limits::MEMBERS_MAX;
use crate::output::{Lane, LinkKind, Output};
use crate::wire::Frame;

impl Membership {
    /// Takes in what SWIM decided, and sends what it wants to say.
    pub(super) fn pump(&mut self, now: Millis, fx: &mut Effects) {
        while let Some(event) = self.swim.poll_event() {
            match event {
                SwimEvent::Up(identity)
                | SwimEvent::Down(identity)
                | SwimEvent::Renamed(identity)
                    if self.is_listed(identity.node_id.key()) => {}
                SwimEvent::Up(identity) => self.on_up(identity, now, fx),
                SwimEvent::Down(identity) => self.on_down(&identity.node_id, now, fx),
                SwimEvent::Renamed(identity) => self.on_renamed(identity, now, fx),
                SwimEvent::Rejoined => {
                    let renewal = self.swim.identity().renewal;
                    tracing::info!(renewal, "the mesh had declared this node down; it is back");
                }
                SwimEvent::Left => {}
            }
        }
        while let Some((to, bytes)) = self.swim.poll_packet() {
            let peer = to.node_id.key();
            if self.reliable_to == Some(peer) || fx.is_relayed(peer, LinkKind::Fast) {
                fx.send(peer, Lane::Control, &Frame::Swim(bytes));
            } else if fx.established(peer, LinkKind::Fast) {
                fx.push(Output::Datagram { peer, bytes });
            } else {
                self.packets_dropped += 1;
            }
        }
    }

    pub(super) fn on_up(&mut self, identity: Identity, now: Millis, fx: &mut Effects) {
        let (name, key) = (identity.node_id.clone(), identity.node_id.key());
        self.on_renamed(identity, now, fx);
        if self.members.get(&key).is_some_and(|known| known.node_id == name) {
            self.come_up(key, now, fx);
        }
    }

    pub(super) fn come_up(&mut self, key: NodeKey, now: Millis, fx: &mut Effects) {
        let Some(member) = self.members.get_mut(&key) else { return };
        member.up = true;
        if member.turn % 2 == 1 {
            member.turn += 1;
            member.persist(fx);
        }
        member.standing.came(now);
        if let (Some(info), false) = (&member.info, member.told) {
            member.told = true;
            fx.push(Output::MemberUp(info.clone()));
        }
        // It is alive: no reason to be patient.
        if !member.vicinity.is_untried() {
            self.drop_targets(key);
        }
        self.want_links(key, now, fx);
    }

    pub(super) fn on_down(&mut self, name: &NodeId, now: Millis, fx: &mut Effects) {
        let known = self.members.get_mut(&name.key());
        let Some(member) = known.filter(|known| known.node_id == *name) else { return };
        self.inquiries.end(name.key());
        member.up = false;
        member.standing.went(now);
        if member.told {
            member.told = false;
            fx.push(Output::MemberDown(member.node_id.clone()));
        }
    }

    /// A member's identity is news: its address may be, too.
    pub(super) fn on_renamed(&mut self, identity: Identity, now: Millis, fx: &mut Effects) {
        let key = identity.node_id.key();
        let full = self.members.len() >= MEMBERS_MAX;
        let member = match self.members.get_mut(&key) {
            Some(member) if member.node_id == identity.node_id => member,
            // A second name with one key: its greeting is refused, and says why.
            Some(_) => return,
            None if full || key == self.own.key() => return,
            None => {
                let turn = self.departed.returns(key);
                let member =
                    Member { turn, ..Member::new(identity.node_id.clone(), identity.addr, None) };
                member.persist(fx);
                self.members.entry(key).or_insert(member)
            }
        };
        let has_moved = member.addr != identity.addr;
        if has_moved {
            member.addr = identity.addr;
            member.persist(fx);
        }
        member.identity = Some(identity);
        if has_moved {
            // The backoff of the old address does not apply to the new one.
            self.drop_targets(key);
        }
        self.want_links(key, now, fx);
    }

    /// Linked peers that are not up are asked to take this node in, and so to say that they live; all are
    /// if this node takes no part, since two that came back at once wait for each other.
    /// Those under suspicion are told, so that lost datagrams alone declare nobody dead.
    pub(super) fn announce_to_linked(&mut self, now: Millis, fx: &mut Effects) {
        if self.left {
            return;
        }
        let suspects = self.swim.suspects();
        for (key, member) in &mut self.members {
            let suspected = member.up && suspects.iter().any(|(peer, _)| peer == key);
            member.standing.suspected(suspected, now);
        }
        for (peer, update) in suspects {
            self.inquiries.ask(peer, update, now, fx);
        }
        for peer in fx.peers(LinkKind::Fast) {
            let all = !self.swim.takes_part();
            let Some(member) = self.members.get(&peer).filter(|member| all || !member.up) else {
                continue;
            };
            if self.roster.lists(member) {
                continue;
            }
            let to = Identity::unknown(member.node_id.clone(), member.addr);
            self.swim.announce(to, now);
        }
    }

    /// Puts right what the table and SWIM might disagree on.
    pub(super) fn reconcile(&mut self, now: Millis, fx: &mut Effects) {
        let alive: BTreeMap<NodeKey, Identity> =
            self.swim.members().map(|found| (found.node_id.key(), found.clone())).collect();
        let up: BTreeMap<NodeKey, NodeId> = self
            .members
            .iter()
            .filter(|(_, member)| member.up && !self.roster.lists(member))
            .map(|(key, member)| (*key, member.node_id.clone()))
            .collect();
        for (_, name) in up.iter().filter(|(key, _)| !alive.contains_key(key)) {
            self.on_down(name, now, fx);
        }
        for (key, identity) in alive {
            if !up.contains_key(&key) && !self.is_listed(key) {
                self.on_up(identity, now, fx);
            }
        }
    }
}
