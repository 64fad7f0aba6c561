//! Outbound messages: sends pending deliveries to this shard's sessions and handles their
//! acknowledgements (MQTT 5.0, 4.3, 4.4, 4.9).
//!
//! Owns no `Shard` fields: queues belong to their sessions. Called by `publish` with new
//! deliveries, `subscribe` with retained messages, `turn` to send backlogs, and `dispatch` with
//! acknowledgements and commits. `connection`, `session`, `queue` and `handover` call it to
//! complete or reassign deliveries and to store packet ids.
//!
//! | file | responsibility |
//! |---|---|
//! | `ack_batch` | handles a run of acknowledgements at once |
//! | `acks` | handles one acknowledgement |
//! | `encode` | encodes a message for a client |
//! | `immediate` | bypasses the queue of a session without a backlog |
//! | `pacing` | holds a session to its delivery rate |
//! | `persist_ids` | stores QoS 1 packet ids when acknowledgements are late |
//! | `screen` | withholds queued and resent messages that the client may not receive |
//! | `sent_commands` | sends a session each command of a Kafka source once |
//! | `shared_group` | reassigns messages within a shared subscription |

mod ack_batch;
mod acks;
pub(super) mod encode;
mod immediate;
pub(super) mod pacing;
pub(super) mod persist_ids;
pub(super) mod screen;
pub(super) mod sent_commands;
pub(super) mod shared_group;

use verge_broker_types::ids::SessionNo;
use verge_model::{Mutation, Now};
use verge_mqtt_proto::session::{Entry, OrderKey, Step};
use verge_mqtt_proto::{PacketId, PublishParts, QoS};
use verge_storage::Batch;
use verge_storage::key::LANE_OWN;

use crate::debts;
use crate::drops::Dropped;
use crate::ledger::{DropReason, Qos0Drop, Settled};
use crate::shard::Shard;
use crate::shard::api::{ConnId, Delivery};
use crate::shard::connection::Conn;
use crate::shard::connection::streams::api::Via;
use crate::shard::delivery::encode::{
    awaits_clock, first_publish, is_overdue, send_inflight, undue, write_publish, write_pubrel,
};
use crate::shard::delivery::pacing::Load;
use crate::shard::delivery::screen::{Screened, deny, screen_next};
use crate::shard::delivery::sent_commands::{NextCommand, packet_of};
use crate::shard::session::Session;
use crate::shard::subscribe::nearby;
use crate::shard::turn::scheduler::Allowance;
use crate::shared::NodeShared;
use crate::subscribers::Withheld;

impl Shard {
    /// Takes on one debt.
    pub(in crate::shard) fn take_delivery(&mut self, delivery: Delivery, now: Now) {
        let no = delivery.session;
        if delivery.stored.is_stored()
            && !self.sessions.contains_key(&no)
            && self.owes_away(&delivery, now)
        {
            return;
        }
        let Some(session) = self.sessions.get_mut(&no) else {
            if delivery.qos != QoS::AtMostOnce {
                self.tally.accepted(delivery.message.class);
                let settled = Settled::Dropped(DropReason::SessionEnded);
                let left = self.redeliver(no, vec![(entry_of(delivery), None)], false, now);
                for (entry, _) in left {
                    self.shared.ledger.settle(settled, entry.message.class, 1);
                    debts::delete(no, &entry, &mut self.turn.batch);
                }
            }
            return;
        };
        if delivery.qos == QoS::AtMostOnce {
            self.send_now(&delivery, now);
            return;
        }
        tracing::trace!(
            client_id = %session.client,
            session = no.0,
            id = %delivery.message.id,
            topic = delivery.message.topic.as_str(),
            again = session.moving.has_seen(delivery.name()),
            sealed = session.is_sealed(),
            "delivery"
        );
        let had = session.moving.has_seen(delivery.name());
        let had = had && !session.is_for_another_stream(&delivery);
        if session.moving.is_importing() {
            self.note_straight(&delivery, had, now);
            self.note_if_routed_late(&delivery);
            self.note_if_recent(&delivery, now);
        }
        if had {
            self.shared.counters.duplicate_suppressed(1);
            let was_in_doubt = self.clears_doubt(&delivery);
            if !self.gives_way(&delivery) {
                self.leave_place(no, &entry_of(delivery), now);
                if was_in_doubt {
                    self.review_doubt(no, now);
                }
                return;
            }
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let seen = session.moving.note_seen(delivery.name()) && delivery.stored.is_stored();
        if seen && !Mutation::SeenNotStored.is_on() {
            self.turn.batch.put_seen(no.0, delivery.name(), now.wall);
        }
        if let Some(streams) = &mut session.streams {
            streams.note_delivery(&delivery);
        }
        self.tally.accepted(delivery.message.class);
        if !delivery.tag.is_control() && self.is_for_ended_stream(&delivery) {
            let settled = Settled::Dropped(DropReason::StreamEnded);
            for (entry, _) in self.redeliver(no, vec![(entry_of(delivery), None)], false, now) {
                self.settle(no, &entry, settled, now);
            }
            return;
        }
        let mut entry = entry_of(delivery);
        // It was planned before its member's connection was lost.
        if entry.share.is_some() && self.is_away(no) {
            let mut stays = self.redeliver(no, vec![(entry, None)], true, now);
            let Some((kept, _)) = stays.pop() else { return };
            entry = kept;
        }
        let Some(mut entry) = self.send_at_once(no, entry, now) else { return };
        self.put_behind_given(no, &mut entry, now);
        if self.tenants.is_on() {
            let Some(kept) = self.within_quota(no, entry, now) else { return };
            entry = kept;
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let (expires, is_stored) = (entry.message.expires_at, entry.stored.is_stored());
        let bytes = entry.message.payload.len();
        if let Err((_, entry)) = session.outbound.enqueue(entry) {
            return self.overflow(no, entry, now);
        }
        let (filling, away) = (session.outbound.is_filling(), session.conn.is_none());
        if !away && session.outbound.is_behind() {
            self.pace.grows();
        }
        if !away && (session.outbound.is_behind() || !session.outbound.may_send_now()) {
            self.turn.queued();
            if let Some(conn) = session.conn.filter(|_| !is_stored) {
                self.turn.backlogs(conn, bytes);
            }
        }
        if session.is_sealed() {
            self.nudge(no);
        } else {
            self.pump(no, now);
        }
        if away {
            self.expiry.watch(no, now.wall, expires, now, &mut self.timers);
        }
        if filling {
            self.holds.note_queued(no);
            self.note_grown(no);
            self.note_full(no, now);
            self.note_filling(no, now);
        }
        if self.shared.memory.is_full() {
            self.note_hoard(no, now);
        }
    }

    /// Sends a QoS 0 message, or drops it if its client is away or slow.
    pub(in crate::shard) fn send_now(&mut self, delivery: &Delivery, now: Now) {
        if self.authz.is_active() && self.withholds(delivery, now) {
            return;
        }
        let Some(session) = self.sessions.get_mut(&delivery.session) else {
            // It is not in memory, so its client is not here; or it ended.
            return self.tally.dropped_qos0(Qos0Drop::Away, delivery.message.class);
        };
        let (message, shared) = (&delivery.message, &self.shared);
        if let Some(next) = NextCommand::of(message, delivery.retain, delivery.share.is_some())
            && let Some(conn) = session.conn.and_then(|id| self.conns.get(&id))
            && !session.takes_command(&next, conn, shared, now, &mut self.turn.batch)
        {
            return shared.counters.duplicate_suppressed(1);
        }
        let mut dropped = |reason| {
            self.tally.dropped_qos0(reason, message.class);
            let event = (verge_rules::Event::DeliveryDropped, Some("qos0_msg"));
            self.tally.events.delivery(event, (&session.client, QoS::AtMostOnce), message, shared);
            shared.note_dropped(Dropped::Qos0(reason), &session.client, message);
        };
        let conn = session.conn.and_then(|id| Some((id, self.conns.get_mut(&id)?)));
        // A client that has no CONNACK yet is not there yet.
        let Some((id, conn)) = conn.filter(|(_, conn)| conn.session().is_some()) else {
            return dropped(Qos0Drop::Away);
        };
        // Nobody wants it who ended the stream it is for.
        let Some(stream) = conn.stream_of(session, delivery.tag) else { return };
        let full = conn.output_len(stream) >= self.config.output_bytes_high;
        let is_behind = || conn.replay.is_waiting() && message.class != verge_model::Class::Safety;
        if delivery.retain && (full || is_behind()) && conn.replay.wait(delivery) {
            return;
        }
        if full {
            nearby::note_dropped((delivery.session, message), shared, &mut self.timers, now);
            return dropped(Qos0Drop::OutputFull);
        }
        // A retained message waits for the rate, as it does for a full output.
        let timers = delivery.retain.then_some(&mut self.timers);
        if conn.is_paced() && !conn.takes(Load::of(message), timers, now) {
            if !(delivery.retain && conn.replay.wait(delivery)) {
                nearby::note_dropped((delivery.session, message), shared, &mut self.timers, now);
                self.tally.withheld(
                    Withheld::Rate,
                    (&session.client, QoS::AtMostOnce),
                    message,
                    shared,
                );
            }
            return;
        }
        if stream.is_control() {
            self.spare.lend(&mut conn.out);
        }
        let parts = PublishParts {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: delivery.retain,
            packet_id: None,
            topic: delivery.message.topic.as_str(),
            subscription_ids: &delivery.subscription_ids,
            topic_alias: None,
            message_expiry_interval: delivery.message.expiry_interval_left(now.wall),
            properties: &delivery.message.properties,
            payload: &delivery.message.payload,
        };
        if write_publish(
            conn,
            stream,
            message.class,
            &mut packet_of(&parts),
            Some(&message.payload),
        ) {
            self.tally.sent(QoS::AtMostOnce);
            self.tally.note_sent((&session.client, QoS::AtMostOnce), message, shared);
            self.mark_grown(Via { conn: id, stream });
        } else {
            self.spare.take_back(&mut conn.out);
            dropped(Qos0Drop::TooLarge);
        }
    }

    /// Sends what of it is in memory, within what is allowed.
    pub(in crate::shard) fn pump_near(&mut self, no: SessionNo, left: &mut Allowance, now: Now) {
        if self.send_near(no, left, now) {
            self.pass_on_denied(no, now);
            if self.sessions.get(&no).is_some_and(|it| it.outbound.aside().next().is_some()) {
                self.watch_doubt(no, now);
            }
        }
    }

    /// Returns whether it set messages aside: in doubt, or for other members of their groups.
    #[inline]
    fn send_near(&mut self, no: SessionNo, left: &mut Allowance, now: Now) -> bool {
        let Self { sessions, conns, turn, shared, config, tally, spare, authz, .. } = self;
        let Some(session) = sessions.get_mut(&no) else { return false };
        session.outbound.tell_time(now.mono);
        session.mind(&shared.memory);
        let waits = session.moving.is_storing() && session.outbound.owes_again();
        let may_send = session.outbound.may_send() && !waits;
        let Some(id) = session.conn.filter(|_| may_send) else { return false };
        let Some(conn) = conns.get_mut(&id) else { return false };
        if conn.streams.is_some() {
            return self.pump_streams(no, left, now);
        }
        spare.lend(&mut conn.out);
        let (mut written, mut is_any_aside) = (0, false);
        while conn.out_len() < config.output_bytes_high && !left.is_spent() {
            let start = conn.out_len();
            is_any_aside |= session.set_doubted_aside(config.node);
            if authz.is_active() {
                match screen_next(authz, session, conn, now) {
                    Screened::Send => {}
                    Screened::Wait => break,
                    Screened::Released => {
                        written += 1;
                        continue;
                    }
                    Screened::Denied(entry) => {
                        is_any_aside |= deny(session, entry, authz, (tally, shared), turn, now);
                        left.take(1, 0);
                        continue;
                    }
                }
            }
            if let Some(entry) = session.outbound.front()
                && awaits_clock(conn, entry, shared, &mut self.timers, now)
            {
                break;
            }
            // What expired, or is larger than the client takes, is settled without being sent
            // [MQTT-3.3.2-5, MQTT-3.1.2-25].
            if let Some((entry, settled)) =
                drop_unsendable(session, conn, shared, now, &mut turn.batch)
            {
                if is_overdue(settled) {
                    nearby::note_dropped((no, &entry.message), shared, &mut self.timers, now);
                }
                tally.settled(settled, &session.client, &entry.message, shared);
                settle_row(session, &entry, now, &mut turn.batch);
                left.take(1, 0);
                continue;
            }
            if conn.is_paced() && pacing::holds_back(session, conn, &mut self.timers, now) {
                break;
            }
            let Some(step) = session.outbound.next_step() else { break };
            match step {
                Step::Publish(packet_id) => {
                    let sent = first_publish(session, conn, packet_id, turn, (tally, shared), now);
                    written += usize::from(sent.is_some());
                }
                Step::PublishAgain(packet_id) => {
                    written += usize::from(
                        send_inflight(session, conn, packet_id, turn, shared, now).is_some(),
                    );
                }
                Step::ReleaseAgain(packet_id) => {
                    written += usize::from(write_pubrel(conn, packet_id))
                }
            }
            left.take(1, conn.out_len() - start);
        }
        if written > 0 {
            turn.dirty.mark(id, &mut conn.grown, written);
        } else {
            spare.take_back(&mut conn.out);
        }
        is_any_aside
    }

    /// Ends a debt, and with it its row.
    pub(in crate::shard) fn settle(
        &mut self,
        no: SessionNo,
        entry: &Entry,
        settled: Settled,
        now: Now,
    ) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        self.tally.settled(settled, &session.client, &entry.message, &self.shared);
        settle_row(session, entry, now, &mut self.turn.batch);
    }

    /// Sends a QoS 2 PUBLISH whose packet id is durable, if its connection is still there.
    pub(in crate::shard) fn send_stored(
        &mut self,
        id: ConnId,
        no: SessionNo,
        packet_id: PacketId,
        now: Now,
    ) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if session.conn != Some(id) {
            return;
        }
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| conn.session().is_some()) else {
            return;
        };
        if let Some(stream) =
            send_inflight(session, conn, packet_id, &mut self.turn, &self.shared, now)
        {
            self.tally.sent(QoS::ExactlyOnce);
            if let Some(inflight) = session.outbound.inflight(packet_id) {
                let to = (&session.client, QoS::ExactlyOnce);
                self.tally.note_sent(to, &inflight.entry.message, &self.shared);
            }
            self.mark_grown(Via { conn: id, stream });
        }
    }
}

/// The entry that stands for a delivery in its session's queue.
fn entry_of(delivery: Delivery) -> Entry {
    Entry {
        order: OrderKey { lane: LANE_OWN, seq: delivery.seq },
        message: delivery.message,
        qos: delivery.qos,
        retain: delivery.retain,
        subscription_ids: delivery.subscription_ids,
        tag: delivery.tag,
        stored: delivery.stored,
        marked: false,
        share: delivery.share,
    }
}

/// Ends the row of a debt.
pub(in crate::shard) fn settle_row(
    session: &mut Session,
    entry: &Entry,
    now: Now,
    batch: &mut Batch,
) {
    debts::delete(session.no, entry, batch);
    if session.entry.is_some() {
        session.note_settled(entry.name(), now.wall);
        session.moving.note_completed(entry.name());
        if session.moving.has_seen(entry.name())
            && entry.stored.is_stored()
            && !Mutation::SeenNotStored.is_on()
        {
            // A second copy is stored before this shard sees it, and the node may end in between.
            batch.put_over(session.no.0, entry.name());
        }
    }
}

/// Removes the entry at the front of the queue if it must not be sent.
fn drop_unsendable(
    session: &mut Session,
    conn: &Conn,
    shared: &NodeShared,
    now: Now,
    batch: &mut Batch,
) -> Option<(Entry, Settled)> {
    let entry = session.outbound.front()?;
    let settled = match undue(conn, entry, shared, now) {
        Some(settled) => settled,
        None => {
            let command = NextCommand::of_entry(entry)?;
            (!session.takes_command(&command, conn, shared, now, batch))
                .then_some(Settled::HadAlready)?
        }
    };
    session.outbound.drop_front().map(|entry| (entry, settled))
}
