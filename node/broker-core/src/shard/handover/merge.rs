//! Merges the entries of an older log segment into the session at the target.

use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::BadRecord;
use verge_mesh_proto::handover::{Cursor, EntryState, TransferEntry};
use verge_model::{Claim, Class, Epoch, MessageId, Mutation, NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Entry, InflightState, OrderKey, Stored, StreamTag};
use verge_mqtt_proto::{PacketId, QoS, TopicFilter, matches};
use verge_storage::Batch;
use verge_storage::key::LANE_OWN;

use crate::debts;
use crate::ledger::Settled;
use crate::record::message_from_afar;
use crate::router::parts::FilterParts;
use crate::shard::Shard;
use crate::shard::api::{Delivery, StreamNo};
use crate::shard::connection::streams::api::Via;
use crate::shard::delivery::shared_group::share_of;
use crate::shard::handover::reorder::{Place, is_in_line};
use crate::shard::session::{Session, order_of};
use crate::shard::turn::Effect;
use crate::shared::NodeShared;
use crate::subscribers::Withheld;

impl Shard {
    /// Takes an entry of an older segment, or says why it is settled at once.
    pub(super) fn take_entry(
        &mut self,
        no: SessionNo,
        log: Claim,
        mut transfer: TransferEntry,
        now: Now,
    ) -> Result<Option<Settled>, BadRecord> {
        let Some(session) = self.sessions.get_mut(&no) else {
            return Ok(Some(Settled::HadAlready));
        };
        if session.entry.as_ref().is_some_and(|entry| entry.has_outlived(log)) {
            return Ok(Some(Settled::Discarded));
        }
        let mut inflight = match transfer.state {
            EntryState::Queued => None,
            EntryState::Sent { packet_id } => {
                PacketId::new(packet_id).map(|id| (id, InflightState::Published))
            }
            EntryState::Released { packet_id } => {
                PacketId::new(packet_id).map(|id| (id, InflightState::Released))
            }
        };
        let mut unreleased = false;
        // To look through a long queue for each message takes longer than to bring it here.
        let name = transfer.name();
        let again = session.moving.has_seen(name)
            || !session.moving.remembers_all() && session.outbound.contains(name);
        let moves = session.moving.change();
        let may_wait = !again && moves.hold_until.is_some();
        let place = is_in_line(transfer.id, transfer.share.is_some())
            .then(|| moves.straight.note_in_log(log, &transfer, may_wait, self.config.node));
        // Another segment may have brought it before its line came straight.
        let is_imported = || {
            again
                && session.moving.sorts()
                && session.outbound.queued_order(name).is_some_and(|order| order.lane != LANE_OWN)
        };
        if place.is_some_and(|place| place.follows_others && (!place.behind || is_imported())) {
            bring_forward(session, (log, self.config.node), &transfer, now, &mut self.turn.batch);
        }
        if again && !Mutation::NoDedupe.is_on() {
            self.shared.counters.duplicate_suppressed(1);
            if matches!(inflight, Some((_, InflightState::Published))) {
                session.note_sent_in_vain(&transfer, now, &mut self.turn.batch);
            }
            if session.is_durable()
                && let Some((entry, sent)) = session.outbound.note_stored(name, Stored::Whole)
            {
                // It came before, when it could not be stored.
                let batch = &mut self.turn.batch;
                if session.moving.has_seen(name) {
                    batch.put_seen(no.0, name, now.wall);
                }
                debts::put_entry(no, entry, now, batch);
                if let Some((id, state)) = sent {
                    debts::put_inflight(no, entry, id, state == InflightState::Released, batch);
                }
                return Ok(Some(Settled::HadAlready));
            }
            if let Some((id, InflightState::Released)) = inflight
                && let Some(entry) = session.outbound.release_received(id, name)
            {
                // A later owner got the client's PUBREC: a PUBLISH would be a new message to it.
                if entry.marked {
                    debts::put_inflight(no, entry, id, true, &mut self.turn.batch);
                }
                return Ok(Some(Settled::HadAlready));
            }
            let free = |(id, _): &(PacketId, _)| session.outbound.inflight(*id).is_none();
            let Some(sent) = inflight.filter(free) else { return Ok(Some(Settled::HadAlready)) };
            if let Some(copy) = session.outbound.take_queued(name) {
                // What the client may have seen under the source's packet id goes on under that
                // id; the copy that was not sent yet gives way to it.
                self.shared.ledger.settle(Settled::HadAlready, copy.message.class, 1);
                debts::delete(no, &copy, &mut self.turn.batch);
            } else if transfer.qos == QoS::ExactlyOnce.bits() {
                // The client has the message, and may wait for the release of that id: an id that
                // is never released would hide the next message that is sent under it.
                let id = keep_later_id(session, name, (log, sent), &mut self.turn.batch);
                inflight = Some((id, InflightState::Released));
                unreleased = true;
                // Or it has yet to get it, under another id. By the message's name this entry would tell the next owner
                // that it has.
                transfer.message.id = self.shared.next_will_id();
            } else {
                return Ok(Some(Settled::HadAlready));
            }
        }
        if inflight.is_none() && is_unsubscribed(session, log, &transfer) {
            return Ok(Some(Settled::Discarded));
        }
        let share = share_of(transfer.share.take());
        if let Some(group) =
            share.as_deref().filter(|it| inflight.is_none() && has_left(session, it))
        {
            // Under its own name it would be taken for a copy, should it come back by another segment.
            let mut record = transfer.message.clone();
            record.id = self.shared.next_will_id();
            let message = message_from_afar(record, self.shared.next_message_id())?;
            if self.leave_to_group(no, (log, group), &message, now) {
                self.take_settled(no, &[name]);
                return Ok(Some(Settled::Redelivered));
            }
        }
        let Some(session) = self.sessions.get_mut(&no) else {
            return Ok(Some(Settled::HadAlready));
        };
        // After four claims bands repeat; an id that is taken cannot be taken over.
        let taken = inflight.take_if(|(id, _)| session.outbound.inflight(*id).is_some());
        if let Some((_, InflightState::Released)) = taken {
            self.take_settled(no, &[name]);
            return Ok(Some(Settled::HadAlready));
        }
        let is_unjudged =
            inflight.is_none() && share.is_none() && may_be_unjudged(session, log, transfer.cursor);
        let message = message_from_afar(transfer.message, self.shared.next_message_id())?;
        if is_unjudged && session.rules_out(&message, QoS::AtLeastOnce) {
            self.shared.subscribers.count(Withheld::Filter);
            return Ok(Some(Settled::Discarded));
        }
        let order = match place {
            Some(Place { behind: true, .. }) => {
                let seq = self.shared.next_queue_seq();
                put_behind(session, &message, &self.shared, now, &mut self.turn.batch);
                OrderKey { lane: LANE_OWN, seq }
            }
            Some(_) => session.import_order(Some(log), &message),
            None => session.import_order(None, &message),
        };
        let entry = Entry {
            order,
            qos: QoS::from_bits(transfer.qos).unwrap_or(message.qos),
            retain: transfer.retain,
            subscription_ids: SmallVec::from_vec(transfer.subscription_ids),
            // Its stream was one of the source's connection.
            tag: StreamTag::CONTROL,
            stored: if session.is_durable() { Stored::Whole } else { Stored::Nowhere },
            marked: inflight.is_some() && session.is_durable(),
            share,
            message,
        };
        if entry.qos == QoS::ExactlyOnce {
            session.moving.change().note_pulled(
                entry.name(),
                (log, transfer.cursor),
                self.config.node,
            );
            if let Some((id, InflightState::Published)) = inflight
                && session.moving.doubts(&entry, self.config.node)
            {
                let sender = sender_in(session, log, name, id);
                session.moving.change().doubt.senders.note(name, id, sender);
            }
        }
        let seen = session.moving.note_imported(name, entry.qos) && entry.stored.is_stored();
        if seen && !Mutation::SeenNotStored.is_on() {
            self.turn.batch.put_seen(no.0, name, now.wall);
        }
        let batch = &mut self.turn.batch;
        debts::put_entry(no, &entry, now, batch);
        if let Some((id, state)) = inflight.filter(|_| entry.marked) {
            debts::put_inflight(no, &entry, id, state == InflightState::Released, batch);
        }
        match inflight {
            // Nobody else has stored that it is to be released: it waits for the row.
            Some((id, _)) if let (true, Some(conn)) = (unreleased, session.conn) => {
                session.outbound.push_released(id, entry);
                let via = Via { conn, stream: StreamNo::CONTROL };
                self.turn.when_durable(Effect::Release { via, packet_id: id });
            }
            Some((id, state)) => session.outbound.push_inflight(id, entry, state),
            None => session.outbound.push(entry),
        }
        Ok(None)
    }

    /// An earlier owner says that the client has had these messages. Copies may have come by other ways.
    pub(super) fn take_settled(&mut self, no: SessionNo, settled: &[MessageId]) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let batch = &mut self.turn.batch;
        let unreceived: FxHashMap<_, _> = session.outbound.unreceived().collect();
        for name in settled {
            let copy = session.outbound.take_queued(*name);
            if session.moving.note_seen(*name) || copy.is_some() && session.moving.has_seen(*name) {
                batch.put_over(no.0, *name);
            }
            // A copy that is only in the store was not taken out, and is still owed.
            if copy.is_some() || session.outbound.is_recalled() {
                session.moving.note_completed(*name);
            }
            session.moving.change().straight.vouch(*name);
            if let Some(copy) = copy {
                self.shared.counters.duplicate_suppressed(1);
                self.shared.ledger.settle(Settled::HadAlready, copy.message.class, 1);
                debts::delete(no, &copy, batch);
            } else if let Some(id) = unreceived.get(name)
                && let Some(entry) = session.outbound.release_received(*id, *name)
                && entry.marked
            {
                // A yet older segment has it in flight: a PUBLISH would be a new message to the client.
                debts::put_inflight(no, entry, *id, true, batch);
            }
        }
    }

    /// Drops the second copy of a message. If the first is in flight behind it, that takes its place: what is
    /// sent again is so in the order of places [MQTT-4.6.0-1].
    pub(in crate::shard) fn leave_place(&mut self, no: SessionNo, copy: &Entry, now: Now) {
        let batch = &mut self.turn.batch;
        debts::delete(no, copy, batch);
        let Some(session) = self.sessions.get_mut(&no).filter(|it| !it.is_sealed()) else { return };
        session.outbound.move_inflight(copy.name(), copy.order, |entry, id, state| {
            debts::move_entry(no, entry, copy.order, now, batch);
            if entry.marked {
                debts::put_inflight(no, entry, id, state == InflightState::Released, batch);
            }
        });
    }

    /// Whether a message that came before, by way of an older segment, takes the place of its copy here:
    /// that came by way of this node's own routes, and so in the order in which it was published,
    /// while the other was put behind what was on its way then.
    pub(in crate::shard) fn gives_way(&mut self, delivery: &Delivery) -> bool {
        let (no, id) = (delivery.session, delivery.name());
        let Some(session) = self.sessions.get_mut(&no) else { return false };
        let own = OrderKey { lane: LANE_OWN, seq: delivery.seq };
        if session.outbound.queued_order(id).is_none_or(|order| order < own)
            || would_pass_its_line(session, &delivery.message, own)
        {
            return false;
        }
        let Some(copy) = session.outbound.take_queued(id) else { return false };
        self.shared.ledger.settle(Settled::HadAlready, copy.message.class, 1);
        debts::delete(no, &copy, &mut self.turn.batch);
        true
    }
}

/// A QoS 2 message that the session has or had comes from `log` under another packet id. If it is in flight, it goes on
/// under the id of the [later sender](super::senders). Returns the other id.
fn keep_later_id(
    session: &mut Session,
    name: MessageId,
    (log, (theirs, state)): (Claim, (PacketId, InflightState)),
    batch: &mut Batch,
) -> PacketId {
    let Some((_, ours)) = session.outbound.unreceived().find(|(other, _)| *other == name) else {
        return theirs;
    };
    let (sender, is_released) =
        (sender_in(session, log, name, theirs), state == InflightState::Released);
    let senders = &mut session.moving.change().doubt.senders;
    if !is_released && senders.get(name, ours).is_none_or(|first| first >= sender) {
        return theirs;
    }
    senders.note(name, theirs, sender);
    if let Some(entry) = session.outbound.renumber(ours, theirs, state).filter(|it| it.marked) {
        debts::put_inflight(session.no, entry, theirs, is_released, batch);
    }
    ours
}

/// The epoch of the owner that has given a packet id in `log`.
fn sender_in(session: &Session, log: Claim, name: MessageId, id: PacketId) -> Epoch {
    let segment = session.moving.segments.get(&log);
    segment.map_or(log.epoch, |segment| segment.senders.of(name, id, log.epoch))
}

/// Whether an earlier message of the same line is queued behind this place. [`put_behind`] moves messages
/// beyond the places of those that are still on their way, and a leaf's message does not come a second time
/// to take its place back.
pub(super) fn would_pass_its_line(session: &Session, message: &Message, place: OrderKey) -> bool {
    let is_earlier = |(entry, _): (&Entry, _)| {
        let id = entry.message.id;
        is_of(entry, &message.publisher, message.class)
            && id.node == message.id.node
            && id < message.id
    };
    session.moving.sorts() && session.outbound.after(place).any(is_earlier)
}

/// `late` has its place at the end of the queue. If later messages of its line have come before, these go
/// behind it, with all of their publisher that follows them.
pub(super) fn put_behind(
    session: &mut Session,
    late: &Message,
    shared: &NodeShared,
    now: Now,
    batch: &mut Batch,
) {
    let moves = &session.moving;
    let by_segment = moves.sorts() && moves.straight.is_overtaken(late);
    if !(by_segment || moves.hold_until.is_some() && moves.straight.has_skipped(late)) {
        return;
    }
    let mut follows = false;
    let all = session.outbound.take_where(|entry| is_of(entry, &late.publisher, late.class));
    for mut entry in all {
        follows |= entry.message.id.node == late.id.node && entry.message.id > late.id;
        if follows {
            let order = OrderKey { lane: LANE_OWN, seq: shared.next_queue_seq() };
            debts::move_entry(session.no, &mut entry, order, now, batch);
        }
        session.outbound.push(entry);
    }
}

/// Whether an entry came to a sealed segment for a filter that the client has given up since: "it MUST stop adding any new
/// messages which match the Topic Filters" [MQTT-3.10.4-2], and the segment's node does not hear of that.
fn is_unsubscribed(session: &Session, log: Claim, entry: &TransferEntry) -> bool {
    let moves = &session.moving;
    let is_late =
        moves.segments.get(&log).is_some_and(|it| !it.is_recovered && it.sealed_at < entry.cursor);
    let topic = &*entry.message.topic;
    let wants = |filter: &TopicFilter| matches(FilterParts::of(filter.as_str()).filter, topic);
    // A group's message would be lost to the group. Until its last owner has spoken, not all filters are known.
    is_late
        && entry.share.is_none()
        && moves.claiming().is_none()
        && !session.subscriptions.contains_key(topic)
        && !session.wanted().any(wants)
}

/// Whether an entry may have passed none of the session's expressions: it was gathered from a forward log, or came to
/// a sealed segment, whose node may be of an earlier release. Expressions that are younger than the segment do not apply:
/// the entry may have been accepted under earlier ones.
fn may_be_unjudged(session: &Session, log: Claim, cursor: Cursor) -> bool {
    let moves = &session.moving;
    let are_older = || session.entry.as_ref().is_some_and(|entry| !entry.has_selector_after(log));
    session.extras.selections().is_some()
        && are_older()
        && moves.segments.get(&log).is_some_and(|segment| {
            segment.is_recovered
                || segment.is_replica
                || segment.sealed_at < cursor && moves.claiming().is_none()
        })
}

/// Whether a session is known to be no member of a group any more.
fn has_left(session: &Session, group: &TopicFilter) -> bool {
    session.moving.claiming().is_none()
        && !session.wanted().any(|filter| filter == group)
        && !Mutation::GroupNotLeft.is_on()
}

/// Whether an entry is in a line of a publisher.
fn is_of(entry: &Entry, publisher: &str, class: Class) -> bool {
    let message = &entry.message;
    (&*message.publisher, message.class) == (publisher, class)
        && is_in_line(message.id, entry.share.is_some())
}

/// The publisher of `next` went from a node that sends straight to one that does not yet. What waits of
/// the first, and stands before `next` in the segment, goes among what is imported, as `next` does or did.
fn bring_forward(
    session: &mut Session,
    (log, here): (Claim, NodeKey),
    next: &TransferEntry,
    now: Now,
    batch: &mut Batch,
) {
    let straight = &session.moving.straight;
    // All segments of one node take their places from one counter.
    let came_before = |entry: &Entry| log.node == here && entry.order < order_of(next.cursor);
    let earlier = session.outbound.take_where(|entry| {
        entry.order.lane == LANE_OWN
            && is_of(entry, &next.message.publisher, next.message.class)
            && (came_before(entry) || straight.has_brought(log, &entry.message))
    });
    for mut entry in earlier {
        let order = session.import_order(Some(log), &entry.message);
        debts::move_entry(session.no, &mut entry, order, now, batch);
        session.outbound.push(entry);
    }
}
