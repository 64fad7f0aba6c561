//! Answers a target's Pull with the next entries of a sealed segment, and deletes those that it has.

use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::message_to_record;
use verge_mesh_proto::handover::{Body, Cursor, EntryState, HandoverFrame, Refusal, TransferEntry};
use verge_model::{Mutation, NodeKey, Now};
use verge_mqtt_proto::session::{Entry, InflightState, OrderKey, Outbound};
use verge_storage::key::LANE_OWN;

use super::merge::would_pass_its_line;
use super::source::{REMINDER_FIRST, REMINDER_LAST};
use crate::debts;
use crate::ledger::Settled;
use crate::shard::Shard;
use crate::shard::api::Side;
use crate::shard::session::{Session, cursor_of, order_of};

/// A chunk of entries ends with the one that reaches this size: a few frames of a link in flight,
/// and a stall of no more than some milliseconds on a slow one.
const CHUNK_BYTES: usize = 64 * 1024;

/// Most entries of a chunk.
const CHUNK_ENTRIES: usize = 256;

impl Shard {
    /// The new owner has everything up to `after`, and wants what follows.
    pub(in crate::shard) fn handle_pull(
        &mut self,
        from: NodeKey,
        frame: HandoverFrame,
        after: Cursor,
        now: Now,
    ) {
        let HandoverFrame { client, fragment, claim, .. } = frame;
        let Some(no) = self.sealed_for(&client, fragment, claim) else {
            let refusal = match self.sealed.get(&(client.clone(), fragment)) {
                Some(no) => self.refusal_for(no, claim),
                None => Refusal::Unknown,
            };
            return self.refuse_handover(from, &client, fragment, claim, refusal);
        };
        self.recall_after(no, order_of(after), |queue| has_chunk(queue, after), now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        // Its session goes on, however soon it would have expired here.
        if let Some(due) = session.expires_due.at() {
            session.expires_due = due.max(now.mono + REMINDER_LAST).into();
        }
        let (entries, more) = chunk_after(session, after);
        session.note_handed_over(&entries, &mut self.turn.batch);
        let sent = entries.last().filter(|_| Mutation::EntriesForgottenWhenSent.is_on());
        let known = sent.map_or(after, |last| last.cursor);
        let mut taken = session.outbound.remove_upto(order_of(known));
        let last = order_of(entries.last().map_or(after, |last| last.cursor));
        let Some(sealed) = session.sealed_mut() else { return };
        // What waited for its shard when the last life ended may be among them, and was not given.
        let unsure: Vec<Entry> = match sealed.given {
            None => taken.extract_if(.., |entry| !entry.marked).collect(),
            Some(_) => Vec::new(),
        };
        sealed.given = sealed.given.max(Some(last));
        self.journal.entries(session, fragment, Side::Giving, taken.len());
        for entry in taken {
            if !Mutation::HandedOverNotSettled.is_on() {
                self.shared.ledger.settle(Settled::HandedOver, entry.message.class, 1);
            }
            debts::delete(no, &entry, &mut self.turn.batch);
            if session.moving.forget_seen(entry.name()) {
                self.turn.batch.delete_seen(no.0, entry.name());
            }
        }
        let all = session.outbound.is_recalled();
        let Some(sealed) = session.sealed_mut() else { return };
        sealed.nudged = false;
        let (closed, closing) = (sealed.is_closed() && all, !sealed.has_routes());
        // Who finds nothing asks later and later.
        let wait = match session.moving.reminder {
            Some((_, wait)) if entries.is_empty() && !closed => (wait * 2).min(REMINDER_LAST),
            Some(_) | None => REMINDER_FIRST,
        };
        session.moving.change().reminder = Some((now.mono + wait, wait));
        let body = Body::Entries { after, entries, more, closed, closing };
        let frame = HandoverFrame { client, fragment, claim, body }.encode();
        self.send_handover(from, frame);
        for mut entry in unsure {
            self.put_behind_given(no, &mut entry, now);
            if let Some(session) = self.sessions.get_mut(&no) {
                session.outbound.enqueue_beyond(entry);
            }
            self.nudge(no);
        }
    }

    /// Several threads plan messages, so one may come to a segment after one with a later place was given
    /// to the new owner, who never asks for an earlier one again: it gets a place behind. So does one that
    /// would pass an earlier message of its line.
    pub(in crate::shard) fn put_behind_given(
        &mut self,
        no: SessionNo,
        entry: &mut Entry,
        now: Now,
    ) {
        let sealed = self.sessions.get_mut(&no).and_then(|session| session.sealed_mut());
        let given = sealed.and_then(|sealed| sealed.given);
        let passes = |session| would_pass_its_line(session, &entry.message, entry.order);
        if given.is_some_and(|given| entry.order <= given)
            || self.sessions.get(&no).is_some_and(passes)
        {
            let behind = OrderKey { lane: LANE_OWN, seq: self.shared.next_queue_seq() };
            debts::move_entry(no, entry, behind, now, &mut self.turn.batch);
        }
    }
}

/// Whether a chunk after a cursor is in memory.
fn has_chunk(queue: &Outbound, after: Cursor) -> bool {
    let Some(end) = queue.first_away() else { return true };
    let (mut entries, mut bytes) = (0, 0);
    for (entry, _) in queue.after(order_of(after)).take_while(|(entry, _)| entry.order < end) {
        entries += 1;
        bytes += entry.message.queue_bytes();
        if bytes >= CHUNK_BYTES || entries == CHUNK_ENTRIES {
            return true;
        }
    }
    false
}

/// The next entries after a cursor, and whether there are more.
fn chunk_after(session: &Session, after: Cursor) -> (Vec<TransferEntry>, bool) {
    let mut chunk = Vec::new();
    let mut bytes = 0;
    // What cannot be read now must not be passed over.
    let end = session.outbound.first_away();
    let entries = session.outbound.after(order_of(after));
    let mut entries = entries.take_while(|(entry, _)| end.is_none_or(|end| entry.order < end));
    for (entry, inflight) in entries.by_ref() {
        let state = match inflight.filter(|_| !Mutation::InflightIdsStay.is_on()) {
            None => EntryState::Queued,
            Some((id, InflightState::Published)) => EntryState::Sent { packet_id: id.get() },
            Some((id, InflightState::Released)) => EntryState::Released { packet_id: id.get() },
        };
        bytes += entry.message.queue_bytes();
        chunk.push(TransferEntry {
            cursor: cursor_of(entry.order),
            id: entry.message.id,
            message: message_to_record(&entry.message),
            qos: entry.qos.bits(),
            retain: entry.retain,
            subscription_ids: entry.subscription_ids.to_vec(),
            enqueued_at: entry.message.stamp.wall(),
            state,
            ahead: session.moving.straight.is_ahead(entry.message.id),
            share: entry.share.as_ref().map(|share| share.shared_text()),
        });
        if bytes >= CHUNK_BYTES || chunk.len() == CHUNK_ENTRIES {
            break;
        }
    }
    (chunk, entries.next().is_some() || end.is_some())
}
