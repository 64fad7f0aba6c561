//! Holds a session to its delivery rate. Beyond it QoS 0 is dropped, and QoS 1 and 2 wait in the queue.

use std::time::Duration;

use verge_broker_types::session_rule::DeliveryRate;
use verge_model::{Class, Now};
use verge_mqtt_proto::message::Message;

use crate::meter::Rates;
use crate::shard::api::ConnId;
use crate::shard::connection::Conn;
use crate::shard::session::Session;
use crate::shard::turn::timers::Timers;
use crate::shard::{Shard, Timer};

/// The shortest wait, so that a high rate is sent in batches.
const WAIT_MIN: Duration = Duration::from_millis(5);

/// The rate of one connection.
#[derive(Debug, Default)]
pub(in crate::shard) struct Pacing {
    rates: Rates,
    /// A message waits for the timer. QoS 0 does not take its room meanwhile.
    is_waiting: bool,
}

/// What a rate needs to know of a message.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Load {
    pub(in crate::shard) class: Class,
    pub(in crate::shard) bytes: usize,
}

impl Load {
    pub(in crate::shard) fn of(message: &Message) -> Self {
        let bytes =
            message.topic.as_str().len() + message.payload.len() + message.properties.bytes();
        Self { class: message.class, bytes }
    }
}

impl Conn {
    #[inline(always)]
    pub(in crate::shard) fn is_paced(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.pacing.is_some())
    }

    pub(in crate::shard) fn waits_for_rate(&self) -> bool {
        self.guard
            .as_ref()
            .and_then(|guard| guard.pacing.as_ref())
            .is_some_and(|pacing| pacing.is_waiting)
    }

    /// Takes a message from its rate, if there is room. One that waits has `timers` wake the connection.
    #[inline(never)]
    pub(in crate::shard) fn takes(
        &mut self,
        load: Load,
        timers: Option<&mut Timers>,
        now: Now,
    ) -> bool {
        let pacing = self.guard.as_mut().and_then(|guard| guard.pacing.as_deref_mut());
        let Some(pacing) = pacing.filter(|_| load.class != Class::Safety) else { return true };
        if pacing.is_waiting {
            return false;
        }
        let wait = pacing.rates.wait_for(load.bytes, now.mono);
        if wait.is_zero() {
            pacing.rates.take(load.bytes, now.mono);
        } else if let Some(timers) = timers {
            pacing.is_waiting = true;
            timers.set(now.mono + wait.max(WAIT_MIN), Timer::Paced(self.id));
        }
        wait.is_zero()
    }
}

/// Whether the next message of a queue must wait for its rate. One that is sent again does not.
#[inline(never)]
pub(super) fn holds_back(
    session: &Session,
    conn: &mut Conn,
    timers: &mut Timers,
    now: Now,
) -> bool {
    let queue = &session.outbound;
    let next = queue.front().filter(|_| !queue.owes_again() && queue.may_send_now());
    next.is_some_and(|entry| !conn.takes(Load::of(&entry.message), Some(timers), now))
}

/// Gives an accepted connection its rate. That of a resumed session begins empty, so reconnecting gains nothing.
#[cold]
pub(in crate::shard) fn begin(shard: &mut Shard, id: ConnId, is_resumed: bool, now: Now) {
    if let Some(pacing) = apply(shard, id).filter(|_| is_resumed) {
        pacing.rates.empty(now.mono);
    }
}

/// Applies reloaded rates.
pub(in crate::shard) fn review_all(shard: &mut Shard, now: Now) {
    let served = shard.conns.values().filter(|conn| conn.session().is_some()).map(|conn| conn.id);
    for id in Vec::from_iter(served) {
        apply(shard, id);
        resume(shard, id, now);
    }
}

/// A connection's rate may have room again.
pub(in crate::shard) fn resume(shard: &mut Shard, id: ConnId, now: Now) {
    let pacing = shard.conns.get_mut(&id).and_then(|conn| conn.guard.as_mut()?.pacing.as_mut());
    pacing.into_iter().for_each(|pacing| pacing.is_waiting = false);
    shard.handle_writable(id, now);
}

fn apply(shard: &mut Shard, id: ConnId) -> Option<&mut Pacing> {
    let facts = shard.facts(id)?;
    let rate = shard.shared.subscribers.rates().of(facts.client_id, facts.username);
    let conn = shard.conns.get_mut(&id).filter(|conn| !conn.is_of_api() && !conn.is_radio())?;
    if rate == DeliveryRate::default() {
        conn.guard.as_mut()?.pacing = None;
        return None;
    }
    let pacing = conn.guard.get_or_insert_default().pacing.get_or_insert_default();
    pacing.rates.set(rate.messages.into(), rate.bytes);
    Some(pacing)
}
