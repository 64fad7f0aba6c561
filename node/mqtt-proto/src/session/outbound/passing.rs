//! Transient in-flight messages: sent, but not kept in memory or in the store.
//!
//! The broker never resends to a session that ends with its connection, so it needs no message
//! content once the PUBLISH is written. Until the client acknowledges, it keeps only the packet id
//! for flow control, the class for the ledger and, for a shared subscription, a [`Loan`].

use std::collections::VecDeque;

use verge_model::Class;

use super::{InflightState, Loan, Outbound, OutboundLimits};
use crate::message::queue_bytes;
use crate::session::ids::IdList;
use crate::{AckKind, KeptProperties, PacketId, QoS};

/// What is left of such a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Passed {
    qos: QoS,
    class: Class,
    state: InflightState,
    is_lent: bool,
}

/// What is left of all of them, in the order in which they were sent. No more than a Receive Maximum.
#[derive(Debug, Default)]
pub(super) struct Passing {
    ids: IdList,
    messages: VecDeque<Passed>,
    loans: VecDeque<(PacketId, Loan)>,
}

impl Passing {
    pub(super) const fn new() -> Self {
        Self { ids: IdList::new(), messages: VecDeque::new(), loans: VecDeque::new() }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    #[inline]
    pub(super) fn contains(&self, id: PacketId) -> bool {
        self.ids.place(id).is_some()
    }

    /// The classes of those that are no [reservations](Outbound::reserve).
    pub(super) fn classes(&self) -> impl Iterator<Item = Class> {
        self.messages.iter().filter(|it| it.qos != QoS::AtMostOnce).map(|message| message.class)
    }

    /// Class and bytes of each that is lent.
    pub(super) fn lent(&self) -> impl Iterator<Item = (Class, usize)> {
        self.loans.iter().map(|(_, loan)| (loan.class, loan.queue_bytes))
    }

    pub(super) fn check_invariants(&self) {
        let lent = self.ids.iter().zip(&self.messages).filter(|(_, message)| message.is_lent);
        assert!(lent.map(|(id, _)| id).eq(self.loans.iter().map(|(id, _)| *id)));
        assert_eq!(self.ids.len(), self.messages.len());
        self.ids.check_invariants();
    }
}

impl Outbound {
    /// Gives a message that is kept nowhere its packet id, if [nothing waits](Self::is_clear) and one
    /// is free. The caller sends it.
    #[inline]
    pub fn pass(&mut self, qos: QoS, class: Class) -> Option<PacketId> {
        self.push_passing(Passed { qos, class, state: InflightState::Published, is_lent: false })
    }

    /// Takes a packet id and a place in the window for a message that is not the session's, if
    /// [nothing waits](Self::is_clear). No acknowledgement matches it: only [`unpass`](Self::unpass) frees it.
    ///
    /// The id is the next free one from `place` in the band, which then advances.
    pub fn reserve(&mut self, place: &mut u16) -> Option<PacketId> {
        let own = self.ids.clone();
        self.ids = own.clone().beginning_at(*place);
        let id = if self.is_clear() { self.pass(QoS::AtMostOnce, Class::Bulk) } else { None };
        self.ids = own;
        id.inspect(|it| *place = it.get() % (crate::session::packet_id::BAND_IDS + 1))
    }

    /// How many packets of at most so many bytes may be passed, or lent, one after the other: [nothing
    /// waits](Self::is_clear) before any of them.
    #[must_use]
    pub fn room_to_pass(&self, packet_bytes: usize) -> usize {
        if !self.is_clear() {
            return 0;
        }
        let OutboundLimits { messages_max, bytes_max } = self.limits;
        let each = packet_bytes + queue_bytes("", &[], &KeptProperties::default());
        let by_bytes = (bytes_max / 2).saturating_sub(self.bytes) / each;
        let by_count = (messages_max / 2).saturating_sub(self.len());
        usize::from(self.window.limit() - self.outstanding).min(by_count).min(by_bytes)
    }

    /// As [`pass`](Self::pass) at QoS 1, for a message of a group, if there is room for its copy.
    pub fn lend(&mut self, loan: Loan) -> Option<PacketId> {
        if self.bytes + loan.queue_bytes > self.limits.bytes_max {
            return None;
        }
        let (qos, class, state) = (QoS::AtLeastOnce, loan.class, InflightState::Published);
        let id = self.push_passing(Passed { qos, class, state, is_lent: true })?;
        self.bytes += loan.queue_bytes;
        self.passing.loans.push_back((id, loan));
        Some(id)
    }

    #[inline]
    fn push_passing(&mut self, message: Passed) -> Option<PacketId> {
        let id = self.allocate()?;
        self.passing.ids.push(id);
        self.passing.messages.push_back(message);
        self.note_sent(id);
        Some(id)
    }

    /// PUBACK or PUBCOMP of a message that is kept nowhere, or a PUBREC that refuses it: its class.
    #[inline]
    pub fn passed(&mut self, id: PacketId, kind: AckKind) -> Option<Class> {
        let place = self.passing.ids.place(id)?;
        let message = self.passing.messages[place];
        let due = match kind {
            AckKind::Puback => message.qos == QoS::AtLeastOnce,
            AckKind::Pubrec => {
                message.qos == QoS::ExactlyOnce && message.state == InflightState::Published
            }
            AckKind::Pubcomp => message.state == InflightState::Released,
            AckKind::Pubrel => false,
        };
        if !due {
            return None;
        }
        self.take_passing(place, id);
        Some(message.class)
    }

    /// PUBREC of a message that is kept nowhere, whose PUBREL is due then; false if there is none.
    #[inline]
    pub fn passed_half(&mut self, id: PacketId) -> bool {
        let place = self.passing.ids.place(id);
        let message = place.and_then(|place| self.passing.messages.get_mut(place));
        let Some(message) = message.filter(|message| message.qos == QoS::ExactlyOnce) else {
            return false;
        };
        message.state = InflightState::Released;
        self.window.heard(id, self.outstanding, self.queued);
        true
    }

    /// Whether a message in flight under this packet id cannot be answered by such a packet: it
    /// has the other QoS, or gets PUBCOMP before PUBREC. A repeated PUBREC is no mismatch.
    #[must_use]
    pub fn is_mismatched(&self, id: PacketId, kind: AckKind) -> bool {
        let passing = self.passing.ids.place(id).map(|place| self.passing.messages[place]);
        let kept = self.inflight(id).filter(|inflight| inflight.sent);
        let found =
            passing.map(|it| (it.qos, it.state)).or(kept.map(|it| (it.entry.qos, it.state)));
        found.is_some_and(|(qos, state)| match kind {
            AckKind::Puback => qos != QoS::AtLeastOnce,
            AckKind::Pubrec => qos != QoS::ExactlyOnce,
            AckKind::Pubcomp => state != InflightState::Released,
            AckKind::Pubrel => false,
        })
    }

    /// The message that was just given this packet id was not sent.
    pub fn unpass(&mut self, id: PacketId) {
        if let Some(place) = self.passing.ids.place(id) {
            self.take_passing(place, id);
        }
    }

    #[inline]
    fn take_passing(&mut self, place: usize, id: PacketId) {
        self.window.heard(id, self.outstanding, self.queued);
        self.passing.ids.remove(place);
        let message = match place {
            0 => self.passing.messages.pop_front(),
            _ => self.passing.messages.remove(place),
        };
        self.outstanding = self.outstanding.saturating_sub(1);
        if message.is_some_and(|message| message.is_lent) {
            self.end_loan(id);
        }
    }

    fn end_loan(&mut self, id: PacketId) {
        let loans = &mut self.passing.loans;
        let loan = match loans.iter().position(|(lent, _)| *lent == id) {
            Some(0) => loans.pop_front(),
            place => place.and_then(|place| loans.remove(place)),
        };
        self.bytes -= loan.map_or(0, |(_, loan)| loan.queue_bytes);
    }

    /// Whether a message that is kept nowhere has this packet id.
    #[must_use]
    pub fn is_passing(&self, id: PacketId) -> bool {
        self.passing.contains(id)
    }

    /// Forgets what was kept nowhere, and was not acknowledged: the loans, and the class of each of the others.
    pub fn forget_passing(&mut self) -> (VecDeque<(PacketId, Loan)>, impl Iterator<Item = Class>) {
        self.bytes -= self.passing.lent().map(|(_, bytes)| bytes).sum::<usize>();
        let Passing { messages, loans, .. } = std::mem::take(&mut self.passing);
        (
            loans,
            messages
                .into_iter()
                .filter(|it| !it.is_lent && it.qos != QoS::AtMostOnce)
                .map(|message| message.class),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Lent, OrderKey, Step};
    use super::*;
    use crate::session::outbound::tests::entry;
    use crate::{TopicFilter, TopicName};

    #[test]
    fn what_is_kept_nowhere_counts_until_it_is_acknowledged() {
        let limits = OutboundLimits { messages_max: 100, bytes_max: 100_000 };
        let mut outbound = Outbound::new(0, limits);
        outbound.connected(3);
        let class = Class::Control;
        let first = outbound.pass(QoS::AtLeastOnce, class).unwrap();
        let second = outbound.pass(QoS::ExactlyOnce, class).unwrap();
        assert!(outbound.is_clear() && first != second);
        outbound.enqueue(entry(1, 1, QoS::AtLeastOnce)).unwrap();
        let Some(Step::Publish(third)) = outbound.next_step() else { panic!("it is sent") };
        assert!(third != first && third != second, "packet ids are of the session");
        assert!(!outbound.is_clear(), "the client takes three");
        assert_eq!((outbound.len(), outbound.held().messages[class as usize]), (3, 2));

        assert_eq!(outbound.passed(third, AckKind::Puback), None, "this one is kept");
        assert_eq!(outbound.passed(second, AckKind::Puback), None, "the wrong acknowledgement");
        assert_eq!(outbound.passed(second, AckKind::Pubcomp), None, "not released yet");
        assert!(outbound.passed_half(second) && !outbound.passed_half(first));
        assert!(outbound.passed_half(second), "PUBREC may come again");
        assert_eq!(outbound.passed(second, AckKind::Pubcomp), Some(class));
        assert!(outbound.is_clear() && !outbound.is_passing(second));
        assert_eq!(outbound.passed(first, AckKind::Puback), Some(class));
        assert_eq!(outbound.passed(first, AckKind::Puback), None, "once");
        outbound.check_invariants();

        outbound.pass(QoS::ExactlyOnce, class).unwrap();
        assert_eq!(outbound.forget_passing().1.collect::<Vec<_>>(), [class]);
        assert_eq!(outbound.len(), 1);
    }

    #[test]
    fn loans_count_for_the_bounds_of_their_queue() {
        let mut outbound = Outbound::new(0, OutboundLimits { messages_max: 100, bytes_max: 500 });
        outbound.connected(10);
        let (group, topic) =
            (TopicFilter::parse("$share/g/t").unwrap(), TopicName::parse("t").unwrap());
        let loan = || {
            Loan::from(Lent {
                group: &group,
                publisher: "car",
                topic: &topic,
                payload: &[7; 135],
                properties: KeptProperties::default(),
                qos: QoS::AtLeastOnce,
                class: Class::Control,
                expires_at: None,
                after: OrderKey { lane: 1, seq: 0 },
            })
        };
        assert_eq!(outbound.room_to_pass(136), 1, "half of it is filled one by one");
        let ids = [(); 3].map(|()| outbound.lend(loan()));
        assert_eq!((ids[2], outbound.bytes(), outbound.held().total_bytes()), (None, 400, 400));
        assert_eq!(outbound.room_to_pass(136), 0);
        outbound.passed(ids[1].unwrap(), AckKind::Puback).unwrap();
        outbound.check_invariants();
        let (loans, others) = outbound.forget_passing();
        assert_eq!((Some(loans[0].0), loans.len(), others.count()), (ids[0], 1, 0));
        assert_eq!(outbound.bytes(), 0);
    }
}
