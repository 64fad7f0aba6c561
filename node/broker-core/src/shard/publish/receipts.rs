//! The packet identifiers of inbound QoS 2 messages, from PUBLISH to PUBREL.

use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::session::Receipt;
use verge_mqtt_proto::{AckKind, InboundPublish, PacketId, ReasonCode};

use crate::shard::Shard;
use crate::shard::connection::streams::api::Via;
use crate::shard::turn::Effect;

impl Shard {
    /// Whether a QoS 2 PUBLISH came before; it is then acknowledged again, and no more.
    pub(super) fn received_before(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
    ) -> bool {
        let (Some(session), Some(packet_id)) = (self.sessions.get_mut(&no), publish.packet_id)
        else {
            return true;
        };
        let has_receipts = session.entry.is_some() && via.stream.is_control();
        if has_receipts && publish.dup {
            session.drop_stale_receipts(packet_id, publish);
        }
        let is_repeated =
            matches!(session.received(via.stream, packet_id, publish.dup), Receipt::Again);
        if is_repeated {
            self.acknowledge_in_order(via, AckKind::Pubrec, packet_id, ReasonCode::Success);
        } else if has_receipts {
            session.note_receipt(packet_id, publish);
        }
        is_repeated
    }

    /// PUBREL. PUBCOMP lets the client use the id again, so it waits until the id is forgotten on
    /// disk; a repetition does not pass the first.
    pub(in crate::shard) fn handle_pubrel(
        &mut self,
        via: Via,
        no: SessionNo,
        packet_id: PacketId,
        now: Now,
    ) {
        if self.config.mesh && self.holds_pubrel(via, no, packet_id, now) {
            return;
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let known = session.released(via.stream, packet_id);
        let reason = if known { ReasonCode::Success } else { ReasonCode::PacketIdentifierNotFound };
        let kind = AckKind::Pubcomp;
        let durable = session.is_durable();
        if known && durable {
            self.store_released(via, no, packet_id);
            let promise = self.conns.get(&via.conn).map(|conn| conn.listener.promise);
            self.turn.promise(self.shared.rules.packet_id_promise(promise.unwrap_or_default()));
        }
        if durable && self.turn.is_waiting() {
            self.turn.when_durable(Effect::Acknowledge { via, kind, packet_id, reason });
        } else {
            self.acknowledge(via, kind, packet_id, reason);
        }
    }
}
