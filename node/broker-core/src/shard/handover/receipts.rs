//! What is known of a client's unreleased QoS 2 publications beside their packet ids.
//!
//! Receipts form an observed-remove set. Each names the segment that accepted its message, and each owner
//! knows whose receipts it has merged. So a receipt that such an owner lacks was released, and headers
//! can be merged in any order.
//!
//! An owner that knew nothing of a segment may have let the client reuse its ids. The digest keeps such
//! a stale receipt from hiding another message [MQTT-4.3.3-10].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use verge_model::Claim;
use verge_model::hash::{fnv1a, split_mix};

/// Data streams have packet ids of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::shard) struct Slot {
    pub(super) id: u16,
    pub(super) on_stream: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::shard) struct Receipt {
    pub(super) slot: Slot,
    /// `None` for the session's own segment, and those that it has imported in full.
    pub(super) origin: Option<Claim>,
    /// Of topic and payload. Earlier releases and data streams have none.
    pub(super) digest: Option<u32>,
}

impl Receipt {
    pub(super) fn bare(slot: Slot) -> Self {
        Self { slot, origin: None, digest: None }
    }

    pub(super) fn may_be_for(&self, digest: Option<u32>) -> bool {
        self.digest.zip(digest).is_none_or(|(ours, theirs)| ours == theirs)
    }
}

pub(super) type Receipts = BTreeSet<Receipt>;

pub(super) fn in_slot(all: &Receipts, slot: Slot) -> impl Iterator<Item = &Receipt> {
    all.range(Receipt::bare(slot)..).take_while(move |it| it.slot == slot)
}

/// It is stored and sent to other nodes, so it must never change.
pub(super) fn digest(topic: &str, payload: &[u8]) -> u32 {
    let (words, rest) = payload.as_chunks();
    let first = fnv1a(topic.bytes().chain([0]).chain(rest.iter().copied()));
    words.iter().fold(split_mix(first), |hash, word| split_mix(hash ^ u64::from_le_bytes(*word)))
        as u32
}

/// One owner's receipts, and the segments whose receipts it has merged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Observed {
    pub(super) receipts: Receipts,
    pub(super) segments: BTreeSet<Claim>,
}

impl Observed {
    /// Merges what the owner of `segment` had observed when it sealed that.
    pub(super) fn merge(&mut self, segment: Claim, mut theirs: Self) {
        if self.segments.contains(&segment) {
            return;
        }
        let named = |it: &Receipt| Receipt { origin: it.origin.or(Some(segment)), ..*it };
        theirs.receipts = theirs.receipts.iter().map(named).collect();
        theirs.segments.insert(segment);
        self.receipts.retain(|it| !theirs.has_released(it));
        theirs.receipts.retain(|it| !self.has_released(it));
        self.receipts.extend(theirs.receipts);
        self.segments.extend(theirs.segments);
    }

    fn has_released(&self, receipt: &Receipt) -> bool {
        receipt.origin.is_some_and(|it| self.segments.contains(&it))
            && !self.receipts.contains(receipt)
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;

    #[test]
    fn a_release_holds_in_every_order_of_headers() {
        let claim = |epoch| Claim { epoch, node: NodeKey(epoch) };
        let receipt = |id| Receipt::bare(Slot { id, on_stream: false });
        let first = Observed { receipts: [1, 2].map(receipt).into(), ..Observed::default() };
        let mut unserved = Observed::default();
        unserved.merge(claim(1), first.clone());
        let mut served = unserved.clone();
        served.receipts.retain(|it| it.slot.id != 1);
        served.receipts.insert(receipt(3));
        let headers = [first, served, unserved];
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut merged = Observed::default();
            order
                .into_iter()
                .for_each(|it| merged.merge(claim(it as u64 + 1), headers[it].clone()));
            assert_eq!(Vec::from_iter(merged.receipts.iter().map(|it| it.slot.id)), [2, 3]);
        }
    }

    #[test]
    fn a_digest_covers_the_topic_and_the_whole_payload() {
        let all = [("a", "123456789"), ("b", "123456789"), ("a", "023456789"), ("a", "123456780")];
        assert_eq!(BTreeSet::from(all.map(|(topic, it)| digest(topic, it.as_bytes()))).len(), 4);
    }
}
