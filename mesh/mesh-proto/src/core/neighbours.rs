//! Gives each leaf its [neighbours](crate::leaves::pairs).
//!
//! Two neighbours are members of each other. While they have a link they exchange routes on it, and it carries
//! their frames; otherwise servers do. No flush and no sweep waits for a neighbour.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_model::{ClientKey, Millis, NodeKey, Now, Role};

use super::MeshCore;
use crate::crdt::sessions::RegistryEntry;
use crate::leaves::pairs;
use crate::limits::NEIGHBOURS_MAX;
use crate::output::{Lane, LinkKind};
use crate::wire::{Frame, Listing, LookupAsk, LookupReply, Neighbours};

/// A server chooses this long after a change, and a little longer for each member: choosing compares all of them.
const CHOOSE_AFTER: Duration = Duration::from_millis(200);
const CHOOSE_AFTER_EACH: Duration = Duration::from_millis(10);

/// A server's choice.
#[derive(Debug, Default)]
pub(super) struct Pairs {
    of: BTreeMap<NodeKey, Vec<NodeKey>>,
    due: Option<Millis>,
}

impl Pairs {
    pub(super) fn of(&self, leaf: NodeKey) -> &[NodeKey] {
        self.of.get(&leaf).map_or(&[], Vec::as_slice)
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.due
    }
}

/// A neighbour that reaches no server asks whether a session is at this leaf.
#[derive(Debug)]
pub struct NeighbourAsk {
    /// The session's client.
    pub client: ClientKey,
    from: NodeKey,
    id: u64,
}

impl MeshCore {
    /// Lets this leaf link to so many other units. Call it right after [`Self::use_leaves`].
    pub fn take_neighbours(&mut self, count: u8) {
        let Some(leaves) = &mut self.leaves else { return };
        leaves.neighbours_max = count.min(NEIGHBOURS_MAX);
        let now = leaves.now.mono;
        for node in Vec::from_iter(self.membership.neighbours().skip(count.into())) {
            self.membership.set_neighbour(node, false, now, &mut self.fx);
        }
        self.settle();
    }

    /// This leaf's neighbours to which it has a fast link.
    pub fn linked_neighbours(&self) -> impl Iterator<Item = NodeKey> {
        self.fx.routing.neighbours.iter().copied()
    }

    /// Such a question, if the last frame handled was one.
    #[inline]
    pub fn poll_neighbour_ask(&mut self) -> Option<NeighbourAsk> {
        self.leaves.as_mut()?.asked.take()
    }

    /// Answers it. `stored` is what this leaf's disk says of the session.
    pub fn answer_neighbour(&mut self, ask: &NeighbourAsk, stored: Option<RegistryEntry>) {
        let known = self.registry.entry(&ask.client).into_iter().chain(stored);
        // Of two with one claim, the registry's has more.
        let latest = known.rev().max_by_key(RegistryEntry::owner_claim);
        let reply = LookupReply { id: ask.id, entry: latest.and_then(|entry| entry.encode().ok()) };
        self.fx.send(ask.from, Lane::Control, &Frame::LookupReply(reply));
    }

    pub(super) fn take_neighbour_ask(
        &mut self,
        from: NodeKey,
        LookupAsk { id, client }: LookupAsk,
    ) {
        if let Some(leaves) = &mut self.leaves {
            leaves.asked = Some(NeighbourAsk { client, from, id });
        }
    }

    /// A fast link is established.
    pub(super) fn neighbours_link_up(&mut self, peer: NodeKey) {
        let Some(leaves) = &self.leaves else { return };
        if self.is_own_leaf() && self.is_own_server(peer) {
            self.send_neighbours(peer, Neighbours::Wanted(leaves.neighbours_max));
        } else if self.membership.is_leaf(peer) {
            self.review_pairs();
        }
    }

    pub(super) fn take_neighbours_frame(&mut self, peer: NodeKey, frame: Neighbours, now: Now) {
        match frame {
            Neighbours::Wanted(count) if self.serves_leaves() && self.membership.is_leaf(peer) => {
                if self.membership.note_neighbours_max(peer, count, &mut self.fx) {
                    self.list_to_all(peer);
                    self.review_pairs();
                }
                // The leaf has said by now which of their grants it holds.
                self.tell_neighbours(peer);
            }
            Neighbours::Chosen(listings) if self.is_own_leaf() && self.is_own_server(peer) => {
                if self.accepts_relay(peer) {
                    self.adopt_neighbours(peer, listings, now);
                }
            }
            Neighbours::Wanted(_) | Neighbours::Chosen(_) => self.counters.frames_stray += 1,
        }
    }

    /// A leaf has come, gone, or may have moved.
    pub(super) fn review_pairs(&mut self) {
        let members = u32::try_from(self.membership.others()).unwrap_or(u32::MAX);
        let serves = self.serves_leaves();
        if let Some(leaves) = self.leaves.as_mut().filter(|_| serves) {
            let due = leaves.now.mono + CHOOSE_AFTER + CHOOSE_AFTER_EACH * members;
            leaves.pairs.due.get_or_insert(due);
        }
    }

    /// A unit has become a leaf or a peer. Its neighbours have let it go, so they are told again even if it is back
    /// before the next choice.
    pub(super) fn pair_again(&mut self, unit: NodeKey) {
        if let Some(pairs) = self.leaves.as_mut().map(|leaves| &mut leaves.pairs) {
            let neighbours = pairs.of.remove(&unit).unwrap_or_default();
            for neighbour in neighbours {
                pairs.of.entry(neighbour).and_modify(|theirs| theirs.retain(|it| *it != unit));
            }
        }
        self.review_pairs();
    }

    pub(super) fn choose_pairs(&mut self, now: Millis) {
        let Some(leaves) = &mut self.leaves else { return };
        if leaves.pairs.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        let may_pair = |one, other| self.settings.grants.may_pair(one, other);
        let chosen = pairs::choose(self.membership.units().collect(), may_pair);
        let before = std::mem::replace(&mut leaves.pairs.of, chosen);
        let changed = leaves.pairs.of.iter().filter(|(leaf, now)| before.get(leaf) != Some(now));
        for leaf in Vec::from_iter(changed.map(|(leaf, _)| *leaf)) {
            self.tell_neighbours(leaf);
        }
        // The number of leaves may have changed.
        self.review_topology();
    }

    /// Forgets the units among this leaf's members that it neither needs nor has a link to.
    pub(super) fn drop_strangers(&mut self, now: Millis) {
        for node in self.membership.strangers() {
            if LinkKind::ALL.into_iter().any(|kind| self.fx.established(node, kind)) {
                continue;
            }
            let listing = self.reach_listing(node);
            // Its log holds only loans, which the servers get too.
            self.membership.remove_stranger(node, now, &mut self.fx);
            self.own_routes.forget(node);
            self.replicas.forget(node, &mut self.fx);
            self.senders.forget(node, &mut self.fx);
            self.receivers.forget(node, &mut self.fx);
            self.starts.forget(node, &mut self.fx.batch);
            self.peer_features.remove(&node);
            self.sweeps.forget(node);
            let Some(leaves) = &mut self.leaves else { return };
            // A server that has reported on it lately does not introduce it again.
            if leaves.contacts.best(node).is_some() {
                self.take_guest(listing, now);
                self.review_reach(node);
            } else {
                leaves.contacts.drop_member(node);
                self.drop_contact(node);
            }
        }
    }

    pub(super) fn is_own_server(&self, peer: NodeKey) -> bool {
        let info = self.greeted.get(&peer);
        info.is_some_and(|info| info.role == Role::Regional && info.region == self.own.region)
    }

    fn tell_neighbours(&mut self, leaf: NodeKey) {
        let Some(chosen) = self.leaves.as_ref().and_then(|leaves| leaves.pairs.of.get(&leaf))
        else {
            return;
        };
        if self.fx.established(leaf, LinkKind::Fast) {
            let listings = Vec::from_iter(chosen.iter().map(|node| self.reach_listing(*node)));
            listings.iter().for_each(|listing| self.share_grant(leaf, listing.node));
            self.send_neighbours(leaf, Neighbours::Chosen(listings));
        }
    }

    fn adopt_neighbours(&mut self, server: NodeKey, mut listings: Vec<Listing>, now: Now) {
        let Some(leaves) = &mut self.leaves else { return };
        let is_unit = |listing: &Listing| {
            let is_near = |info: &crate::NodeInfo| {
                info.key() == listing.node && info.region == self.own.region
            };
            listing.is_leaf
                && listing.node != self.own.key()
                && listing.info.as_ref().is_some_and(is_near)
        };
        listings.retain(is_unit);
        listings.truncate(leaves.neighbours_max.into());
        listings.iter().for_each(|listing| leaves.contacts.adopt(listing.node));
        let is_former = |node: &NodeKey| listings.iter().all(|listing| listing.node != *node);
        for node in Vec::from_iter(self.membership.neighbours().filter(is_former)) {
            self.membership.set_neighbour(node, false, now.mono, &mut self.fx);
        }
        for listing in &listings {
            let (node, was_neighbour) = (listing.node, self.membership.is_neighbour(listing.node));
            self.membership.take_listed(listing, now.mono, &mut self.fx);
            self.membership.set_neighbour(node, true, now.mono, &mut self.fx);
            let is_new = !was_neighbour && self.membership.is_neighbour(node);
            if is_new && self.fx.established(node, LinkKind::Fast) {
                self.own_routes.peer_up(node, None);
                self.fx.routing.neighbours.insert(node);
            }
        }
        self.take_roster(server, listings, now);
        self.close_spare_links(now);
        self.drop_strangers(now.mono);
    }

    fn send_neighbours(&mut self, to: NodeKey, frame: Neighbours) {
        self.fx.send(to, Lane::Control, &Frame::Neighbours(frame));
    }
}
