//! Holds the frames to and from a leaf to its [leases](crate::grants::confinement).
//!
//! A server judges a frame about a session when it comes from the leaf, also one that it only passes on. A leaf
//! judges nothing, and so takes such frames only from its neighbours and from nodes that need no lease.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use verge_model::{Claim, Class, ClientKey, NodeKey, Role};

use super::MeshCore;
use crate::config::NodeInfo;
use crate::crdt::sessions::RegistryEntry;
use crate::grants::confinement::{LogRow, Passage, Screen, Tenure};
use crate::grants::{Excess, Violation};
use crate::handover::{Heading, Kind, Refusal};
use crate::output::Lane;
use crate::wire::{Frame, Listing, RegistryAck, RegistryPut};

#[derive(Default)]
pub(super) struct Screening {
    screen: Option<Arc<dyn Screen>>,
    /// At a leaf, the units that a server has listed as peers.
    peers: BTreeSet<NodeKey>,
}

/// What a frame does to a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Act {
    /// It gives a part of it.
    Give,
    /// It takes it from another node, or ends it there.
    Take,
    /// It goes on with a handover, or changes the registry entry.
    Own,
}

impl Act {
    /// `None` for a frame that does the session no harm.
    fn of_handover(Heading { fragment, kind, .. }: &Heading, to: NodeKey) -> Option<Self> {
        match kind {
            Kind::Takeover | Kind::Copy => Some(Self::Take),
            Kind::Pull | Kind::Routed | Kind::Drained => Some(Self::Own),
            // This discards the receiver's segment.
            Kind::Refused(Refusal::Unknown | Refusal::Lost) if fragment.node == to => {
                Some(Self::Own)
            }
            Kind::Refused(_) => None,
            Kind::Sealed | Kind::Entries | Kind::Nudge | Kind::Offer | Kind::Copied => {
                Some(Self::Give)
            }
        }
    }

    /// `is_owner` tells whether the registry names no other owner.
    fn is_allowed(self, tenure: Tenure, is_owner: impl FnOnce() -> bool) -> bool {
        match (tenure, self) {
            (Tenure::Leased, _) | (Tenure::Kept, Self::Give) => true,
            (Tenure::Kept | Tenure::None, Self::Own) => is_owner(),
            (Tenure::Pending, _) | (_, Self::Take) | (Tenure::None, Self::Give) => false,
        }
    }
}

impl MeshCore {
    /// Call it before the first link is up.
    pub fn screen_leaves(&mut self, screen: Arc<dyn Screen>) {
        self.screening.screen = Some(screen);
    }

    /// The screen may let a leaf's next messages pass now.
    pub fn resume_logs(&mut self, leaf: NodeKey) {
        self.senders.resume(leaf);
        self.settle();
    }

    /// The screen may give a leaf the users that it has withheld.
    pub fn offer_withheld_users(&mut self, leaf: NodeKey) {
        self.settings.offer_withheld(leaf, &mut self.fx);
    }

    /// A server that has dropped this leaf's registry entries takes them now.
    pub fn repeat_registry_puts(&mut self, server: NodeKey) {
        self.registry.send_dirty(server, &mut self.fx);
        self.settle();
    }

    /// Whether this node would have a session's entry.
    #[must_use]
    pub fn is_registry_replica(&self, client: &ClientKey) -> bool {
        self.registry.homes_of(client).contains(&self.own.key())
    }

    /// Whether this registry replica cannot rule out that another region has a session which a leaf claims.
    #[must_use]
    pub fn may_be_abroad(&self, client: &ClientKey, leaf: NodeKey) -> bool {
        self.registry.has_other_regions()
            && self.is_registry_replica(client)
            && self.registry.entry(client).is_none_or(|it| it.owner_node() != leaf || it.is_ended())
    }

    /// Whether this server has made two leaves neighbours.
    #[must_use]
    pub fn are_neighbours(&self, one: NodeKey, other: NodeKey) -> bool {
        self.leaves.as_ref().is_some_and(|leaves| leaves.pairs.of(one).contains(&other))
    }

    /// Whether this node is a server that screens what a peer gets and claims.
    #[must_use]
    pub fn screens(&self, peer: NodeKey) -> bool {
        self.screen_of(peer).is_some()
    }

    pub(super) fn screen_of(&self, peer: NodeKey) -> Option<&Arc<dyn Screen>> {
        let is_screened =
            self.serves_leaves() && self.grants().confines(peer) && self.is_leaf(peer);
        self.screening.screen.as_ref().filter(|_| is_screened)
    }

    /// Sends what the windows and the screen allow.
    pub(super) fn push_logs(&mut self) {
        let is_on = self.serves_leaves() && self.grants().is_active();
        let Self { senders, membership, screening, settings, own, fx, .. } = self;
        let screen = screening.screen.as_ref().filter(|_| is_on);
        let passage = |peer, row: LogRow, record: &Bytes| {
            // A unit that has moved names its leases in its new region, and only its backlog is here.
            let is_screened = |_: &_| {
                row.class != Class::Copies
                    && settings.grants.confines(peer)
                    && membership.is_leaf(peer)
                    && membership.info(peer).is_some_and(|info| info.region == own.region)
            };
            screen
                .filter(is_screened)
                .map_or(Passage::Send, |it| it.passage(peer, Some(row), record))
        };
        senders.push(membership.others(), passage, fx);
    }

    pub(super) fn withholds_transient(&self, to: NodeKey, record: &Bytes) -> bool {
        self.screen_of(to).is_some_and(|screen| screen.passage(to, None, record) != Passage::Send)
    }

    /// A leaf names its leases before it speaks of any session.
    pub(super) fn present_leases(&mut self, peer: &NodeInfo) {
        let is_due =
            self.is_own_leaf() && peer.role == Role::Regional && peer.region == self.own.region;
        let screen = self.screening.screen.as_ref().filter(|_| is_due);
        for body in screen.map(|it| it.opening_frames()).unwrap_or_default() {
            self.fx.send(peer.key(), Lane::Control, &Frame::Leaf(body.into()));
        }
    }

    /// Whether a unit must stay a leaf, because as a peer it would be sent everything.
    pub(super) fn must_stay_leaf(&self, unit: NodeKey) -> bool {
        self.grants().enforces_leases()
            && self.grants().confines(unit)
            && self.is_leaf(unit)
            && (unit == self.own.key() || !self.is_own_leaf() && self.has_chosen_leaves())
    }

    pub(super) fn admit_shape(&self, peer: NodeKey, is_leaf: bool) -> Result<(), Excess> {
        if is_leaf || !self.must_stay_leaf(peer) {
            return Ok(());
        }
        self.grants().refuses(peer, Violation::Handshake, Excess::Shape);
        Err(Excess::Shape)
    }

    pub(super) fn note_listed_shape(&mut self, listing: &Listing) {
        let is_unit = listing.info.as_ref().is_some_and(|info| info.role == Role::Rsu);
        match self.is_own_leaf() && is_unit && !listing.is_leaf && !listing.has_departed {
            true => self.screening.peers.insert(listing.node),
            false => self.screening.peers.remove(&listing.node),
        };
    }

    /// Whether a peer of this leaf is a unit that has to go through a server.
    pub(super) fn is_stranger(&self, peer: NodeKey) -> bool {
        self.is_own_leaf()
            && !self.membership.is_neighbour(peer)
            && self.grants().enforces_leases()
            && self.grants().confines(peer)
            && !self.screening.peers.contains(&peer)
    }

    /// Whether a frame that another region's server has passed on is taken. That server does not know the sessions here.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other frame takes a session")]
    pub(super) fn passes_border(&self, from: NodeKey, to: NodeKey, frame: &Frame) -> bool {
        let is_foreign = |_: &_| {
            self.serves_leaves()
                && self.grants().confines(from)
                && self.grants().get(from).is_some_and(|it| it.region != self.own.region)
        };
        let Some(screen) = self.screening.screen.as_ref().filter(is_foreign) else {
            return !self.is_hearsay(from, frame);
        };
        let client = match frame {
            Frame::Handover(bytes) => Heading::of(bytes)
                .filter(|it| Act::of_handover(it, to).is_some_and(|act| act != Act::Give))
                .map(|it| it.client),
            Frame::RegistryPut(put) => Some(put.item.client.clone()),
            Frame::Superseded(it) => Some(it.client.clone()),
            Frame::Begun(it) | Frame::TakenOver(it) => Some(it.client.clone()),
            _ => None,
        };
        !client.is_some_and(|client| {
            let name = client.name().unwrap_or(&client.client_id);
            let what = format_args!(
                "it claimed {name:?}, a back-office client whose session is not there"
            );
            screen.guarded_owner(from, &client, self.registry.entry(&client)).is_some()
                && self.grants().refuses(from, Violation::Claim, what)
        })
    }

    /// Whether another region's server says that a third node has taken a guarded session of this region.
    ///
    /// It may have that from a unit, whose claim it could not judge. A new owner also speaks for itself.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other frame names a new owner")]
    fn is_hearsay(&self, from: NodeKey, frame: &Frame) -> bool {
        let is_foreign = |_: &_| {
            self.registry.is_abroad(from)
                && self.serves_leaves()
                && self.grants().enforces_leases()
                && !self.grants().confines(from)
        };
        let Some(screen) = self.screening.screen.as_ref().filter(is_foreign) else { return false };
        let is_guarded = |client: &ClientKey, winner: Option<Claim>| {
            let owner = || screen.guarded_owner(from, client, self.registry.entry(client));
            winner.is_none_or(|it| it.node != from)
                && owner().is_some_and(|owner| {
                    !self.registry.is_abroad(owner.node) && winner.is_none_or(|it| it > owner)
                })
        };
        match frame {
            Frame::Handover(bytes) => Heading::of(bytes).is_some_and(|it| {
                matches!(it.kind, Kind::Refused(Refusal::Unknown))
                    && is_guarded(&it.client, Some(it.claim))
            }),
            Frame::RegistryPut(RegistryPut { item, .. }) => RegistryEntry::decode(&item.entry)
                .is_ok_and(|it| is_guarded(&item.client, Some(it.owner_claim()))),
            Frame::Superseded(it) => is_guarded(&it.client, Some(it.winner)),
            Frame::TakenOver(it) => is_guarded(&it.client, None),
            _ => false,
        }
    }

    /// Whether a frame that a peer has made for the node `to` is taken, or passed on.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other frame changes a session")]
    pub(super) fn passes(&mut self, peer: NodeKey, to: NodeKey, frame: &Frame) -> bool {
        if !self.grants().is_active() {
            return true;
        } else if self.is_hearsay(peer, frame) {
            return false;
        }
        match frame {
            Frame::Handover(bytes) => Heading::of(bytes).is_none_or(|heading| {
                Act::of_handover(&heading, to)
                    .is_none_or(|it| self.allows(peer, &heading.client, it))
            }),
            Frame::RegistryPut(put) => {
                let is_allowed = self.allows(peer, &put.item.client, Act::Own);
                if !is_allowed && to == self.own.key() {
                    self.decline_put(peer, put);
                }
                is_allowed
            }
            Frame::Superseded(it) => self.allows(peer, &it.client, Act::Take),
            Frame::Begun(it) | Frame::TakenOver(it) => self.allows(peer, &it.client, Act::Take),
            // A leaf is no registry replica.
            Frame::RegistryForget(_)
            | Frame::GroupDigests(_)
            | Frame::BucketDigests(_)
            | Frame::BucketKeys(_)
            | Frame::BucketTags(_)
            | Frame::RepairWants(_)
            | Frame::RepairEntries(_) => {
                !(self.is_stranger(peer) || self.screens(peer) && self.grants().enforces_leases())
            }
            _ => true,
        }
    }

    fn allows(&self, peer: NodeKey, client: &ClientKey, act: Act) -> bool {
        let Some(screen) = self.screen_of(peer) else { return !self.is_stranger(peer) };
        let is_owner = || match self.registry.entry(client) {
            _ if self.may_be_abroad(client, peer) => false,
            Some(entry) => entry.owner_node() == peer || entry.is_ended(),
            None => self.is_registry_replica(client),
        };
        if act.is_allowed(screen.tenure(peer, client), is_owner) {
            return true;
        }
        self.grants().count_unleased(peer, Violation::Claim);
        !self.grants().enforces_leases()
    }

    /// Tells a leaf who owns a session that it has no lease for, or it would keep its entry for ever.
    fn decline_put(&mut self, leaf: NodeKey, RegistryPut { id, item }: &RegistryPut) {
        let tenure = self.screen_of(leaf).map(|screen| screen.tenure(leaf, &item.client));
        if matches!(tenure, Some(Tenure::Kept | Tenure::None)) {
            let entry = self.registry.entry(&item.client);
            let winner = entry.as_ref().map_or(Claim::default(), RegistryEntry::owner_claim);
            let clean = entry.is_some_and(|entry| entry.owner.val.clean);
            let ack = RegistryAck { id: *id, client: item.client.clone(), winner, clean };
            self.fx.send(leaf, Lane::Control, &Frame::RegistryAck(ack));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handover::{Body, Cursor, HandoverFrame};

    const SOURCE: NodeKey = NodeKey(1);

    fn act(body: Body, to: NodeKey) -> Option<Act> {
        let (fragment, claim) = (Claim { epoch: 1, node: SOURCE }, Claim::default());
        let frame = HandoverFrame { client: ClientKey::anonymous("car"), fragment, claim, body };
        Act::of_handover(&Heading::of(&frame.encode()).unwrap(), to)
    }

    #[test]
    fn security_only_a_lease_takes_a_session_and_only_its_owner_ends_it() {
        let allowed = |act: Act, is_owner| {
            [Tenure::Leased, Tenure::Kept, Tenure::Pending, Tenure::None]
                .map(|tenure| act.is_allowed(tenure, || is_owner))
        };
        let takeover = act(Body::Takeover, SOURCE).unwrap();
        assert_eq!(allowed(takeover, true), [true, false, false, false]);
        assert_eq!(allowed(act(Body::Nudge, SOURCE).unwrap(), true), [true, true, false, false]);
        for body in [Body::Refused(Refusal::Unknown), Body::Pull { after: Cursor::default() }] {
            let act = act(body, SOURCE).unwrap();
            assert_eq!(allowed(act, false), [true, false, false, false]);
            assert_eq!(allowed(act, true), [true, true, false, true]);
        }
        assert_eq!(act(Body::Refused(Refusal::Unknown), NodeKey(2)), None, "it only answers");
    }
}
