//! Tells the core, the shards and the components which peers can be reached.

use std::net::SocketAddr;

use bytes::Bytes;
use verge_mesh_proto::LinkKind;
use verge_model::{Millis, Mutation, NodeId, NodeKey, Now};

use super::Hub;
use crate::mail::Mail;

impl Hub {
    /// A link came up.
    pub fn handle_link_up(&mut self, peer: &NodeId, kind: LinkKind, addr: SocketAddr, now: Now) {
        self.core.handle_link_up(peer, kind, addr, now);
        self.drain(now);
    }

    /// The peer's greeting on a link.
    pub fn handle_hello(&mut self, peer: &NodeId, kind: LinkKind, frame: Bytes, now: Now) {
        self.core.handle_hello(peer, kind, frame, now);
        self.follow_first_shape();
        *self.shared.custody.copies.write() = self.core.disk_copies(now.mono);
        self.drain(now);
        if kind == LinkKind::Fast && self.core.is_linked(peer.key(), kind) {
            self.linked(peer.key(), now);
            self.drain(now);
        }
    }

    /// Frames can be sent to the peer.
    pub(super) fn linked(&mut self, peer: NodeKey, now: Now) {
        self.absences.end(peer);
        self.note_heard(peer);
        self.note_versions();
        self.reset_leaf_link(peer);
        self.reset_lease_link(peer, now);
        self.reset_directory_link(peer);
        super::exclusive::reset_link(self, peer);
        self.bulk_forms.reset_link(peer);
        match self.core.holds_for(peer) {
            true => self.shared.custody.replaced.write().insert(peer),
            false => self.shared.custody.replaced.write().remove(&peer),
        };
        self.set_reachable(peer, true);
        self.mail_all(|| Mail::PeerUp(peer));
        self.refresh_peer(peer);
        self.begin_repair(peer, now);
        self.with_components(now, |all, cx| all.handle_link_up(peer, LinkKind::Fast, cx));
    }

    /// No frame reaches the peer.
    pub(super) fn unlinked(&mut self, peer: NodeKey, now: Now) {
        self.reset_leaf_link(peer);
        self.reset_lease_link(peer, now);
        self.reset_directory_link(peer);
        super::exclusive::reset_link(self, peer);
        self.bulk_forms.reset_link(peer);
        let is_stranger = self.shared.leaves.is_leaf() && self.core.info(peer).is_none();
        if is_stranger || self.core.is_routed_to(peer) {
            // A leaf has no use for that link.
            return self
                .with_components(now, |all, cx| all.handle_link_down(peer, LinkKind::Fast, cx));
        }
        self.note_absent(peer, now.mono, now);
        self.with_components(now, |all, cx| all.handle_link_down(peer, LinkKind::Fast, cx));
        self.set_reachable(peer, false);
    }

    /// No frame has reached a node since that time.
    pub(super) fn note_absent(&mut self, node: NodeKey, since: Millis, now: Now) {
        let is_back_soon = self.core.is_away_for_change(node, now.mono);
        match is_back_soon && self.absences.hide(node, since, now.mono) {
            true => self.refresh_peer(node),
            false => self.tell_absent(node, since),
        }
    }

    pub(super) fn tell_absent(&mut self, node: NodeKey, since: Millis) {
        self.shared.silences.begin(node, since);
        self.refresh_peer(node);
        self.mail_all(|| Mail::PeerDown(node));
    }

    /// Groups choose among nodes in reach.
    pub(super) fn set_reachable(&mut self, peer: NodeKey, reachable: bool) {
        self.part.note_reach();
        if !Mutation::ReachNotTold.is_on() {
            self.shared.router.set_reachable(peer, reachable);
        }
    }

    /// The longest round trip of any link as measured now.
    pub fn note_round_trip(&mut self, longest: std::time::Duration) {
        self.core.note_round_trip(longest);
    }

    /// The fast link to a peer has sent data that has been unanswered for this long, or has none.
    pub fn note_unanswered(&mut self, peer: NodeKey, time: Option<std::time::Duration>, now: Now) {
        match time {
            Some(time) => {
                let since = Millis(now.mono.0.saturating_sub(time.as_millis() as u64));
                if self.shared.silences.begin(peer, since) {
                    self.cut_off.ask();
                }
                self.core.note_silent(peer, true);
                self.drain(now);
            }
            None => {
                self.note_heard(peer);
                self.drain(now);
            }
        }
    }

    pub(super) fn note_heard(&mut self, peer: NodeKey) {
        if self.shared.silences.end(peer) {
            self.cut_off.ask();
            self.core.note_silent(peer, false);
        }
    }

    /// A dialled address turned out to be a node that is linked already.
    pub fn handle_dial_answered(&mut self, peer: &NodeId, addr: SocketAddr, now: Now) {
        self.core.handle_dial_answered(peer, addr);
        self.drain(now);
    }

    /// A link went down.
    pub fn handle_link_down(&mut self, peer: NodeKey, kind: LinkKind, now: Now) {
        self.core.handle_link_down(peer, kind, now);
        self.drain(now);
        if kind == LinkKind::Fast {
            self.unlinked(peer, now);
        }
    }
}
