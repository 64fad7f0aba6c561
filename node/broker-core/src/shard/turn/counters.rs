//! Accumulates frequent counts locally, so that each shared counter is updated once a turn instead
//! of once a message.

use std::mem::take;

use verge_model::{Class, ClientKey};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_rules::Event;

use crate::ledger::{Opened, Qos0Drop, Settled};
use crate::rules::input::Events;
use crate::shared::NodeShared;
use crate::subscribers::Withheld;

/// Counts of one turn; by class in the order of [`Class::ALL`].
#[derive(Debug, Default)]
pub(in crate::shard) struct Tally {
    /// The events that SQL rules select.
    pub(in crate::shard) events: Events,
    received: [usize; 3],
    sent: [usize; 3],
    /// By reason, then class.
    dropped_qos0: [[usize; Class::ALL.len()]; Qos0Drop::ALL.len()],
    any_dropped_qos0: bool,
    accepted: [u64; Class::ALL.len()],
    delivered: [u64; Class::ALL.len()],
}

impl Tally {
    /// A client published.
    pub(in crate::shard) fn received(&mut self, qos: QoS) {
        self.received[qos as usize] += 1;
    }

    /// A client published so many.
    pub(in crate::shard) fn received_many(&mut self, qos: QoS, count: usize) {
        self.received[qos as usize] += count;
    }

    /// So many that nobody keeps were sent, and are debts above QoS 0.
    pub(in crate::shard) fn passed(&mut self, qos: QoS, class: Class, count: usize) {
        self.sent[qos as usize] += count;
        if qos != QoS::AtMostOnce {
            self.accepted[class as usize] += count as u64;
        }
    }

    /// A PUBLISH was sent to a client for the first time.
    pub(in crate::shard) fn sent(&mut self, qos: QoS) {
        self.sent[qos as usize] += 1;
    }

    /// A QoS 0 message was dropped.
    pub(in crate::shard) fn dropped_qos0(&mut self, reason: Qos0Drop, class: Class) {
        self.dropped_qos0[reason as usize][class as usize] += 1;
        self.any_dropped_qos0 = true;
    }

    /// A message that matched is not sent, and was never owed.
    pub(in crate::shard) fn withheld(
        &mut self,
        reason: Withheld,
        to: (&ClientKey, QoS),
        message: &Message,
        shared: &NodeShared,
    ) {
        shared.subscribers.count(reason);
        self.events.delivery((Event::DeliveryDropped, Some(reason.as_str())), to, message, shared);
    }

    /// A debt was taken on for an accepted message.
    pub(in crate::shard) fn accepted(&mut self, class: Class) {
        self.accepted[class as usize] += 1;
    }

    /// A debt was settled.
    pub(in crate::shard) fn settled(
        &mut self,
        settled: Settled,
        client: &ClientKey,
        message: &Message,
        shared: &NodeShared,
    ) {
        if settled == Settled::Delivered {
            self.delivered[message.class as usize] += 1;
            self.events.delivery((Event::Acked, None), (client, message.qos), message, shared);
        } else {
            let reason = if let Settled::Dropped(it) = settled { Some(it.as_str()) } else { None };
            if let Some(reason) = reason.or((settled == Settled::Expired).then_some("expired")) {
                let event = (Event::DeliveryDropped, Some(reason));
                self.events.delivery(event, (client, message.qos), message, shared);
            }
            shared.settle(settled, client, message);
        }
    }

    /// A PUBLISH of a message that has its own copy was written to a client.
    #[inline]
    pub(in crate::shard) fn note_sent(
        &mut self,
        to: (&ClientKey, QoS),
        message: &Message,
        shared: &NodeShared,
    ) {
        shared.note_sent(message, to.1);
        self.events.delivery((Event::Delivered, None), to, message, shared);
    }

    /// A debt of which only the class is known was settled.
    pub(in crate::shard) fn settled_class(
        &mut self,
        settled: Settled,
        class: Class,
        shared: &NodeShared,
    ) {
        if settled == Settled::Delivered {
            self.delivered[class as usize] += 1;
        } else {
            shared.ledger.settle(settled, class, 1);
        }
    }

    /// Adds what was counted to what is shown.
    pub(in crate::shard) fn flush(&mut self, shared: &NodeShared) {
        for qos in QoS::ALL {
            if self.received[qos as usize] > 0 {
                shared.counters.received(qos, take(&mut self.received[qos as usize]));
            }
            if self.sent[qos as usize] > 0 {
                shared.counters.sent(qos, take(&mut self.sent[qos as usize]));
            }
        }
        if take(&mut self.any_dropped_qos0) {
            for (reason, counts) in Qos0Drop::ALL.into_iter().zip(take(&mut self.dropped_qos0)) {
                for (class, count) in Class::ALL.into_iter().zip(counts) {
                    shared.counters.dropped_qos0_for(reason, class, count);
                }
            }
        }
        if self.accepted.iter().chain(&self.delivered).fold(0, |any, count| any | count) > 0 {
            self.flush_ledger(shared);
        }
    }

    fn flush_ledger(&mut self, shared: &NodeShared) {
        let (accepted, delivered) = (take(&mut self.accepted), take(&mut self.delivered));
        for (class, (accepted, delivered)) in
            Class::ALL.into_iter().zip(accepted.into_iter().zip(delivered))
        {
            if accepted > 0 {
                shared.ledger.open(Opened::Accepted, class, accepted);
            }
            if delivered > 0 {
                shared.ledger.settle(Settled::Delivered, class, delivered);
            }
        }
    }
}
