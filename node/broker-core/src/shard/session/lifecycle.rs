//! Ends connections and sessions, publishes Wills and sets the timers for both.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_model::{Claim, ClientKey, Now};
use verge_mqtt_proto::session::StreamTag;
use verge_mqtt_proto::{Disconnect, ReasonCode};
use verge_storage::Promise;

use crate::debts;
use crate::ledger::Settled;
use crate::shard::api::ConnId;
use crate::shard::connection::Phase;
use crate::shard::handover::last_values::{self, Check};
use crate::shard::queue::cleanup::Cleanup;
use crate::shard::session::records::Stored;
use crate::shard::session::{Ownership, Session};
use crate::shard::turn::deadline::Due;
use crate::shard::{Shard, Timer};

/// "If the Session Expiry Interval is 0xFFFFFFFF, the Session does not expire." (3.14.2.2.2)
const NEVER_EXPIRES: u32 = u32::MAX;

impl Shard {
    /// Makes sure that the session's timer fires no later than its next deadline.
    pub(in crate::shard) fn arm(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(due) = session.next_deadline() else { return };
        self.timers.rearm(&mut session.armed, due, Timer::Session(no));
    }

    /// The transport of a connection is gone, or goes: the client did not say DISCONNECT.
    pub(in crate::shard) fn connection_lost(&mut self, id: ConnId, now: Now) {
        let Some(conn) = self.conns.get(&id) else { return };
        let (phase, client) = (conn.phase, conn.client.clone());
        self.turn.lost();
        self.drop_connection(id, false, now);
        match phase {
            Phase::Fresh | Phase::Authenticating => {}
            Phase::Serving(no) => self.detach(no, id, true, now),
            Phase::Waiting => {
                let no = client.and_then(|client| self.open_of(&client));
                if let Some(no) = no {
                    self.detach(no, id, true, now);
                }
            }
        }
    }

    /// DISCONNECT (3.14).
    pub(in crate::shard) fn handle_disconnect(
        &mut self,
        id: ConnId,
        packet: &Disconnect<'_>,
        now: Now,
    ) {
        let Some(no) = self.session_of(id) else { return self.connection_lost(id, now) };
        if let Some(session) = self.sessions.get_mut(&no) {
            if packet.reason == ReasonCode::Success {
                // With any other reason it is published. [MQTT-3.14.4-3]
                session.will = None;
            }
            if let Some(asked) = packet.session_expiry_interval {
                let granted = match self.config.session_expiry_secs_max {
                    Some(max) => Some(asked.min(max)),
                    None => (asked != NEVER_EXPIRES).then_some(asked),
                };
                session.expiry_secs = granted;
            }
        }
        self.raise_disconnected(id, "normal", now);
        self.event_disconnected(id, "normal", now);
        self.turn.left();
        self.drop_connection(id, true, now);
        self.detach(no, id, true, now);
    }

    /// A session loses its connection: it ends, or is parked.
    fn detach(&mut self, no: SessionNo, id: ConnId, will_counts: bool, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if session.pending.as_ref().is_some_and(|pending| pending.conn == id) {
            session.pending = None;
            return self.park(no, now);
        }
        if session.conn != Some(id) {
            return;
        }
        session.conn = None;
        session.outbound.disconnected();
        self.note_drained(no, now);
        self.detach_streams(no);
        let left = self.is_left_to_others(no);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if !will_counts {
            session.will = None;
        }
        if session.expiry_secs == Some(0) {
            // "the Session ends when the Network Connection is closed" (3.1.2.11.2), and with it
            // its Will is due.
            match session.will.take() {
                Some(_) if left => {
                    self.wills_told.remove(&no);
                    // Its row stays for the next start, in case the other nodes stop too.
                    session.stored = Stored::default();
                    self.parking.note_gone(no);
                }
                Some(will) => {
                    let publisher = session.client.author();
                    self.publish_will(publisher, &will, now);
                }
                None => {}
            }
            let settled = Settled::Dropped(crate::ledger::DropReason::SessionEnded);
            return self.end_with_logs(no, settled, now);
        }
        self.member_away(no, now);
        self.park(no, now);
    }

    /// A session waits without a connection.
    pub(in crate::shard) fn park(&mut self, no: SessionNo, now: Now) {
        self.put_away(no);
        self.mark_all(no);
        let left = self.is_left_to_others(no);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let owed = !session.outbound.is_empty();
        if session.expiry_secs == Some(0) && !session.moving.is_importing() {
            let settled = Settled::Dropped(crate::ledger::DropReason::SessionEnded);
            return self.end_session(no, settled, now);
        }
        session.disconnected_at = now.wall.into();
        let expires =
            session.expiry_secs.map(|secs| now.mono + Duration::from_secs(u64::from(secs)));
        session.expires_due = expires.into();
        if let Some(will) = session.will.as_ref().filter(|_| !left) {
            let delay = u64::from(will.delay_secs.min(session.expiry_secs.unwrap_or(u32::MAX)));
            session.will_due = (now.mono + Duration::from_secs(delay)).into();
        }
        let due_now = session.will_due.at().is_some_and(|due| due <= now.mono);
        if !due_now {
            self.turn.put_session(session);
        } else {
            self.publish_due_will(no, now);
        }
        self.tell_will(no);
        self.may_leave_later(no, now);
        self.arm(no);
        if owed {
            self.watch_expiry(no, now);
        }
    }

    fn publish_due_will(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.will_due = Due::NEVER;
        let Some(will) = session.will.take() else { return };
        let publisher = session.client.author();
        // The record without the Will and the published message are durable together.
        self.turn.put_session(session);
        self.publish_will(publisher, &will, now);
    }

    /// Ends a session: nothing of it remains, and every debt is settled.
    pub(in crate::shard) fn end_session(&mut self, no: SessionNo, settled: Settled, now: Now) {
        let is_long = self.sessions.get(&no).is_some_and(|it| Cleanup::is_deferred(&it.outbound));
        if !is_long {
            self.recall(no, now);
        }
        let Some(mut session) = self.sessions.remove(&no) else { return };
        self.shared.arrivals.forget(no, &mut self.turn.batch);
        if self.shared.leaves.are_used() {
            self.shared.leaves.names.forget(no);
            self.shared.leases.holdings.remove_session(no);
            self.fences.forget(no);
        }
        self.late.remove(&no);
        self.note_drained(no, now);
        for filter in session.subscriptions.keys() {
            self.unroute(no, StreamTag::CONTROL, filter);
        }
        self.unroute_streams(no, &session);
        if let Some(will) = session.will.take().filter(|_| !session.is_sealed()) {
            // "when the Session ends" (3.1.3.2.2): a delayed Will is not lost with its session.
            if session.will_due.at().is_some() {
                let publisher = session.client.author();
                self.publish_will(publisher, &will, now);
            }
        }
        for (class, count) in session.outbound.away() {
            self.shared.ledger.settle(settled, class, count as u64);
        }
        let (loans, passed) = session.outbound.if_made().map(|it| it.forget_passing()).unzip();
        let loans = loans.unwrap_or_default();
        for class in passed.into_iter().flatten() {
            self.shared.ledger.settle(settled, class, 1);
        }
        let rows = if is_long { session.outbound.all_away() } else { Vec::new() };
        let mut left = session.outbound.if_made().map(|it| it.drain()).unwrap_or_default();
        self.call_in(loans, &mut left, now);
        // A sealed log may have been read by the next owner.
        if !session.is_sealed() {
            left = self.redeliver(no, left, false, now);
        }
        for (entry, _) in left {
            self.shared.settle(settled, &session.client, &entry.message);
            debts::delete(no, &entry, &mut self.turn.batch);
        }
        session.forget_last_values(&mut self.turn.batch);
        session.delete(&mut self.turn.batch);
        self.will_over(no, session.client.clone());
        if session.stored.header {
            self.forget_copied(&session.client, session.claim);
            if is_long {
                self.parking.note_gone(no);
                // Set before other shards can see that the header is gone, so they sweep no row.
                self.shared.discards.lock().insert(no);
                self.cleanup.push(no, rows);
            } else {
                self.note_gone(no);
            }
        } else if is_long {
            self.cleanup.push(no, rows);
        }
        self.importing.remove(&no);
        self.gathering.take_later(&session.client, session.claim);
        match session.ownership {
            Ownership::Open => {
                self.open.remove(&session.client, no);
                self.tenants.remove(no, now);
                // Its homes may forget it, unless somebody claimed it beyond us.
                if let Some(replica) = session.entry.take() {
                    self.ended.note(&session.client, session.claim);
                    let mut entry = replica.entry();
                    entry.end_under(session.claim);
                    self.register(session.client.clone(), entry);
                }
            }
            Ownership::Sealed(_) => self.sealed.remove(&(session.client.clone(), session.claim)),
        }
        if let Some(token) = session.moving.routes_token() {
            self.settling.remove(&token);
        }
        self.timers.cancel(session.armed, Timer::Session(no));
    }

    /// Something about a session is due.
    pub(in crate::shard) fn session_timeout(&mut self, no: SessionNo, now: Now) {
        if let Some(session) = self.sessions.get_mut(&no) {
            session.armed = Due::NEVER;
        }
        let due = |at: Option<verge_model::Millis>| at.is_some_and(|at| at <= now.mono);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let is_over =
            due(session.expires_due.at()) && session.conn.is_none() && session.pending.is_none();
        let (is_sealed, will_due) = (session.is_sealed(), session.will_due.at());
        if is_over && !self.puts_off_expiry(no, now) {
            return match is_sealed {
                true => self.end_session(no, Settled::Expired, now),
                false => self.end_with_logs(no, Settled::Expired, now),
            };
        }
        if due(will_due) {
            self.publish_due_will(no, now);
            self.tell_will(no);
        }
        if self.sessions.get(&no).is_some_and(|session| !session.is_sealed()) {
            self.claim_timeout(no, now);
        }
        last_values::check(self, no, Check::Timer, now);
        self.seal_timeout(no, now);
        let put = self.sessions.get(&no).and_then(|session| session.entry.as_ref()?.due());
        if due(put) {
            self.put_registry(no);
        }
        if self.sessions.get(&no).is_some_and(|s| due(s.moving.reminder_due())) {
            self.remind(no, now);
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.delete_old_marks(now, &mut self.turn.batch);
        if session.moving.expire_seen(now.mono) {
            self.turn.batch.delete_seen_of(no.0);
        }
        session.moving.tidy();
        self.arm(no);
    }

    /// A session that came back gets what comes to this node itself: logs that it left here before need
    /// no routes any more, or each message would go through every one of them. The last of them gets what
    /// was published before others knew that the session is back; the others are closed.
    pub(in crate::shard) fn replace_older_logs(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get(&no).filter(|session| !session.is_sealed()) else {
            return;
        };
        let logs = self.sealed.of_client(&session.client, Claim::default());
        let is_replaced = |log: &SessionNo| {
            self.sessions.get(log).is_some_and(|log| {
                // What was gathered of another node's log is closed from the start, and takes nothing that is late.
                let is_closed =
                    matches!(&log.ownership, Ownership::Sealed(sealed) if sealed.is_closed());
                !is_closed
                    && log
                        .subscriptions
                        .keys()
                        .all(|filter| session.subscriptions.contains_key(filter))
            })
        };
        let mut due: Vec<_> = logs.filter(is_replaced).collect();
        let Some(last) = due.pop() else { return };
        if !due.is_empty() {
            // It stands for them, and takes what is late however old that is.
            self.shared.arrivals.forget(last, &mut self.turn.batch);
        }
        // One whose routes have gone lacks what came since: what it got now would overtake that.
        // One whose client left before its header came was never owed anything.
        let was_owed =
            |log: &&mut Session| !due.is_empty() || log.subscriptions.keys().next().is_some();
        let sealed = self.sessions.get_mut(&last).filter(was_owed).and_then(|log| log.sealed_mut());
        if sealed.is_some_and(|sealed| sealed.has_routes()) {
            self.shared.arrivals.leave_to(no, last);
        }
        let filters: Vec<_> = self
            .sessions
            .get(&last)
            .into_iter()
            .flat_map(|log| log.subscriptions.keys().cloned())
            .collect();
        for filter in filters {
            self.unroute(last, StreamTag::CONTROL, &filter);
        }
        for log in due {
            self.begin_closing(log, now);
        }
    }

    pub(in crate::shard) fn kick(&mut self, client: &ClientKey, now: Now) {
        let Some(no) = self.open_of(client) else { return };
        let conn = self.sessions.get(&no).and_then(|session| session.conn);
        if let Some(conn) = conn {
            self.disconnect(conn, ReasonCode::AdministrativeAction, now);
        }
    }

    /// The node goes down: connections end, sessions stay.
    pub(in crate::shard) fn shut_down(&mut self, now: Now) {
        self.shutting_down = true;
        let mut conns: Vec<ConnId> = self.conns.values().map(|conn| conn.id).collect();
        conns.sort_unstable();
        for conn in conns {
            // The Will of a client whose node goes down is published when the session is served
            // again, or ends: the client has done nothing wrong.
            self.send_away(conn, now);
        }
        crate::shard::access::metering::shut_down(self, now);
    }

    /// The promise for state that belongs to no listener.
    pub(in crate::shard) fn storage_promise(&self) -> Promise {
        self.config.promise
    }
}
