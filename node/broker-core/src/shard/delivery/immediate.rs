//! Shortcuts for a session without a backlog: assigns a packet id and sends a message without
//! queueing it, and completes an acknowledged message that has nothing behind it.

use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::session::Entry;

use crate::shard::Shard;
use crate::shard::access::authorize::Check;
use crate::shard::api::StreamNo;
use crate::shard::delivery::encode::{first_publish, parts_of, unsendable, write_publish};
use crate::shard::delivery::sent_commands::may_be_command;

impl Shard {
    /// Sends an entry, if nothing is before it and its client takes it now; else gives it back.
    pub(super) fn send_at_once(&mut self, no: SessionNo, entry: Entry, now: Now) -> Option<Entry> {
        let Self { sessions, conns, turn, shared, config, tally, spare, authz, .. } = self;
        let Some(session) = sessions.get_mut(&no) else { return Some(entry) };
        session.outbound.tell_time(now.mono);
        session.mind(&shared.memory);
        let Some(id) =
            session.conn.filter(|_| session.outbound.is_clear() && !session.moving.may_doubt())
        else {
            return Some(entry);
        };
        let ready = |conn: &crate::shard::Conn| {
            conn.streams.is_none()
                && !conn.is_paced()
                && conn.out_len() < config.output_bytes_high
                && unsendable(conn, &entry, now).is_none()
                && !may_be_command(&entry.message)
        };
        let Some(conn) = conns.get_mut(&id).filter(|conn| ready(conn)) else { return Some(entry) };
        if authz.may_receive(conn, entry.message.topic.as_str(), entry.qos) != Check::Allow
            || authz.check_order(conn, (&entry.message, true), now) != Check::Allow
        {
            return Some(entry);
        }
        let (packet_id, inflight) = match session.outbound.assign(entry) {
            Ok(assigned) => assigned,
            Err(entry) => return Some(entry),
        };
        spare.lend(&mut conn.out);
        // A retained one may settle what the session has noted of its topic.
        let sent = if inflight.entry.stored.is_stored() || inflight.entry.message.retain {
            first_publish(session, conn, packet_id, turn, (tally, shared), now).is_some()
        } else {
            // Without further streams every tag's packets go to the control stream.
            let dup = inflight.note_publishing();
            let entry = &inflight.entry;
            let mut publish =
                parts_of(&entry.message, entry, Some(packet_id), dup, now).to_publish();
            tally.sent(entry.qos);
            tally.note_sent((&session.client, entry.qos), &entry.message, shared);
            write_publish(
                conn,
                StreamNo::CONTROL,
                entry.message.class,
                &mut publish,
                Some(&entry.message.payload),
            )
        };
        if sent {
            turn.mark_dirty(conn);
        } else {
            spare.take_back(&mut conn.out);
        }
        None
    }

    /// A client has acknowledged something: if `more` waits for that, it is sent.
    pub(super) fn owes_less(&mut self, no: SessionNo, more: bool, now: Now) {
        if more {
            self.pump(no, now);
        }
        if !self.holds.is_clear() {
            self.note_drained(no, now);
        }
    }
}
