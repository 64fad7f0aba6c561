//! Keeps messages and routes for a node that has returned with another disk, until its sessions are back.
//!
//! ```text
//! peer                                   the node, with a new log id
//!   |--Holding------------------------->|
//!   |--Offer, for each session--------->|  claims it
//!   |--Offered------------------------->|
//!   |<-Ready, and all its routes--------|  when all peers have offered, and all is claimed
//! ```
//!
//! Until `Ready` the peer forwards nothing, and plans by the routes of the old disk.

use std::collections::BTreeMap;

use verge_model::{Millis, NodeKey};

use super::MeshCore;
use crate::forward::Hold;
use crate::limits::MEMBERS_HEARD_WITHIN;
use crate::wire::{Features, Frame, NewDiskStep as Step};
use crate::{Lane, LinkKind};

#[derive(Debug, Default)]
pub(super) struct NewDisks {
    /// Peers with a new disk, and the last step that each was sent.
    held: BTreeMap<NodeKey, Step>,
    /// Linked peers that hold messages for this node, and the last step of each.
    holders: BTreeMap<NodeKey, Step>,
    /// Until when members that are up and not linked are awaited.
    meet_until: Option<Millis>,
}

impl NewDisks {
    pub(super) fn holds_for(&self, peer: NodeKey) -> bool {
        self.held.contains_key(&peer)
    }

    pub(super) fn link_down(&mut self, peer: NodeKey) {
        self.holders.remove(&peer);
    }
}

impl MeshCore {
    /// Tells peers that this node calls [`Self::sessions_are_back`]. Call it before the first link is up.
    pub fn claim_own_sessions(&mut self) {
        self.features = self.features.with(Features::NEW_DISK);
    }

    /// Says that the node joins host names.
    pub fn expect_seeds(&mut self) {
        self.membership.has_seed_names = true;
    }

    /// Whether the node has started empty, and may not know all members yet.
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.membership.is_joining() && !self.membership.has_met_all()
    }

    /// Whether messages are kept for a peer that has a new disk.
    #[must_use]
    pub fn holds_for(&self, peer: NodeKey) -> bool {
        self.new_disks.holds_for(peer)
    }

    /// Whether peers hold messages until this node has the sessions of its earlier disk.
    #[must_use]
    pub fn awaits_own_sessions(&self) -> bool {
        !self.new_disks.holders.is_empty()
    }

    /// Whether all of those have been offered.
    #[must_use]
    pub fn has_all_offers(&self, now: Millis) -> bool {
        let NewDisks { holders, meet_until, .. } = &self.new_disks;
        holders.values().all(|step| *step == Step::Offered)
            && (self.membership.has_met_all() || *meet_until <= Some(now))
    }

    /// They are claimed, and their routes are added.
    pub fn sessions_are_back(&mut self) {
        for peer in std::mem::take(&mut self.new_disks.holders).into_keys() {
            self.send_step(peer, Step::Ready);
            self.own_routes.handle_resync(peer, None);
        }
        self.settle();
    }

    /// A link is established, possibly to another disk than before.
    pub(super) fn review_disk(&mut self, peer: NodeKey, kind: LinkKind, is_new: bool, now: Millis) {
        if !self.peer_features.get(&peer).is_some_and(|it| it.has(Features::NEW_DISK)) {
            return self.release_held(peer);
        }
        if is_new || kind == LinkKind::Fast && self.new_disks.holds_for(peer) {
            self.new_disks.held.insert(peer, Step::Holding);
            self.senders.hold(peer, Hold::NewDisk);
            self.send_step(peer, Step::Holding);
            // Offers may have been lost with a link.
            self.registry.remind_anew(peer, now);
        }
    }

    pub(super) fn report_offered(&mut self) {
        let holding = self.new_disks.held.iter().filter(|(_, step)| **step == Step::Holding);
        for peer in Vec::from_iter(holding.map(|(peer, _)| *peer)) {
            if self.registry.has_reminded(peer) {
                self.new_disks.held.insert(peer, Step::Offered);
                self.send_step(peer, Step::Offered);
            }
        }
    }

    pub(super) fn take_new_disk_step(&mut self, peer: NodeKey, step: Step, now: Millis) {
        match step {
            Step::Holding | Step::Offered => {
                self.new_disks.meet_until.get_or_insert(now + MEMBERS_HEARD_WITHIN);
                self.new_disks.holders.insert(peer, step);
            }
            Step::Ready => self.release_held(peer),
        }
    }

    pub(super) fn release_held(&mut self, peer: NodeKey) {
        if self.new_disks.held.remove(&peer).is_some() {
            self.senders.release(peer, Hold::NewDisk);
        }
    }

    fn send_step(&mut self, peer: NodeKey, step: Step) {
        self.fx.send(peer, Lane::Control, &Frame::NewDisk(step));
    }
}
