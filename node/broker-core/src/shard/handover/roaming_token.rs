//! The roaming token: a client names the previous owner of its session, and the shard asks that
//! node in parallel with the registry replicas.
//!
//! A token is a hint, not a credential. It names a log segment of the authenticated client's own
//! session, and has no effect unless the segment's node or the replicas confirm it:
//!
//! | the named node | the replicas know | result |
//! |---|---|---|
//! | sends the segment | no later owner | the client is served after one round trip |
//! | anything | that owner, or a later one | as without a token |
//! | has no such segment | an earlier owner | the session is claimed from that owner |
//! | is silent | an earlier owner | the client is served, and what that node may have sent is in doubt |
//! | has no such segment, or is silent | no owner | a new session |
//! | has no such segment, or is silent | are silent | the CONNECT is refused |

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RegistryEntry;
use verge_mesh_proto::handover::Refusal;
use verge_model::{Claim, ClientKey, NodeKey, Now};

use super::machine::{MoveEvent, Registry};
use crate::shard::Shard;
use crate::shard::api::Answered;
use crate::shard::registry::lookup::Lookup;
use crate::shard::session::connect::PendingConnect;
use crate::shard::subscribe::nearby;

/// For how long the client of a token is refused while a living registry replica does not answer.
const REFUSED_MAX: Duration = Duration::from_secs(15);

/// Of a claim that rests on a client's word alone.
#[derive(Debug, Default)]
pub(crate) struct Unproven {
    /// What the node that was named said before the registry replicas were heard.
    pub(super) refusal: Option<Refusal>,
    /// The earlier owner that the registry replicas know.
    pub(super) instead: Option<Claim>,
    /// Whether they are asked a second time, and so may know this claim and the named one from this node.
    pub(super) is_asked_again: bool,
}

/// The token of a session that is served under this claim.
pub(in crate::shard) fn write(client: &ClientKey, claim: Claim) -> String {
    format!("{:x}.{}.{:08x}", claim.epoch, claim.node, client.stable_hash() as u32)
}

/// The claim that a token names; `None` if it is none, or another client's.
pub(in crate::shard) fn parse(client: &ClientKey, token: &str) -> Option<Claim> {
    let mut parts = token.split('.');
    // Far below the epochs that registry replicas do not believe.
    let epoch = u32::from_str_radix(parts.next()?, 16).ok().filter(|epoch| *epoch > 0)?;
    let node = NodeKey(u64::from_str_radix(parts.next()?, 16).ok()?);
    let claim = Claim { epoch: epoch.into(), node };
    (write(client, claim) == token).then_some(claim)
}

impl Shard {
    /// Claims a session, whose registry replicas are being asked, from the owner that its client names.
    pub(in crate::shard) fn claim_by_token(&mut self, ticket: u64, owner: Claim, now: Now) {
        if self.is_peer(owner.node)
            && let Some(no) =
                self.owner_known(ticket, Box::new(RegistryEntry::new(owner, false)), now)
            && let Some(session) = self.sessions.get_mut(&no)
        {
            session.moving.change().unproven = Some(Unproven::default());
        }
    }

    /// A client is about to be served, and names a segment that its session knows nothing of. That one is
    /// asked for meanwhile, even if nobody else has heard of its claim.
    pub(in crate::shard) fn follow_token(&mut self, no: SessionNo, named: Claim, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        let (client, claim) = (session.client.clone(), session.claim);
        // An entry forgets its oldest segments.
        let is_news = |entry: &RegistryEntry| {
            entry.is_open(named)
                || !entry.fragments.contains_key(&named)
                    && (entry.fragments.len() < verge_mesh_proto::ENTRY_DRAINED_KEPT
                        || entry.logs().any(|it| it.epoch <= named.epoch))
        };
        let may_exist = match named.node == claim.node {
            true => named < claim && self.sealed.of_client(&client, named).next().is_some(),
            false => self.is_peer(named.node),
        };
        if !may_exist
            || session.moving.pulls(named)
            || !session.entry.as_ref().is_some_and(|it| is_news(it))
        {
            return;
        }
        match named.epoch >= claim.epoch {
            true => self.claim_beyond(no, named, now),
            false => self.learn_segment(&client, named, claim, now),
        }
        if self.shared.silences.since(named.node).is_some()
            && let Some(session) = self.sessions.get_mut(&no)
        {
            session.moving.change().state.apply(MoveEvent::ServedWithoutRegistry);
            nearby::note_gap(no, &self.shared, &mut self.timers, now);
            self.shared.counters.handover_unreachable(1);
        }
    }

    /// No registry replica that has answered knows the session of a token. Returns whether to ask again.
    pub(in crate::shard) fn awaits_more_replicas(
        &mut self,
        no: SessionNo,
        answered: Answered,
        now: Now,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(&no).filter(|_| answered != Answered::All) else {
            return false;
        };
        let Some(since) = session.moving.rests_on_token_since() else { return false };
        let due = since + self.config.handover_unreachable_wait;
        let is_refused = answered == Answered::Some && now.mono < due + REFUSED_MAX;
        match session.pending.as_deref_mut().filter(|_| due <= now.mono) {
            Some(&mut PendingConnect { conn, .. }) if is_refused => {
                self.refuse_unreachable(conn, now)
            }
            // The answer would be stale by any later deadline.
            Some(pending) => pending.deadline = now.mono,
            None => {}
        }
        is_refused || now.mono < due
    }

    /// A client is back whose token nobody has confirmed. Replicas that were out of reach may answer now.
    pub(in crate::shard) fn confirm_token_again(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let is_unknown = session.moving.unproven.as_ref().is_some_and(|it| it.instead.is_none());
        if is_unknown && session.moving.state.registry() == Registry::Answered {
            session.moving.note_registry_asked();
            session.moving.change().unproven.iter_mut().for_each(|it| it.is_asked_again = true);
            let (client, ticket) = (session.client.clone(), self.number());
            self.ask_registry(ticket, Lookup::Confirm(client), now);
        }
    }

    /// Whether a node is linked, was, or is a member. A leaf cannot tell.
    fn is_peer(&self, node: NodeKey) -> bool {
        self.shared.leaves.routes_later()
            || self.peers.contains(&node)
            || self.shared.silences.since(node).is_some()
            || self.shared.peers().contains(&node)
    }

    /// Whether neither the named node nor the registry replicas have confirmed a client's token yet.
    pub(in crate::shard) fn rests_on_token(&self, client: &ClientKey) -> bool {
        let session = self.open_of(client).and_then(|no| self.sessions.get(&no));
        session.is_some_and(|session| session.moving.rests_on_token())
    }

    /// What the refusal of a segment means if nobody but a client has said that there is one; `None`: nothing for
    /// its import, or not yet.
    pub(in crate::shard) fn refusal_of_unproven(
        &mut self,
        client: &ClientKey,
        (log, claim): (Claim, Claim),
        refusal: Refusal,
        now: Now,
    ) -> Option<Refusal> {
        let no = self.open_of(client)?;
        let moves = self.sessions.get_mut(&no).filter(|it| it.claim == claim)?.moving.kept()?;
        let Some(unproven) =
            moves.unproven.as_mut().filter(|_| moves.state.claiming() == Some(log))
        else {
            return Some(refusal);
        };
        if moves.state.registry() != Registry::Answered {
            unproven.refusal = Some(refusal);
            return None;
        }
        match refusal {
            Refusal::Superseded { .. } | Refusal::Busy => Some(refusal),
            Refusal::Unknown | Refusal::Lost => match moves.unproven.take()?.instead {
                None => Some(Refusal::Unknown),
                Some(owner) => {
                    self.claim_beyond(no, owner, now);
                    None
                }
            },
        }
    }

    /// The registry replicas know this owner of a session that was claimed by a token, and no later one elsewhere.
    pub(super) fn check_token(&mut self, no: SessionNo, owner: Option<Claim>, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(moves) = session.moving.kept() else { return };
        let (Some(unproven), Some(named)) = (moves.unproven.take(), moves.claiming()) else {
            return;
        };
        let is_known = session.entry.as_ref().is_some_and(|entry| entry.has_subscriptions());
        let is_echo = unproven.is_asked_again && owner == Some(session.claim);
        match if is_echo { is_known.then_some(named) } else { owner } {
            // It was at this very node since, and is no more.
            Some(owner) if owner > named => return self.claim_beyond(no, owner, now),
            Some(owner) if owner == named => {}
            // They may not have heard of it yet.
            instead => moves.unproven = Some(Unproven { instead, ..Unproven::default() }),
        }
        let (client, claim) = (session.client.clone(), session.claim);
        self.put_registry(no);
        if let Some(refusal) = unproven.refusal {
            self.handle_refused(&client, (named, claim), refusal, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_only_as_it_was_written_and_for_its_client() {
        let (client, claim) = (ClientKey::anonymous("v"), Claim { epoch: 26, node: NodeKey(7) });
        let token = write(&client, claim);
        assert_eq!(parse(&client, &token), Some(claim));
        assert_eq!(parse(&ClientKey::anonymous("w"), &token), None);
        let of_epoch = |epoch| write(&client, Claim { epoch, ..claim });
        for bad in ["", "..", "1a.7", &format!("{token}.1"), &of_epoch(0), &of_epoch(u64::MAX)] {
            assert_eq!(parse(&client, bad), None, "{bad}");
        }
    }
}
