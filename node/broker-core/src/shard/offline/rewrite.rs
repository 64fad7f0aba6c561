//! What sessions in memory have is written again after a batch that was not stored.
//!
//! A disk that takes nothing for a while, since it is full say, leaves memory ahead of it: a subscription, a
//! received packet id, or messages of an older log are here and have no rows. Should the node end before
//! they change again, they would be lost, though clients and nodes were told of them meanwhile. So every
//! session that was in memory at that time is written whole, little by little, and until that is stored
//! none of them leaves memory.

use std::collections::VecDeque;
use std::time::Duration;

use verge_model::{Millis, Now};
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::session::{InflightState, OrderKey, Stored};

use crate::debts;
use crate::shard::api::SessionNo;
use crate::shard::turn::Effect;
use crate::shard::{Shard, Timer};

/// How long after a failure: the disk may take nothing for a while, and what ends goes first.
const RESTATED_AFTER: Duration = Duration::from_secs(1);

/// How soon the next ones are written.
const NEXT: Duration = Duration::from_millis(10);

/// Sessions written in one turn; each is some microseconds' work, and as much again for each message in
/// memory.
const RESTATED_AT_ONCE: usize = 32;

/// Sessions that are to be written again.
#[derive(Debug, Default)]
pub(in crate::shard) struct Restate {
    left: VecDeque<SessionNo>,
    due: Option<Millis>,
}

impl Shard {
    /// A batch was not stored.
    pub(in crate::shard) fn restate_later(&mut self, now: Now) {
        self.restate.left.clear();
        self.arm_restating(now.mono + RESTATED_AFTER);
    }

    fn arm_restating(&mut self, due: Millis) {
        if let Some(before) = self.restate.due.replace(due) {
            self.timers.remove(&(before, Timer::Restate));
        }
        self.timers.insert((due, Timer::Restate));
    }

    /// Writes some of them.
    pub(in crate::shard) fn restate_timeout(&mut self, now: Now) {
        self.restate.due = None;
        let failures = self.parking.failures();
        if self.restate.left.is_empty() {
            let unsure =
                self.sessions.values().filter(|session| session.leave.failures != failures);
            self.restate.left = unsure.map(|session| session.no).collect();
        }
        let count = self.restate.left.len().min(RESTATED_AT_ONCE);
        let some: Vec<SessionNo> = self.restate.left.drain(..count).collect();
        if some.is_empty() {
            return;
        }
        some.iter().for_each(|no| self.restate(*no, now));
        self.turn.promise(self.config.promise);
        self.turn.when_durable(Effect::Restated { sessions: some, failures });
        if !self.restate.left.is_empty() {
            self.arm_restating(now.mono + NEXT);
        }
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
        batch.delete_received_of(no.0);
        session.inbound.iter().for_each(|id| batch.put_received(no.0, id.get()));
        for id in session.received_on_streams() {
            batch.put_received_on_stream(no.0, id.get());
        }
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
