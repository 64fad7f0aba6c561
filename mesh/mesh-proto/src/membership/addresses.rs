//! Addresses that change while a node runs: those of its seeds, its own, and those of members.
//!
//! A node's handshake carries the address that it started with, for its whole incarnation. Peers
//! rely on that to detect two nodes with one name. A new address travels in the node's SWIM
//! identity instead, which every version of the protocol follows.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use verge_model::{Millis, NodeId};

use super::dialer::Target;
use super::{Member, Membership};
use crate::config::{Addresses, NodeInfo};
use crate::effects::{Effects, LinkState};
use crate::output::{LinkKind, Output};

impl Membership {
    /// Takes the addresses that this node's host names resolve to now.
    pub(crate) fn set_addresses(&mut self, addresses: &Addresses, now: Millis, fx: &mut Effects) {
        if self.left {
            return;
        }
        let own = addresses.advertise.unwrap_or(self.swim.identity().addr);
        if own != self.swim.identity().addr {
            self.swim.move_to(own, now);
            self.announce_due = now;
            self.dialer.hurry(now, |_| true);
            self.pump(now, fx);
        }
        let wanted: BTreeSet<SocketAddr> =
            addresses.join.iter().copied().filter(|addr| *addr != own).collect();
        self.is_only_seed = wanted.is_empty() && !addresses.join.is_empty();
        for addr in self.joins.keys().filter(|addr| !wanted.contains(*addr)) {
            self.dialer.drop_target(Target::Join(*addr));
        }
        self.joins.retain(|addr, _| wanted.contains(addr));
        for addr in wanted {
            self.joins.entry(addr).or_default();
            self.dialer.want(Target::Join(addr), now);
        }
    }

    /// Dials a member whose certificate was presented at an address where it was not expected.
    ///
    /// A node that is not a member is left alone: it may belong to another mesh of the same CA.
    pub(crate) fn found_at(&self, peer: &NodeId, addr: SocketAddr, fx: &mut Effects) {
        let key = peer.key();
        let member = self.members.get(&key).filter(|member| member.node_id == *peer);
        let has_moved = member.is_some_and(|member| member.addr != addr);
        let kind = LinkKind::Fast;
        let lacks_link = fx.link(key, kind) == LinkState::Down || fx.is_relayed(key, kind);
        if has_moved && lacks_link && !self.left && !self.quarantined.contains_key(&key) {
            fx.push(Output::Dial { addr, node: Some(peer.clone()), kind });
        }
    }
}

impl Member {
    /// Where to dial the member after its handshake `info`.
    pub(super) fn addr_after(&self, info: &NodeInfo) -> SocketAddr {
        let renewed = self
            .identity
            .as_ref()
            .filter(|identity| identity.incarnation == info.incarnation && identity.renewal > 0);
        renewed.map_or(info.mesh_addr, |identity| identity.addr)
    }
}
