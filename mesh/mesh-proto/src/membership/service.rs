//! Tracks each member's service state, which decides where sessions and registry entries go.

use verge_model::NodeKey;

use super::Membership;
use crate::crdt::sessions::Candidate;
use crate::effects::Effects;
use crate::limits::HOMES;
use crate::output::Output;
use crate::wire::Service;

impl Membership {
    /// A peer says how it serves.
    pub(crate) fn handle_service(&mut self, peer: NodeKey, service: Service, fx: &mut Effects) {
        self.refusals.clear(peer);
        if let Some(member) = self.members.get_mut(&peer) {
            member.service = Some(service);
            fx.push(Output::Service { node: peer, service });
        }
    }

    pub(crate) fn service_of(&self, node: NodeKey) -> Option<Service> {
        self.members.get(&node)?.service
    }

    /// The nodes that may be homes of sessions: all of this region that hold any, but those that are
    /// being emptied, as long as there are enough others: with too few homes a session is gone for as
    /// long as those are down. `leaving`: this one is emptied, too.
    pub(crate) fn homes(&self, leaving: bool) -> Vec<Candidate> {
        let all = self.candidates();
        let stays = |candidate: &Candidate| match self.members.get(&candidate.node) {
            Some(member) => !member.service.is_some_and(|service| service.draining),
            None => !leaving,
        };
        let (mut homes, mut emptied): (Vec<_>, Vec<_>) = all.into_iter().partition(stays);
        // All nodes must choose the same.
        emptied.sort_unstable_by_key(|candidate| candidate.node);
        emptied.truncate(HOMES.saturating_sub(homes.len()));
        homes.extend(emptied);
        homes
    }
}
