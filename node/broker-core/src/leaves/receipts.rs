//! The rows that name the sessions which had a [loan](super::loans), until the message goes to a server.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{Class, MessageId, NodeKey};
use verge_storage::internal::meta;
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::{Batch, Family, Op, Store, StoreError};

use super::{Onward, Served};
use crate::record::ForwardRecord;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// A place alone might be one in the log of an earlier disk.
    pub(crate) message: MessageId,
    pub(crate) served: Vec<Served>,
}

fn prefix_of(class: Class, place: u64) -> KeyBuf {
    meta::RECEIPTS.prefix.iter().copied().chain([class as u8]).chain(place.to_be_bytes()).collect()
}

impl Receipt {
    pub(crate) fn store(&self, class: Class, place: u64, from: NodeKey, batch: &mut Batch) {
        let key = prefix_of(class, place).into_iter().chain(from.0.to_be_bytes()).collect();
        let value = postcard::to_stdvec(self).expect("numbers can be encoded").into();
        batch.push(Op::Put { family: Family::Meta, key, value });
    }
}

/// Adds to the records at these places the names in their receipts, which it deletes.
pub(crate) fn attach(
    records: &mut [Bytes],
    class: Class,
    places: RangeInclusive<u64>,
    store: &dyn Store,
    batch: &mut Batch,
) -> Result<(), StoreError> {
    let bound = |place| Bytes::copy_from_slice(&prefix_of(class, place));
    let mut rest =
        Some(KeyRange { start: bound(*places.start()), end: Some(bound(places.end() + 1)) });
    let mut names = BTreeMap::<MessageId, Vec<Served>>::new();
    while let Some(range) = rest {
        let page = store.scan(Family::Meta, &range, usize::MAX)?;
        for (key, value) in &page.rows {
            batch.push(Op::Delete { family: Family::Meta, key: KeyBuf::from_slice(key) });
            if let Ok(Receipt { message, served }) = postcard::from_bytes(value) {
                names.entry(message).or_default().extend(served);
            }
        }
        rest = page.rest;
    }
    for record in records {
        let id = ForwardRecord::decode(record).ok().map(|record| record.message.id);
        if let Some(served) = id.and_then(|id| names.remove(&id)) {
            *record = Onward { served, ..Onward::default() }.append_to(std::mem::take(record));
        }
    }
    Ok(())
}
