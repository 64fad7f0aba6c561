//! Passes the hub's output to the links, and handles links that are full.

use std::net::SocketAddr;

use bytes::Bytes;
use verge_broker_core::ledger::Qos0Drop;
use verge_mesh::{LinkInfo, Links, SendError};
use verge_mesh_proto::wire::{
    is_of_a_connect, is_of_a_leaf, is_transient, is_unordered_admin, may_be_left_out,
};
use verge_mesh_proto::{LANE_BUSY_BYTES, LANE_CROWDED_BYTES, Lane};
use verge_model::{NodeId, NodeKey, Role};
use verge_service::mesh::links::core_lane;

use super::Driver;

/// The largest admin frame that overtakes a backlog, and the backlog that it may wait for.
const OVERTAKING_BYTES_MAX: usize = 16 << 10;

/// Whether a CONNECT or a message for a neighbour may be waiting for the reply to a frame.
pub(super) fn is_request(lane: Lane, frame: &[u8]) -> bool {
    lane == Lane::Control
        && (is_of_a_connect(frame) || is_of_a_leaf(frame) || may_be_left_out(frame))
}

impl Driver {
    /// Links dial the bulk link of a pair themselves, for as long as its fast link stands.
    pub(super) fn dial(
        &self,
        addr: SocketAddr,
        node: Option<NodeId>,
        kind: verge_mesh_proto::LinkKind,
    ) {
        match (kind, &self.links) {
            (verge_mesh_proto::LinkKind::Fast, Some(links)) => {
                // Those that a node cannot do without are few, and wait for nobody.
                let role = |node: &NodeId| self.hub.core().info(node.key()).map(|info| info.role);
                match node.as_ref().map(role) {
                    None | Some(Some(Role::Regional | Role::Cloud)) => links.dial(addr, node),
                    Some(None | Some(Role::Rsu)) => links.dial_in_turn(addr, node),
                };
            }
            (verge_mesh_proto::LinkKind::Fast, None) | (verge_mesh_proto::LinkKind::Bulk, _) => {}
        }
    }

    /// Clients may publish more at QoS 0 or connect faster than a link carries, repair may find more missing than a lane holds, and
    /// more sessions may wait for a node that is back: all do without what comes while much waits.
    pub(super) fn send(&self, peer: NodeKey, lane: Lane, frame: Bytes) {
        let Some(links) = &self.links else { return };
        if is_transient(&frame) {
            return match links.send_perishable(peer, lane, frame) {
                Ok(()) => {}
                Err(SendError::NoLink) => self.dropped(Qos0Drop::Unlinked, lane, 1),
                Err(SendError::Full) => self.dropped(Qos0Drop::LinkFull, lane, 1),
                Err(SendError::TooLarge(_)) => self.dropped(Qos0Drop::TooLarge, lane, 1),
            };
        }
        if may_be_left_out(&frame) && links.queued_bytes(peer, lane) > LANE_BUSY_BYTES {
            return tracing::debug!(%peer, "the stream is busy; a frame is sent again later");
        }
        if is_of_a_connect(&frame) && links.queued_bytes(peer, lane) > LANE_CROWDED_BYTES {
            let peer = self.name_of(peer);
            return tracing::warn!(peer, "clients connect faster than a link reports them");
        }
        if let Some(better) = self.better_lane(links, peer, &frame)
            && links.send(peer, better, frame.clone()).is_ok()
        {
            return;
        }
        self.check_sent(peer, Some(links.send(peer, lane, frame)));
    }

    /// Another lane for a frame whose order does not matter, by what is queued for the peer.
    fn better_lane(&self, links: &Links, peer: NodeKey, frame: &[u8]) -> Option<Lane> {
        let (core, queued) = (self.hub.core(), |lane| links.queued_bytes(peer, lane));
        if core.may_answer_on_bulk(peer, frame) {
            // There it shares a packet with QUIC's acknowledgement of those messages, or with data.
            return (queued(Lane::Telemetry) == 0).then_some(Lane::Telemetry);
        }
        // An operator needs a node's status most when it has a backlog.
        let overtakes = is_unordered_admin(frame)
            && frame.len() <= OVERTAKING_BYTES_MAX
            && queued(Lane::Telemetry) + queued(Lane::Bulk) > OVERTAKING_BYTES_MAX
            && core.is_linked(peer, verge_mesh_proto::LinkKind::Fast);
        overtakes.then_some(Lane::Control)
    }

    fn dropped(&self, reason: Qos0Drop, lane: Lane, count: usize) {
        self.shared.counters.dropped_qos0_for(reason, core_lane(lane).class(), count);
    }

    /// Other frames of a lane are never skipped: a lane that takes no more ends its links, and both sides
    /// begin again where they know they stand.
    pub(super) fn check_sent(&self, peer: NodeKey, sent: Option<Result<(), SendError>>) {
        match sent {
            // Its `Down` is on the way.
            None | Some(Ok(()) | Err(SendError::NoLink)) => {}
            Some(Err(error @ (SendError::Full | SendError::TooLarge(_)))) => {
                let name = self.name_of(peer);
                tracing::warn!(peer = name, %error, "links closed to resynchronise");
                self.close(peer, &error.to_string());
            }
        }
    }

    pub(super) fn close(&self, peer: NodeKey, reason: &str) {
        if let Some(links) = &self.links {
            links.close(peer, reason);
        }
    }

    pub(super) fn count_perished(&self, of: &[LinkInfo]) {
        let Some(links) = &self.links else { return };
        for (link, lane) in of.iter().flat_map(|link| link.lanes.map(|it| (link, it.lane))) {
            let count = links.take_perished(link.peer.key(), lane);
            self.dropped(Qos0Drop::LinkFull, lane, count as usize);
        }
    }
}
