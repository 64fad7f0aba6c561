//! Tracks which in-flight packet ids have been stored.

use super::{Entry, InflightState, OrderKey, Outbound};
use crate::PacketId;

impl Outbound {
    /// Notes that a row of the store names this packet id.
    pub fn mark(&mut self, id: PacketId) {
        if let Some(inflight) = self.inflight.get_mut(id) {
            inflight.entry.marked = true;
        }
    }

    /// Notes that rows name the packet ids of all stored entries in flight up to `upto`, and gives
    /// those of which none did. Returns the place of the last one behind, of which none does still.
    pub fn mark_upto(
        &mut self,
        upto: OrderKey,
        mut put: impl FnMut(&Entry, PacketId, InflightState),
    ) -> Option<OrderKey> {
        let mut left = None;
        for (id, inflight) in self.inflight.iter_mut() {
            let entry = &mut inflight.entry;
            if entry.marked || !entry.stored.is_stored() {
                continue;
            }
            if entry.order > upto {
                left = Some(entry.order);
                continue;
            }
            entry.marked = true;
            put(entry, id, inflight.state);
        }
        left
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::entry;
    use super::super::{OutboundLimits, Step, Stored};
    use super::*;
    use crate::QoS;

    #[test]
    fn what_is_in_flight_is_marked_once_and_in_order() {
        let limits = OutboundLimits { messages_max: 100, bytes_max: 100_000 };
        let mut outbound = Outbound::new(0, limits);
        outbound.connected(10);
        for seq in 1..=4 {
            let stored = if seq == 2 { Stored::Nowhere } else { Stored::Whole };
            outbound.enqueue(Entry { stored, ..entry(1, seq, QoS::AtLeastOnce) }).unwrap();
        }
        while let Some(step) = outbound.next_step() {
            assert!(matches!(step, Step::Publish(_)));
        }
        let mut marked = Vec::new();
        let upto = |seq| OrderKey { lane: 1, seq };
        let left = outbound.mark_upto(upto(3), |entry, _, _| marked.push(entry.order.seq));
        assert_eq!((left, marked.as_slice()), (Some(upto(4)), &[1, 3][..]));
        assert!(!outbound.is_stored());
        let left = outbound.mark_upto(upto(9), |entry, _, _| marked.push(entry.order.seq));
        assert_eq!((left, marked.as_slice()), (None, &[1, 3, 4][..]));
    }
}
