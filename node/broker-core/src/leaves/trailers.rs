//! What follows a [forward record](crate::record::ForwardRecord) to and from the server of a leaf.

use std::sync::Arc;

use bytes::Bytes;
use verge_mesh_proto::wire::trailer::{self, Field};
use verge_model::Millis;

use super::Served;
use crate::record::{
    ABROAD, ForwardRecord, LOAN, LOST, RECEIPT, SERVED_GROUP, SERVED_SESSIONS, UPWARD,
};

/// A name, and an epoch of variable length.
const SERVED_BYTES_MAX: usize = 8 + 10;

/// What a leaf says of a message that its server is to route.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Upward {
    /// When it accepted a retained message, on its monotonic clock.
    pub(crate) accepted: Option<Millis>,
    /// The shared subscriptions and work queues that had it there.
    pub(crate) groups: Vec<Arc<str>>,
}

/// What a record between two neighbours is, with the place of its message in the [lender](super::loans)'s log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lent {
    Loan(u64),
    /// It names the sessions that had the loan, and has no payload.
    Receipt(u64),
}

/// What goes with every copy of a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Onward {
    /// The [names](super::SessionNames) of the sessions that had it at its leaf, sorted.
    pub(crate) served: Vec<Served>,
    /// Whether it was accepted in another region than the receiver's. A leaf cannot look that up.
    pub(crate) is_from_abroad: bool,
    /// Only on the way to the server.
    pub(crate) upward: Option<Upward>,
    /// Only between neighbours.
    pub(crate) lent: Option<Lent>,
    /// Above 0, the record is a [notice](crate::loss_notices) of so many dropped messages.
    pub(crate) lost: u64,
}

impl Onward {
    pub(crate) fn append_to(&self, record: Bytes) -> Bytes {
        let mut out = Vec::from(record);
        if let Some(upward) = &self.upward {
            let accepted =
                Vec::from_iter(upward.accepted.iter().flat_map(|Millis(at)| at.to_be_bytes()));
            trailer::put(UPWARD, &accepted, &mut out);
            // A filter is no longer than a field.
            upward
                .groups
                .iter()
                .for_each(|group| trailer::put(SERVED_GROUP, group.as_bytes(), &mut out));
        }
        for part in self.served.chunks(trailer::VALUE_BYTES_MAX / SERVED_BYTES_MAX) {
            let value = part.iter().fold(Vec::new(), |value, Served { name, epoch }| {
                postcard::to_extend(&(name.to_be_bytes(), epoch), value).expect("a vector can grow")
            });
            trailer::put(SERVED_SESSIONS, &value, &mut out);
        }
        if self.is_from_abroad {
            trailer::put(ABROAD, &[], &mut out);
        }
        if self.lost > 0 {
            trailer::put(LOST, &self.lost.to_be_bytes(), &mut out);
        }
        match self.lent {
            Some(Lent::Loan(place)) => trailer::put(LOAN, &place.to_be_bytes(), &mut out),
            Some(Lent::Receipt(place)) => trailer::put(RECEIPT, &place.to_be_bytes(), &mut out),
            None => {}
        }
        out.into()
    }

    /// What follows an encoded record.
    pub(crate) fn of(record: &[u8]) -> Self {
        let mut onward = Self::default();
        for Field { tag, value } in trailer::fields(ForwardRecord::trailer_of(record)) {
            let number = value.first_chunk().copied().map(u64::from_be_bytes);
            match (tag, &mut onward.upward) {
                (UPWARD, _) => {
                    onward.upward =
                        Some(Upward { accepted: number.map(Millis), groups: Vec::new() });
                }
                (LOAN, _) => onward.lent = number.map(Lent::Loan),
                (RECEIPT, _) => onward.lent = number.map(Lent::Receipt),
                (SERVED_GROUP, Some(upward)) => {
                    upward.groups.extend(str::from_utf8(value).ok().map(Arc::from));
                }
                (SERVED_SESSIONS, _) => {
                    let mut rest = value;
                    while let Ok(((name, epoch), after)) = postcard::take_from_bytes(rest) {
                        onward.served.push(Served { name: u64::from_be_bytes(name), epoch });
                        rest = after;
                    }
                }
                (LOST, _) => onward.lost = number.unwrap_or(0),
                (ABROAD, _) => onward.is_from_abroad = true,
                _ => {}
            }
        }
        onward.served.sort_unstable();
        onward
    }
}

#[cfg(test)]
mod tests {
    use verge_model::{Class, Extent, Hlc, MessageId, NodeKey};
    use verge_storage::record::MessageRecord;

    use super::*;

    #[test]
    fn any_number_of_names_follows_a_record_that_decodes_as_before() {
        let message = MessageRecord {
            id: MessageId { node: NodeKey(1), incarnation: 2, seq: 3 },
            publisher: "v".into(),
            stamp: Hlc(4),
            expires_at: None,
            topic: "t".into(),
            qos: 1,
            retain: false,
            class: Class::Bulk,
            properties: Bytes::new(),
            payload: Bytes::new(),
        };
        let (targets, extent) = (Default::default(), Extent::default());
        let record = ForwardRecord { targets, message, extent, crosses: true, routes: None };
        let upward = Upward { accepted: Some(Millis(9)), groups: vec!["$share/g/t".into()] };
        let onward = Onward {
            served: (0..20_000).map(|name| Served { name, epoch: !name }).collect(),
            is_from_abroad: true,
            upward: Some(upward),
            lent: Some(Lent::Receipt(7)),
            lost: 9,
        };
        let bytes = onward.append_to(record.encode());
        assert_eq!(Onward::of(&bytes), onward);
        assert_eq!(Onward::of(&record.encode()), Onward::default());
        assert_eq!(ForwardRecord::decode(&bytes).ok(), Some(record));
    }
}
