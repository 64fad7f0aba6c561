//! Keeps the imported messages of a line in the order of their identifiers.
//!
//! Their places come from their stamps, so that several segments interleave by time. But a stamp falls when
//! a clock is set back, and that of a retained message may be ahead. Identifiers only grow.

use std::collections::BTreeMap;

use verge_model::MessageId;

/// Most places that are remembered of a line: some chunks of each of its segments.
const PLACES_MAX: usize = 1_024;

/// The places of the latest messages of one publisher at one node.
#[derive(Debug, Default)]
pub(super) struct Places(BTreeMap<MessageId, u64>);

impl Places {
    /// The place nearest to `wanted` that is in order. It leaves room for the identifiers between.
    pub(super) fn in_order(&self, id: MessageId, wanted: u64) -> u64 {
        let distance = |other: &MessageId| match other.incarnation == id.incarnation {
            true => other.seq.abs_diff(id.seq),
            false => 1,
        };
        if id.is_will() {
            return wanted;
        }
        let mut place = wanted;
        if let Some((later, at)) = self.0.range(id..).next() {
            // A pull begins behind place 0.
            place = place.min(at.saturating_sub(distance(later)).max(1));
        }
        if let Some((earlier, at)) = self.0.range(..id).next_back() {
            place = place.max(at.saturating_add(distance(earlier)));
        }
        place
    }

    /// An identifier that a node gave in place of the message's own says nothing about order.
    pub(super) fn note(&mut self, id: MessageId, place: u64) {
        if !id.is_will() {
            self.0.insert(id, place);
        }
        if self.0.len() > PLACES_MAX {
            self.0.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;

    #[test]
    fn identifiers_decide_where_stamps_contradict_them() {
        let stamps = [9_000, 9_500, 100, 200, 20_000];
        for arrival in [[0, 1, 2, 3, 4], [2, 3, 0, 1, 4], [0, 3, 4, 2, 1]] {
            let mut places = Places::default();
            for seq in arrival {
                let id = MessageId { node: NodeKey(1), incarnation: 1, seq };
                places.note(id, places.in_order(id, stamps[seq as usize]));
            }
            let renamed = MessageId { node: NodeKey(1), incarnation: 1, seq: MessageId::WILL };
            places.note(renamed, 50);
            assert_eq!(places.in_order(MessageId { seq: 5, ..renamed }, 30_000), 30_000);
            assert!(places.0.values().is_sorted_by(|one, next| one < next), "{places:?}");
            assert_eq!(places.0.values().last(), Some(&20_000));
        }
    }
}
