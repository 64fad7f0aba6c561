//! Writes all rows of a session again, when [`Rewrite`](crate::shard::offline::rewrite::Rewrite)
//! says that it is due.

use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::session::{InflightState, OrderKey, Stored};

use crate::debts;
use crate::shard::Shard;
use crate::shard::turn::Effect;

impl Shard {
    /// Writes the next chunk of sessions that were in memory when a batch failed.
    pub(in crate::shard) fn restate_timeout(&mut self, now: Now) {
        let failures = self.parking.failures();
        let stale = self.sessions.values().filter(|session| session.leave.failures != failures);
        let stale = stale.map(|session| session.no);
        let sessions = self.rewrite.next_chunk(stale, now.mono, &mut self.timers);
        if sessions.is_empty() {
            return;
        }
        sessions.iter().for_each(|no| self.restate(*no, now));
        self.turn.promise(self.config.promise);
        self.turn.when_durable(Effect::Restated { sessions, failures });
    }

    /// These are stored whole, unless another batch failed meanwhile.
    pub(in crate::shard) fn restated(&mut self, sessions: &[SessionNo], failures: u16) {
        if failures != self.parking.failures() {
            return;
        }
        for no in sessions {
            if let Some(session) = self.sessions.get_mut(no) {
                session.leave.failures = failures;
            }
        }
    }

    fn restate(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no).filter(|session| session.is_durable())
        else {
            return;
        };
        session.forget_rows();
        let is_told_of = session.entry.is_some() && !session.is_sealed();
        if !is_told_of {
            self.turn.put_session(session);
        }
        let batch = &mut self.turn.batch;
        session.put_all_received(batch);
        session.put_all_seen(now.wall, batch);
        for (entry, sent) in session.outbound.after(OrderKey::default()) {
            // What several are owed was stored with them, or was not handed out.
            if entry.stored != Stored::Whole {
                continue;
            }
            debts::put_entry(no, entry, now, batch);
            if let Some((id, state)) = sent.filter(|_| entry.marked) {
                debts::put_inflight(no, entry, id, state == InflightState::Released, batch);
            }
        }
        let filters: Vec<TopicFilter> = session.filters().into_iter().collect();
        batch.delete_subscriptions_of(no.0);
        filters.iter().for_each(|filter| self.store_subscription_row(no, filter));
        if is_told_of {
            // With its header.
            self.put_registry(no);
        }
    }
}
