//! Admits one subscriber of an [exclusive filter](crate::extension::exclusive) in a region.
//!
//! Claims are routes, so the *arbiter* has all of them: it is the linked regional node with the lowest
//! key, or the lowest of any role. A SUBSCRIBE asks it, and it reserves what it grants until that
//! route arrives. The claims of a node that is down do not count.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_mesh_proto::Channel;
use verge_model::{ClientKey, Millis, NodeKey, Now, Role};

use super::Hub;
use crate::extension::exclusive::Claim;
use crate::hub::HubOutput;
use crate::leases::frame::Answer;
use crate::mail::Mail;

/// How long a granted filter is reserved for a claim that has not arrived.
const RESERVED_FOR: Duration = Duration::from_secs(3);

/// Beyond so many reservations the oldest ends early.
const RESERVATIONS_MAX: usize = 4_096;

/// Whether a client may have the exclusive filters of a SUBSCRIBE.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub(crate) ticket: u64,
    pub(crate) client: ClientKey,
    /// Without `$exclusive/`.
    pub(crate) filters: Vec<String>,
}

/// Variants are only added, at the end.
#[derive(Debug, Serialize, Deserialize)]
enum Frame {
    Request(Request),
    Answer(Answer),
    /// The sender answers requests, as an earlier release does not.
    Arbitrates,
}

#[derive(Debug)]
struct Reservation {
    claim: Claim,
    node: NodeKey,
    until: Millis,
}

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The linked nodes that can be the arbiter.
    arbiters: BTreeSet<NodeKey>,
    /// Those of the region's other nodes. They are bounded like all routes.
    remote: BTreeSet<(Claim, NodeKey)>,
    /// Oldest first.
    reserved: VecDeque<Reservation>,
}

impl Claims {
    pub(super) fn note_routes(&mut self, node: NodeKey, added: &[Arc<str>], removed: &[Arc<str>]) {
        for claim in added.iter().filter_map(|route| Claim::of_route(route)) {
            self.end_reservation(&claim, node);
            self.remote.insert((claim, node));
        }
        for claim in removed.iter().filter_map(|route| Claim::of_route(route)) {
            self.remote.remove(&(claim, node));
        }
    }

    fn end_reservation(&mut self, claim: &Claim, node: NodeKey) {
        self.reserved.retain(|reservation| (&reservation.claim, reservation.node) != (claim, node));
    }

    fn reserve(&mut self, claim: Claim, node: NodeKey, now: Millis) {
        self.reserved.pop_front_if(|oldest| oldest.until <= now);
        if self.reserved.len() == RESERVATIONS_MAX {
            self.reserved.pop_front();
        }
        self.reserved.push_back(Reservation { claim, node, until: now + RESERVED_FOR });
    }

    /// The nodes at which another client has the filter, or is about to.
    fn others(&self, wanted: &Claim, now: Millis) -> impl Iterator<Item = NodeKey> {
        let first = (Claim { client: 0, ..wanted.clone() }, NodeKey(0));
        let held = self.remote.range(first..).map(|(claim, node)| (claim, *node));
        let reserved = self.reserved.iter().filter(move |reservation| now < reservation.until);
        held.take_while(|(claim, _)| claim.filter == wanted.filter)
            .chain(reserved.map(|reservation| (&reservation.claim, reservation.node)))
            .filter(|(claim, _)| claim.filter == wanted.filter && claim.client != wanted.client)
            .map(|(_, node)| node)
    }
}

/// Tells peers whether a claim of this node holds now.
pub(super) fn announce(hub: &mut Hub, claim: &Claim, now: Now) {
    let Some(route) = claim.route() else { return };
    hub.exclusive.end_reservation(claim, hub.shared.node);
    if hub.shared.extensions.exclusive.claim_on(&claim.filter).as_ref() == Some(claim) {
        hub.add_route(route, now);
    } else {
        hub.remove_route(&route);
    }
}

/// The fast link to a peer has begun or ended.
pub(super) fn reset_link(hub: &mut Hub, peer: NodeKey) {
    hub.exclusive.arbiters.remove(&peer);
    let is_near = hub.core.info(peer).is_some_and(|info| info.region == hub.core.own().region);
    if is_near && hub.directory.is_reader(peer) && !hub.shared.leaves.is_leaf() {
        send(hub, peer, &Frame::Arbitrates);
    }
}

/// Asks the arbiter on behalf of a shard.
pub(super) fn ask(hub: &mut Hub, request: Request, now: Now) {
    let (core, own) = (&hub.core, hub.shared.node);
    let rank = |node| {
        let info = core.info(node).filter(|info| info.region == core.own().region)?;
        (!core.is_leaf(node)).then_some((info.role != Role::Regional, node))
    };
    let own_rank =
        (!hub.shared.leaves.is_leaf()).then_some((core.own().role != Role::Regional, own));
    match hub.exclusive.arbiters.iter().copied().filter_map(rank).chain(own_rank).min() {
        Some((_, arbiter)) if arbiter != own => send(hub, arbiter, &Frame::Request(request)),
        Some(_) | None => {
            let answer = decide(hub, own, request, now);
            tell_shard(hub, answer);
        }
    }
}

pub(super) fn take_frame(hub: &mut Hub, peer: NodeKey, body: &[u8], now: Now) {
    match postcard::from_bytes(body) {
        Ok(Frame::Request(request)) => {
            let answer = decide(hub, peer, request, now);
            send(hub, peer, &Frame::Answer(answer));
        }
        Ok(Frame::Arbitrates) => _ = hub.exclusive.arbiters.insert(peer),
        Ok(Frame::Answer(answer)) if !hub.core.is_leaf(peer) => tell_shard(hub, answer),
        Ok(Frame::Answer(_)) | Err(_) => hub.shared.counters.bad_frame(1),
    }
}

/// The asker decides between its own clients.
fn decide(hub: &mut Hub, asker: NodeKey, request: Request, now: Now) -> Answer {
    let (Request { ticket, client, filters }, own) = (request, hub.shared.node);
    let grant = |filter: String| {
        let wanted = Claim { filter: filter.into(), client: client.shard_hash() };
        let here = hub.shared.extensions.exclusive.claim_on(&wanted.filter);
        let here = here.filter(|claim| *claim != wanted).map(|_| own);
        let counts = |node: NodeKey| {
            node == own
                || hub.core.is_up(node)
                    && hub.shared.leases.table().may_claim(node, &wanted.filter, &hub.shared)
        };
        let others = hub.exclusive.others(&wanted, now.mono).chain(here);
        let is_free = !others.filter(|node| *node != asker).any(counts);
        if is_free {
            hub.exclusive.reserve(wanted, asker, now.mono);
        }
        is_free
    };
    let are_served = filters.into_iter().map(grant).collect();
    Answer { ticket, client, are_served }
}

fn tell_shard(hub: &mut Hub, answer: Answer) {
    let shard = hub.shard_of(&answer.client);
    hub.outputs.push_back(HubOutput::Mail { to: shard, mail: Mail::Exclusive(Box::new(answer)) });
}

fn send(hub: &mut Hub, to: NodeKey, frame: &Frame) {
    let body = postcard::to_stdvec(frame).expect("a vector can grow");
    hub.core.send_on(to, Channel::Exclusive, &body);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_lasts_until_its_route_comes_or_its_time_is_over() {
        let [first, second] = [1, 2].map(|client| Claim { filter: "a".into(), client });
        let (mut claims, node, route) = (Claims::default(), NodeKey(7), [first.route().unwrap()]);
        let others = |claims: &Claims, claim, at| claims.others(claim, Millis(at)).count();
        claims.reserve(first.clone(), node, Millis(0));
        assert_eq!([2_999, 3_000].map(|at| others(&claims, &second, at)), [1, 0]);
        claims.note_routes(node, &route, &[]);
        assert_eq!([&first, &second].map(|claim| others(&claims, claim, 9_000)), [0, 1]);
        claims.note_routes(node, &[], &route);
        assert_eq!(others(&claims, &second, 0), 0);
    }
}
