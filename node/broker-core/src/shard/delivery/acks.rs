//! Handles a client's acknowledgements of its deliveries (MQTT 5.0, 4.3).

use verge_broker_types::ids::SessionNo;
use verge_model::{Mutation, Now};
use verge_mqtt_proto::session::{Inflight, Received};
use verge_mqtt_proto::{AckKind, PacketId, ReasonCode};

use super::settle_row;
use crate::debts;
use crate::ledger::{DropReason, Settled};
use crate::shard::connection::streams::acknowledges;
use crate::shard::connection::streams::api::Via;
use crate::shard::turn::Effect;
use crate::shard::{Shard, workers};

impl Shard {
    pub(in crate::shard) fn handle_puback(
        &mut self,
        via: Via,
        no: SessionNo,
        packet_id: PacketId,
        success: bool,
        now: Now,
    ) {
        let Self { sessions, conns, turn, shared, tally, .. } = self;
        let Some(session) = sessions.get_mut(&no) else { return };
        if !acknowledges(session, conns, via, packet_id) {
            workers::handle_puback(self, via.conn, (packet_id, success), now);
            return;
        }
        session.outbound.tell_time(now.mono);
        // Refused or not, the debt ends: nobody else gets the message [MQTT-4.8.2-6].
        let settled = match success {
            true => Settled::Delivered,
            false => Settled::Dropped(DropReason::Refused),
        };
        if let Some(class) = session.outbound.passed(packet_id, AckKind::Puback) {
            tally.settled_class(settled, class, shared);
            turn.intake.was_due();
        } else if let Some(entry) = session.outbound.handle_puback(packet_id) {
            tally.settled(settled, &session.client, &entry.message, shared);
            settle_row(session, &entry, now, &mut turn.batch);
            turn.settled();
            turn.intake.was_due();
        } else if workers::handle_puback(self, via.conn, (packet_id, success), now) {
            return;
        } else {
            return self.unexpected_ack(via, no, (AckKind::Puback, packet_id), false, now);
        }
        let more = session.outbound.may_send();
        self.owes_less(no, more, now);
    }

    pub(in crate::shard) fn handle_pubrec(
        &mut self,
        via: Via,
        no: SessionNo,
        packet_id: PacketId,
        success: bool,
        now: Now,
    ) {
        let Self { sessions, conns, shared, tally, .. } = self;
        let Some(session) = sessions.get_mut(&no) else { return };
        if !acknowledges(session, conns, via, packet_id) {
            return self.unexpected_ack(via, no, (AckKind::Pubrec, packet_id), success, now);
        }
        session.outbound.tell_time(now.mono);
        if session.outbound.is_passing(packet_id) {
            if !success && let Some(class) = session.outbound.passed(packet_id, AckKind::Pubrec) {
                tally.settled_class(Settled::Dropped(DropReason::Refused), class, shared);
                let more = session.outbound.may_send();
                return self.owes_less(no, more, now);
            }
            return match success && session.outbound.passed_half(packet_id) {
                true => self.acknowledge(via, AckKind::Pubrel, packet_id, ReasonCode::Success),
                false => self.unexpected_ack(via, no, (AckKind::Pubrec, packet_id), success, now),
            };
        }
        match session.outbound.handle_pubrec(packet_id, success) {
            // The client contradicts its earlier PUBREC, whose PUBREL is on its way.
            Received::Release if !success => {}
            Received::Release => {
                let found = session.outbound.inflight(packet_id);
                let stored = |found: &&Inflight| {
                    found.entry.stored.is_stored()
                        && session.is_durable()
                        && !Mutation::ReleaseNotStored.is_on()
                };
                if let Some(inflight) = found.filter(stored) {
                    let batch = &mut self.turn.batch;
                    debts::put_inflight(no, &inflight.entry, packet_id, true, batch);
                    session.outbound.mark(packet_id);
                    let promise = self.conns.get(&via.conn).map(|conn| conn.listener.promise);
                    self.turn
                        .promise(self.shared.rules.packet_id_promise(promise.unwrap_or_default()));
                    self.turn.when_durable(Effect::Release { via, packet_id });
                } else {
                    self.acknowledge(via, AckKind::Pubrel, packet_id, ReasonCode::Success);
                }
            }
            Received::Refused(entry) => {
                let settled = Settled::Dropped(DropReason::Refused);
                self.settle(no, &entry, settled, now);
                self.pump(no, now);
                self.note_drained(no, now);
            }
            Received::Unknown => {
                self.unexpected_ack(via, no, (AckKind::Pubrec, packet_id), success, now)
            }
        }
    }

    pub(in crate::shard) fn handle_pubcomp(
        &mut self,
        via: Via,
        no: SessionNo,
        packet_id: PacketId,
        now: Now,
    ) {
        let Self { sessions, conns, turn, shared, tally, timers, .. } = self;
        let Some(session) = sessions.get_mut(&no) else { return };
        if !acknowledges(session, conns, via, packet_id) {
            return;
        }
        session.outbound.tell_time(now.mono);
        if let Some(class) = session.outbound.passed(packet_id, AckKind::Pubcomp) {
            tally.settled_class(Settled::Delivered, class, shared);
            turn.intake.was_due();
        } else if let Some(entry) = session.outbound.handle_pubcomp(packet_id) {
            tally.settled(Settled::Delivered, &session.client, &entry.message, shared);
            settle_row(session, &entry, now, &mut turn.batch);
            if shared.copies.are_made() && session.entry.is_some() && entry.stored.is_stored() {
                session.mark_completed(entry.name(), now, &mut turn.batch);
                if let Some(due) = session.moving.completed_due() {
                    timers.rearm(&mut session.armed, due, crate::shard::Timer::Session(no));
                }
            }
            turn.settled();
            turn.intake.was_due();
        } else {
            return self.unexpected_ack(via, no, (AckKind::Pubcomp, packet_id), false, now);
        }
        let more = session.outbound.may_send();
        self.owes_less(no, more, now);
    }

    /// Handles an acknowledgement that completes nothing.
    ///
    /// Before MQTT 5.0 the wrong kind for a message in flight is a protocol violation and closes the
    /// connection [3.1.1 MQTT-4.8.0-1]. Otherwise only a successful PUBREC is answered
    /// [MQTT-4.3.3-4], so that the client can release the packet id.
    #[cold]
    fn unexpected_ack(
        &mut self,
        via: Via,
        no: SessionNo,
        (kind, packet_id): (AckKind, PacketId),
        success: bool,
        now: Now,
    ) {
        let Some(session) = self.sessions.get(&no) else { return };
        let is_v3 = self.conns.get(&via.conn).is_some_and(|conn| !conn.version().is_v5());
        if is_v3 && session.outbound.is_mismatched(packet_id, kind) {
            self.disconnect(via.conn, ReasonCode::ProtocolError, now);
        } else if kind == AckKind::Pubrec && success {
            self.acknowledge(via, AckKind::Pubrel, packet_id, ReasonCode::PacketIdentifierNotFound);
        }
    }
}
