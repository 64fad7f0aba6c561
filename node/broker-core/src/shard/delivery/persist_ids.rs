//! Stores the packet ids of in-flight QoS 1 messages.
//!
//! A client that reconnects gets an unacknowledged QoS 1 message again, with the same packet id and
//! DUP set [MQTT-4.4.0-1, MQTT-3.3.1-1]. After a restart, that needs the packet id's row. Most
//! messages are acknowledged within milliseconds, and writing and deleting the row would cost more
//! than all their other handling. The shard therefore writes it only when the acknowledgement is
//! late or the connection is lost. If the node crashes before that, it resends the message as a new
//! one, which QoS 1 allows.
//!
//! At QoS 2 the row is stored before the message is sent (see
//! [`delivery`](crate::shard::delivery)).

use std::collections::VecDeque;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_model::{Millis, Now};
use verge_mqtt_proto::session::{InflightState, OrderKey};

use crate::debts;
use crate::shard::Shard;

/// How long an acknowledgement is awaited before the packet id is stored: longer than one takes over
/// a radio link, and so short that few are under way when a node ends.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(1);

/// Sessions that are due within this time share one wake-up of the thread.
const TOGETHER: Duration = Duration::from_millis(200);

/// The place behind all others.
const END: OrderKey = OrderKey { lane: u8::MAX, seq: u64::MAX };

/// Sessions with messages in flight whose packet ids are not stored.
#[derive(Debug, Default)]
pub(in crate::shard) struct Marks {
    /// By when the ids of what is in flight now, up to this place, are stored. A session is here once
    /// while it says so.
    list: VecDeque<(Millis, SessionNo, OrderKey)>,
}

impl Marks {
    /// A message is being sent.
    #[inline]
    pub(super) fn await_ack(
        &mut self,
        listed: &mut bool,
        no: SessionNo,
        order: OrderKey,
        now: Now,
    ) {
        if !std::mem::replace(listed, true) {
            self.list.push_back((now.mono + ACKNOWLEDGED_WITHIN, no, order));
        }
    }

    /// When the first of them is looked at.
    pub(in crate::shard) fn poll_timeout(&self) -> Option<Millis> {
        self.list.front().map(|(due, ..)| *due)
    }
}

impl Shard {
    /// Stores packet ids whose acknowledgements are late.
    pub(in crate::shard) fn mark_late(&mut self, now: Now) {
        if self.turn.marks.poll_timeout().is_none_or(|due| due > now.mono) {
            return;
        }
        while let Some((due, no, upto)) = self.turn.marks.list.front().copied() {
            if due > now.mono + TOGETHER {
                return;
            }
            self.turn.marks.list.pop_front();
            // It may have lost its connection, and all of its ids be stored.
            if self.sessions.get(&no).is_some_and(|session| session.unmarked)
                && let Some(last) = self.mark(no, upto)
            {
                let due = now.mono + ACKNOWLEDGED_WITHIN;
                self.turn.marks.list.push_back((due, no, last));
            }
        }
    }

    /// Stores all packet ids of a session.
    pub(in crate::shard) fn mark_all(&mut self, no: SessionNo) {
        if self.sessions.get(&no).is_some_and(|session| session.unmarked) {
            self.mark(no, END);
        }
    }

    /// Stores the packet ids of what is in flight up to a place; returns the place of the last that is
    /// left.
    fn mark(&mut self, no: SessionNo, upto: OrderKey) -> Option<OrderKey> {
        let Self { sessions, turn, .. } = self;
        let session = sessions.get_mut(&no)?;
        let left = session.outbound.mark_upto(upto, |entry, packet_id, state| {
            let released = state == InflightState::Released;
            debts::put_inflight(no, entry, packet_id, released, &mut turn.batch);
        });
        session.unmarked = left.is_some();
        left
    }
}
