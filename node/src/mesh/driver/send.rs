//! Passes the hub's output to the links, and handles links that are full.

use std::net::SocketAddr;

use bytes::Bytes;
use verge_broker_core::ledger::Qos0Drop;
use verge_mesh::{LinkInfo, SendError};
use verge_mesh_proto::wire::{is_of_a_connect, is_of_a_leaf, is_transient, may_be_left_out};
use verge_mesh_proto::{LANE_BUSY_BYTES, LANE_CROWDED_BYTES};
use verge_model::{NodeId, NodeKey, Role};
use verge_service::mesh::links::core_lane;

use super::Driver;

/// Whether a CONNECT or a message for a neighbour may be waiting for the reply to a frame.
pub(super) fn is_request(lane: verge_mesh::Lane, frame: &[u8]) -> bool {
    lane == verge_mesh::Lane::Control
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
    pub(super) fn send(&self, peer: NodeKey, lane: verge_mesh::Lane, frame: Bytes) {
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
        // There it shares a packet with QUIC's acknowledgement of those messages, or with data.
        let shared = verge_mesh::Lane::Telemetry;
        if self.hub.core().may_answer_on_bulk(peer, &frame)
            && links.queued_bytes(peer, shared) == 0
            && links.send(peer, shared, frame.clone()).is_ok()
        {
            return;
        }
        self.check_sent(peer, Some(links.send(peer, lane, frame)));
    }

    fn dropped(&self, reason: Qos0Drop, lane: verge_mesh::Lane, count: usize) {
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
