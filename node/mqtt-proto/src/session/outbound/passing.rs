//! Messages that were sent and are kept nowhere.
//!
//! A session that ends with its connection is never sent a message again, so once a PUBLISH is
//! written nobody needs what was in it. What is left until the client has acknowledged it is its
//! packet id, for flow control, and its class, for the books.

use std::collections::VecDeque;

use verge_model::Class;

use super::{InflightState, Outbound};
use crate::session::ids::IdList;
use crate::{AckKind, PacketId, QoS};

/// What is left of such a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Passed {
    qos: QoS,
    class: Class,
    state: InflightState,
}

/// What is left of all of them, in the order in which they were sent. No more than a Receive Maximum.
#[derive(Debug, Default)]
pub(super) struct Passing {
    ids: IdList,
    messages: VecDeque<Passed>,
}

impl Passing {
    pub(super) const fn new() -> Self {
        Self { ids: IdList::new(), messages: VecDeque::new() }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    #[inline]
    pub(super) fn contains(&self, id: PacketId) -> bool {
        self.ids.place(id).is_some()
    }

    /// Their classes.
    pub(super) fn classes(&self) -> impl Iterator<Item = Class> {
        self.messages.iter().map(|message| message.class)
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.ids.len(), self.messages.len());
        self.ids.check_invariants();
    }
}

impl Outbound {
    /// Gives a message that is kept nowhere its packet id, if [nothing waits](Self::is_clear) and one
    /// is free. The caller sends it.
    pub fn pass(&mut self, qos: QoS, class: Class) -> Option<PacketId> {
        let id = self.allocate()?;
        self.passing.ids.push(id);
        self.passing.messages.push_back(Passed { qos, class, state: InflightState::Published });
        self.note_sent(id);
        Some(id)
    }

    /// PUBACK or PUBCOMP of a message that is kept nowhere, or a PUBREC that refuses it: its class.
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
        self.take_passing(place);
        Some(message.class)
    }

    /// PUBREC of a message that is kept nowhere, whose PUBREL is due then; false if there is none.
    pub fn passed_half(&mut self, id: PacketId) -> bool {
        let place = self.passing.ids.place(id);
        let message = place.and_then(|place| self.passing.messages.get_mut(place));
        let Some(message) = message.filter(|message| message.qos == QoS::ExactlyOnce) else {
            return false;
        };
        message.state = InflightState::Released;
        self.window.heard(id, self.outstanding);
        true
    }

    /// The message that was just given this packet id was not sent.
    pub fn unpass(&mut self, id: PacketId) {
        if let Some(place) = self.passing.ids.place(id) {
            self.take_passing(place);
        }
    }

    fn take_passing(&mut self, place: usize) {
        if let Some(id) = self.passing.ids.get(place) {
            self.window.heard(id, self.outstanding);
        }
        self.passing.ids.remove(place);
        match place {
            0 => self.passing.messages.pop_front(),
            _ => self.passing.messages.remove(place),
        };
        self.outstanding = self.outstanding.saturating_sub(1);
    }

    /// Whether a message that is kept nowhere has this packet id.
    #[must_use]
    pub fn is_passing(&self, id: PacketId) -> bool {
        self.passing.contains(id)
    }

    /// Forgets what was kept nowhere, and was not acknowledged: the class of each.
    pub fn forget_passing(&mut self) -> impl Iterator<Item = Class> {
        let passing = std::mem::take(&mut self.passing);
        passing.messages.into_iter().map(|message| message.class)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{OutboundLimits, Step};
    use super::*;
    use crate::session::outbound::tests::entry;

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
        assert_eq!(outbound.forget_passing().collect::<Vec<_>>(), [class]);
        assert_eq!(outbound.len(), 1);
    }
}
