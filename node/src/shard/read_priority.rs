//! Reads sparse connections before busy ones.
//!
//! A socket's contents are unknown until it is read, so the shard ranks a connection by its
//! history, its [`Credit`]. Connections without credit, such as clients that only ping or have not
//! published yet, are read in arrival order.
//!
//! When many wait, *urgent* connections go first: subscribers with a backlog, and
//! publishers of warnings. Behind thousands of publishers, a subscriber would get one window a round.

use std::collections::VecDeque;

use verge_broker_core::shard::api::ConnId;
use verge_mqtt_proto::PacketType;
use verge_mqtt_proto::codec::fixed_header::FixedHeader;

/// Most packets of a read that is sparse.
const PACKETS_MAX: usize = 3;

/// And most bytes: a signed message with its certificate, several times.
const BYTES_MAX: usize = 4 * 1024;

/// Most credit. Messages that were held up come together; if they were bulk for that, the next would be held up too.
const CREDIT_MAX: u8 = 16;

/// So much shows a flow to be sparse, and worth shorter turns.
const CREDIT_PROVEN: u8 = 4;

/// While fewer connections wait, all are read in the order in which they became ready.
const PASSED_MIN: usize = 4;

/// For so many bytes that were read of the others, one more with credit is due.
const BULK_BYTES_EACH: usize = 2 * 1024;

/// Most of them that are due at once: for all that one connection is read in a turn.
const DUE_MAX: usize = 128;

/// From so many waiting connections on, urgent ones pass them.
const LONG_MIN: usize = 32;

/// Most urgent connections in a row. One read of a publisher can fill several windows.
const URGENT_RUN_MAX: usize = 8;

/// How often a connection may yet be taken for sparse. It gains one with each sparse message, from it or for it.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Credit(u8);

impl Credit {
    pub(super) fn is_any(self) -> bool {
        self.0 > 0
    }

    /// Whether it is more than one has who says much, and little only by chance.
    pub(super) fn is_proven(self) -> bool {
        self.0 >= CREDIT_PROVEN
    }

    pub(super) fn gain(&mut self) {
        self.0 = CREDIT_MAX.min(self.0 + 1);
    }

    /// Takes one, if there is one.
    pub(super) fn spend(&mut self) -> bool {
        let had = self.is_any();
        self.0 = self.0.saturating_sub(1);
        had
    }

    /// These bytes were read. Where they begin amid a packet it is a guess.
    pub(super) fn note_read(&mut self, bytes: &[u8]) {
        if !is_little(bytes) {
            self.0 /= 2;
        } else if is_message(bytes) {
            self.gain();
        }
    }
}

/// Whether bytes begin with a PUBLISH.
pub(super) fn is_message(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|first| first >> 4 == PacketType::Publish as u8)
}

fn is_little(bytes: &[u8]) -> bool {
    let next = |at: usize, _| Some(at + FixedHeader::decode(bytes.get(at..)?).ok()??.packet_size());
    bytes.len() <= BYTES_MAX
        && (0..PACKETS_MAX).try_fold(0, next).is_none_or(|end| end >= bytes.len())
}

/// Connections that are to be looked after. Those with credit and the others take turns by what they cost, so that
/// neither starve.
#[derive(Debug, Default)]
pub(super) struct Queue {
    urgent: VecDeque<ConnId>,
    /// How many of them were read in a row.
    run: usize,
    sparse: VecDeque<ConnId>,
    others: VecDeque<ConnId>,
    /// How many of the former are due before the next of the latter.
    due: usize,
}

impl Queue {
    pub(super) fn push(&mut self, id: ConnId, credit: Credit) {
        let passes =
            credit.is_any() && (self.others.len() >= PASSED_MIN || !self.sparse.is_empty());
        if passes { &mut self.sparse } else { &mut self.others }.push_back(id);
    }

    pub(super) fn is_long(&self) -> bool {
        self.len() >= LONG_MIN
    }

    pub(super) fn push_urgent(&mut self, id: ConnId) {
        self.urgent.push_back(id);
    }

    /// A connection has become urgent while it waited.
    pub(super) fn promote(&mut self, id: ConnId) {
        let remove =
            |it: &mut VecDeque<ConnId>| it.remove(it.iter().rposition(|other| *other == id)?);
        self.urgent.extend(remove(&mut self.others).or_else(|| remove(&mut self.sparse)));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ConnId> {
        self.urgent.iter().chain(&self.sparse).chain(&self.others)
    }

    pub(super) fn pop(&mut self) -> Option<ConnId> {
        let is_urgent = !self.urgent.is_empty()
            && (self.run < URGENT_RUN_MAX || self.urgent.len() == self.len());
        self.run = if is_urgent { self.run + 1 } else { 0 };
        if is_urgent {
            self.urgent.pop_front()
        } else if self.others.is_empty() {
            self.sparse.pop_front()
        } else if self.due > 0 && !self.sparse.is_empty() {
            self.due -= 1;
            self.sparse.pop_front()
        } else {
            self.due = 1;
            self.others.pop_front()
        }
    }

    /// So many bytes were read of one without credit.
    pub(super) fn note_bulk(&mut self, bytes: usize) {
        self.due = DUE_MAX.min(self.due + bytes / BULK_BYTES_EACH);
    }

    pub(super) fn len(&self) -> usize {
        self.urgent.len() + self.sparse.len() + self.others.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: &[u8] = b"\x30\x04\0\x01tm";

    #[test]
    fn credit_is_gained_by_messages_and_outlasts_a_few_bursts() {
        let after = |reads: &[(&[u8], usize)]| {
            let mut credit = Credit::default();
            for (bytes, times) in reads {
                (0..*times).for_each(|_| credit.note_read(bytes));
            }
            credit.is_any()
        };
        let (ping, burst) = (&b"\xc0\0"[..], MESSAGE.repeat(4));
        assert!(!after(&[(ping, 9), (b"", 1), (&[0xff; 9], 1)]));
        assert!(after(&[(&MESSAGE.repeat(3), 1), (ping, 9)]));
        assert!(after(&[(MESSAGE, 1_000), (&burst, 4)]));
        assert!(!after(&[(MESSAGE, 1_000), (&burst, 5)]));
    }

    #[test]
    fn those_with_credit_pass_a_crowd_and_do_not_starve_it() {
        let order = |credits: &[u8]| {
            let mut queue = Queue::default();
            (0..).zip(credits).for_each(|(id, credit)| queue.push(ConnId(id), Credit(*credit)));
            std::iter::from_fn(|| queue.pop()).map(|id| id.0).collect::<Vec<_>>()
        };
        assert_eq!(order(&[0, 0, 1]), [0, 1, 2]);
        assert_eq!(order(&[0, 0, 0, 0, 0, 1, 1, 1]), [0, 5, 1, 6, 2, 7, 3, 4]);
    }

    #[test]
    fn urgent_connections_pass_all_others_and_do_not_starve_them() {
        let mut queue = Queue::default();
        queue.push(ConnId(99), Credit(1));
        (0..20).for_each(|id| queue.push_urgent(ConnId(id)));
        let order = Vec::from_iter(std::iter::from_fn(|| queue.pop()));
        assert_eq!((order.len(), order[URGENT_RUN_MAX]), (21, ConnId(99)));
    }

    #[test]
    fn a_waiting_connection_is_promoted_once() {
        let mut queue = Queue::default();
        (0..3).for_each(|id| queue.push(ConnId(id), Credit(0)));
        [2, 2, 7].into_iter().for_each(|id| queue.promote(ConnId(id)));
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), [2, 0, 1].map(ConnId));
    }

    #[test]
    fn security_a_crowd_with_credit_does_not_wait_for_a_large_read_each() {
        let mut queue = Queue::default();
        (0..100).for_each(|id| queue.push(ConnId(id), Credit(u8::from(id >= 4))));
        assert_eq!(queue.pop(), Some(ConnId(0)));
        queue.note_bulk(64 * 1024);
        assert_eq!(std::iter::from_fn(|| queue.pop()).position(|id| id == ConnId(1)), Some(33));
    }
}
