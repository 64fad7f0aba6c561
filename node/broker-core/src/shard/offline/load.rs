//! Loads sessions from the store on demand, one at a time.
//!
//! A connection, a message, another node's request or a timer loads a session, by client or by
//! session number. Loading takes a lookup of the number, a lookup of the header and a bounded scan
//! for each kind of row. It runs on the shard's thread, which waits for the disk if the rows are
//! not cached. A damaged row is counted, reported and skipped. If the disk cannot be read, the
//! caller is told that it is unknown whether the session exists.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_model::{Class, ClientKey, MessageId, Now};
use verge_mqtt_proto::PacketId;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{self, OrderKey, StreamTag};
use verge_storage::key::{LANE_OWN, QueueKey};
use verge_storage::record::{SessionRecord, SessionState};
use verge_storage::{StoreError, StoreRows};

use crate::debts;
use crate::ledger::{Opened, Settled};
use crate::parked::Counted;
use crate::shard::Shard;
use crate::shard::handover::reorder::is_in_line;
use crate::shard::handover::target::SEEN_BEYOND_LINGER;
use crate::shard::offline::preload::Ahead;
use crate::shard::offline::restored::{RestoredSession, queue_before, read, readable};
use crate::shard::offline::wall_clock::was_unset;
use crate::shard::queue::cleanup::delete_row;
use crate::shard::registry::update::Replica;
use crate::shard::session::records::Stored;
use crate::shard::session::will::SessionWill;
use crate::shard::session::{Ownership, Sealed, Session};
use crate::shard::subscribe::selecting;
use crate::shard::turn::deadline::Due;

/// How long the Will of a session that may be another node's by now waits: its homes are told of the
/// session when the node starts, and answer when they are linked.
const WILL_RETURN_WAIT: Duration = Duration::from_secs(10);

impl Shard {
    /// Deletes the queue of a session that is not in memory: its rows from earlier incarnations and
    /// its bookkeeping. Messages in transit to it are dropped on arrival.
    pub(super) fn discard_queue(&mut self, no: SessionNo) -> Result<(), StoreError> {
        let shared = Arc::clone(&self.shared);
        let (store, mut bad, mut rows) = (shared.store(), 0, Vec::new());
        for row in store.rows::<QueueKey>(queue_before(no.0, shared.first_queue_seq())) {
            rows.extend(readable(row, &mut bad)?);
        }
        for place in self.parking.slots().noted(no, &shared)? {
            let key = QueueKey { session_no: no.0, lane: place.order.lane, seq: place.order.seq };
            let record = readable(store.queued(key), &mut bad)?.flatten();
            rows.extend(record.map(|record| (key, record)));
        }
        shared.parked.add(Counted::Damaged, bad);
        // Not before all is read: who tries again must not release a message twice.
        for (key, record) in &rows {
            delete_row(*key, Some(record), &mut self.turn.batch);
        }
        Ok(())
    }

    /// The session this node owns for a client, if any, in memory.
    ///
    /// # Errors
    /// Whether there is one could not be read.
    pub(in crate::shard) fn find(
        &mut self,
        client: &ClientKey,
        now: Now,
    ) -> Result<Option<SessionNo>, StoreError> {
        if let Some(no) = self.open_of(client) {
            return Ok(Some(no));
        }
        if !self.parking.may_know(client) {
            return Ok(None);
        }
        let mut bad = 0;
        let found = readable(self.shared.store().open_session(client), &mut bad)?.flatten();
        self.shared.parked.add(Counted::Damaged, bad);
        let Some(no) = found.map(SessionNo) else { return Ok(None) };
        // A log on its way out may be named still, in a batch that is under way.
        if self.sessions.contains_key(&no) || !self.wake(no, now)? {
            return Ok(None);
        }
        Ok(self.open_of(client))
    }

    /// The same, for those who ask again: what cannot be read is not there for them now.
    pub(in crate::shard) fn found(&mut self, client: &ClientKey, now: Now) -> Option<SessionNo> {
        self.find(client, now).unwrap_or_else(|error| {
            self.shared.parked.add(Counted::Unread, 1);
            tracing::error!(%error, "a session could not be read");
            None
        })
    }

    /// Whether a session of this shard is in memory, which it is from now on if it is stored and
    /// this node's.
    ///
    /// # Errors
    /// It could not be read.
    pub(in crate::shard) fn wake(&mut self, no: SessionNo, now: Now) -> Result<bool, StoreError> {
        if self.sessions.contains_key(&no) {
            return Ok(true);
        }
        if self.parking.is_gone(no) {
            return Ok(false);
        }
        self.note_clock(now);
        let shared = Arc::clone(&self.shared);
        let store = shared.store();
        let ahead = self.ahead.take(no);
        let mut bad = 0;
        let header = readable(store.session(no.0), &mut bad)?.flatten();
        let Some(record) = header.filter(|header| {
            let shard = ShardIndex::of(&header.client, self.config.count);
            header.state == SessionState::Open && shard == self.config.index
        }) else {
            shared.parked.add(Counted::Damaged, bad);
            self.forget_slot(no);
            return Ok(false);
        };
        let client = record.client.clone();
        let (slots, life) = (&self.parking.slots, shared.first_queue_seq());
        let ahead = match slots.is_all_noted(no) {
            true => Ahead::default(),
            false => ahead.unwrap_or_else(|| Ahead::none(no.0, life)),
        };
        let restored = read(store, no.0, record, (ahead, slots.noted(no, &shared)?), &mut bad)?;
        shared.parked.add(Counted::Damaged, bad);
        self.turn.woke(restored.queue.len().max(slots.size(no).map_or(0, |size| size.0)));
        // Its end, or that it was given away, was not stored, and the client's next session was.
        let named = readable(store.open_session(&client), &mut bad)?.flatten();
        if self.open_of(&client).is_some() || named.is_some_and(|named| named != no.0) {
            self.discard_queue(no)?;
            self.discard_rows(&restored);
            self.forget_slot(no);
            return Ok(false);
        }
        self.take_back(restored, now);
        self.parking.woken(&client);
        shared.parked.add(Counted::Woken, 1);
        Ok(true)
    }

    /// Ends a session that another one of its client has come after.
    fn discard_rows(&mut self, restored: &RestoredSession) {
        let no = SessionNo(restored.no);
        tracing::warn!(session = no.0, "a superseded session is deleted");
        for (filter, _) in &restored.subscriptions {
            self.unroute(no, StreamTag::CONTROL, filter);
        }
        self.turn.batch.delete_session_rows(no.0);
        self.forget_copied(&restored.record.client, restored.record.claim);
        if let Some(due) = restored.record.attention() {
            self.turn.batch.delete_timer(no.0, due);
        }
        self.note_gone(no);
    }

    /// Whether what is known of a session is known now, for a message it is owed. If not, the message
    /// stays in its row, for the next incarnation of the node.
    pub(in crate::shard) fn wakes_for(&mut self, no: SessionNo, now: Now) -> bool {
        let woken = self.wake(no, now);
        if let Err(error) = &woken {
            self.shared.parked.add(Counted::Unread, 1);
            tracing::error!(%error, "a session could not be read for a pending delivery");
        }
        woken.is_ok()
    }

    /// Takes a session into memory.
    pub(in crate::shard) fn take_back(&mut self, restored: RestoredSession, now: Now) -> SessionNo {
        let RestoredSession { no, record, subscriptions, on_streams, queue, sent, .. } = restored;
        let RestoredSession { received, received_on_streams, seen, unreadable, .. } = restored;
        let no = SessionNo(no);
        self.ledger_scan.touched(no);
        let mut session = Session::new(
            no,
            record.client.clone(),
            record.claim,
            record.session_expiry_secs,
            record.protocol_version,
            &self.config,
        );
        session.will = record.will.as_ref().and_then(|will| match SessionWill::from_record(will) {
            Ok(will) => Some(Box::new(will)),
            Err(error) => {
                tracing::error!(%error, "a stored Will was skipped");
                None
            }
        });
        let sealed = record.state != SessionState::Open;
        session.stored = Stored { named: !sealed, header: true };
        session.timer = record.attention().into();
        session.leave.failures = self.parking.failures();
        session.subscriptions = subscriptions.into_iter().collect();
        match selecting::load(no, &self.shared) {
            Ok(loaded) => session.restore_selections(loaded, &mut self.turn.batch),
            Err(error) => tracing::error!(%error, "a session's selections could not be read"),
        }
        session.set_detached(on_streams);
        // A session that ends with its connection is not in the registry.
        let is_for_will = self.config.mesh
            && !sealed
            && !session.is_durable()
            && record.subscription_clock.is_empty()
            && session.will.as_ref().is_some_and(|will| will.id.is_some());
        session.entry = self.restored_entry(&record, &session).filter(|_| !is_for_will);
        // Until the header of a log said what the session is, the entry knows more than the rows; and
        // what was gathered of another node's session has no rows of subscriptions.
        let gathered = record.protocol_version == SessionRecord::GATHERED;
        if !gathered && record.open_fragments.iter().all(|fragment| fragment.headed) {
            session.doubt_entry();
        }
        session.inbound = received.into_iter().filter_map(PacketId::new).collect();
        session.restore_received(received_on_streams.into_iter().filter_map(PacketId::new));
        session.restore_commands(&self.shared);
        session.restore_losses(self.shared.store());
        session.moving.restore_receipts(restored.receipts);
        session.moving.restore_segments(&record.open_fragments, now);
        if session.moving.is_importing() && !sealed {
            session.moving.resume_import(&record, now.mono + self.config.handover_hold, now);
            session.hold();
            self.importing.insert(no);
        }
        if session.moving.is_importing() || !seen.is_empty() {
            session
                .moving
                .remember(seen, now.mono + self.config.handover_linger + SEEN_BEYOND_LINGER);
        }
        // What is noted of it was taken on before.
        let uncounted = self.parking.slots.is_uncounted(no);
        let mut owed = self.parking.slots.take(no, &self.shared, &mut self.turn.batch);
        let mut recovered = session::Held::default();
        let (is_noted, life) = (owed.is_some(), self.shared.first_queue_seq());
        let is_earlier = |order: OrderKey| order.lane != LANE_OWN || order.seq < life;
        let is_new = |order| !is_noted || uncounted && is_earlier(order);
        for place in queue.iter().filter(|place| is_new(place.order)) {
            recovered.add(place.class, 1, place.bytes);
        }
        session.outbound.extend_away(queue.into_iter());
        session.outbound.extend_away(restored.noted);
        for (id, state, entry) in sent {
            if is_new(entry.order) {
                recovered.add(entry.message.class, 1, entry.message.queue_bytes());
            }
            match session.outbound.inflight(id).is_none() {
                true => session.outbound.push_inflight(id, entry, state),
                false => session.outbound.push(entry),
            }
        }
        for class in Class::ALL {
            let messages = recovered.messages[class as usize];
            self.shared.ledger.open(Opened::Recovered, class, messages);
        }
        if let Some(owed) = &mut owed {
            *owed += recovered;
            self.settle_lost(owed, &session.outbound.held());
        }
        for key in unreadable {
            self.turn.batch.delete_queue(key);
            self.turn.batch.delete_inflight(key);
        }
        let moves = sealed || session.moving.is_importing();
        let moves = moves || session.moving.remembers();
        if self.config.mesh && record.confirmed_in != self.shared.incarnation {
            session.moving.note_restart();
            session.restore_last_values(self.shared.store(), now);
        }
        self.take_times(&mut session, &record, now);
        self.shared.hold_session(no, &record.client);
        match record.state {
            SessionState::Open => {
                self.open.insert(&record.client, no);
                self.tenants.insert(no, record.client.realm(), &self.shared, now);
            }
            SessionState::Sealed { to, sealed_at } => {
                session.will_due = Due::NEVER;
                let sealed = Sealed::new(to, sealed_at, now.mono + self.config.handover_linger);
                session.ownership =
                    Ownership::Sealed(Box::new(if gathered { sealed.recovered() } else { sealed }));
                session.moving.remind_at(now.mono);
                self.shared.leaves.names.seal(no, record.claim.epoch);
                self.sealed.insert((record.client, record.claim), no);
            }
        }
        let owes = !session.outbound.is_empty();
        self.sessions.insert(Box::new(session));
        if sealed {
            self.leave_local(no);
        }
        if moves {
            self.recall_for_merge(no, now);
            self.note_recalled(no, &restored.over, now);
        }
        match is_for_will {
            true => self.recover_will(no, now),
            false => self.tell_will(no),
        }
        self.may_leave_later(no, now);
        if owes {
            self.watch_expiry(no, now);
        }
        self.arm(no);
        no
    }

    /// A delivery is stored before its session takes note of it, or sees that it came by another way
    /// already. A plan for several streams of a session owes it a message more than once.
    fn note_recalled(&mut self, no: SessionNo, over: &BTreeSet<MessageId>, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        over.iter().for_each(|name| session.moving.note_completed(*name));
        if session.streams.is_none() {
            let had = session.outbound.take_where(|entry| over.contains(&entry.name()));
            for copy in had.into_iter().chain(session.outbound.take_copies()) {
                self.shared.counters.duplicate_suppressed(1);
                self.shared.ledger.settle(Settled::HadAlready, copy.message.class, 1);
                debts::delete(no, &copy, &mut self.turn.batch);
            }
        }
        let owed = session.outbound.after(OrderKey::default());
        let owed: Vec<(u8, MessageId, Arc<Message>)> = owed
            .map(|(entry, _)| (entry.order.lane, entry.name(), Arc::clone(&entry.message)))
            .collect();
        for (lane, name, message) in owed {
            if session.moving.note_seen(name) {
                self.turn.batch.put_seen(no.0, name, now.wall);
            }
            let imports = session.moving.is_importing() && !session.is_sealed();
            if lane == LANE_OWN && imports && is_in_line(message.id, false) {
                session.moving.note_unawaited(&message);
            }
        }
    }

    /// When a session that is read has its dues.
    fn take_times(&mut self, session: &mut Session, record: &SessionRecord, now: Now) {
        // What the client had when the node went down is over: its connection was lost then.
        let since = record.disconnected_at.map(|since| self.since(since, record.written_in));
        let since = since.filter(|since| !was_unset(*since, now));
        session.disconnected_at = since.unwrap_or(now.wall).into();
        let away = since.map_or(Duration::ZERO, |since| now.wall.since(since));
        let left = |secs: u32| now.mono + Duration::from_secs(u64::from(secs)).saturating_sub(away);
        session.expires_due = session.expiry_secs.map(left).into();
        if let Some(will) = &session.will {
            let delay = will.delay_secs.min(session.expiry_secs.unwrap_or(u32::MAX));
            let mut due = left(delay);
            if session.moving.is_unconfirmed() {
                due = due.max(now.mono + WILL_RETURN_WAIT);
            }
            session.will_due = due.into();
        }
        if since != record.disconnected_at || since.is_none() && !session.moving.is_importing() {
            self.turn.put_session(session);
        }
    }

    pub(in crate::shard) fn restored_entry(
        &self,
        record: &SessionRecord,
        session: &Session,
    ) -> Option<Box<Replica>> {
        if !self.config.mesh {
            return None;
        }
        if !record.subscription_clock.is_empty() {
            match RegistryEntry::decode(&record.subscription_clock) {
                Ok(entry) => return Some(Replica::new(entry)),
                Err(error) => tracing::error!(%error, "a session's registry entry was skipped"),
            }
        }
        let mut entry = RegistryEntry::new(record.claim, false);
        session.note_subscriptions(&mut entry);
        Some(Replica::new(entry))
    }
}
