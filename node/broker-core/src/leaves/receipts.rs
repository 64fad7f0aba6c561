//! The rows that name the sessions which had a [loan](super::loans), until the message goes to a server; and
//! the messages that wait for such a row.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_mesh_proto::regions::BEYOND;
use verge_model::{Class, MessageId, NodeKey};
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::{Batch, Family, Op, Store, StoreError, meta};

use super::{Onward, Served};
use crate::record::ForwardRecord;

/// The kinds of rows.
const RECEIPT: u8 = 0;
const ASIDE: u8 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// A place alone might be one in the log of an earlier disk.
    pub(crate) message: MessageId,
    /// The neighbour, and the disk on which its sessions have queued the message.
    pub(crate) from: NodeKey,
    pub(crate) log_id: u64,
    pub(crate) served: Vec<Served>,
}

fn prefix_of(kind: u8, class: Class) -> KeyBuf {
    meta::RECEIPTS.prefix.iter().copied().chain([kind, class as u8]).collect()
}

fn key_of(kind: u8, class: Class, place: u64) -> KeyBuf {
    prefix_of(kind, class).into_iter().chain(place.to_be_bytes()).collect()
}

impl Receipt {
    pub(crate) fn store(&self, class: Class, place: u64, batch: &mut Batch) {
        let key =
            key_of(RECEIPT, class, place).into_iter().chain(self.from.0.to_be_bytes()).collect();
        let value = postcard::to_stdvec(self).expect("numbers can be encoded").into();
        batch.push(Op::Put { family: Family::Meta, key, value });
    }
}

/// The receipts of one class.
pub(crate) struct Receipts<'a> {
    pub(crate) class: Class,
    pub(crate) store: &'a dyn Store,
    /// Whether the disk that a receipt speaks of is gone.
    pub(crate) is_void: &'a dyn Fn(&Receipt) -> bool,
}

impl Receipts<'_> {
    /// Adds to the records at these places the names in their receipts, which it deletes.
    pub(crate) fn attach(
        &self,
        records: &mut [Bytes],
        places: RangeInclusive<u64>,
        batch: &mut Batch,
    ) -> Result<(), StoreError> {
        let bound = |place| Bytes::copy_from_slice(&key_of(RECEIPT, self.class, place));
        let mut rest =
            Some(KeyRange { start: bound(*places.start()), end: Some(bound(places.end() + 1)) });
        let mut names = BTreeMap::<MessageId, Vec<Served>>::new();
        while let Some(range) = rest {
            let page = self.store.scan(Family::Meta, &range, usize::MAX)?;
            for (key, value) in &page.rows {
                batch.push(Op::Delete { family: Family::Meta, key: KeyBuf::from_slice(key) });
                let receipt = postcard::from_bytes(value).ok().filter(|it| !(self.is_void)(it));
                if let Some(Receipt { message, served, .. }) = receipt {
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

    /// Puts the first messages that were set aside back into the log. Returns how many.
    pub(crate) fn put_back(&self, batch: &mut Batch) -> Result<u64, StoreError> {
        let all = KeyRange::prefix(&prefix_of(ASIDE, self.class));
        let rows = self.store.scan(Family::Meta, &all, usize::MAX)?.rows;
        let mut back = Batch::new();
        for (key, record) in &rows {
            let place = key.last_chunk().copied().map_or(0, u64::from_be_bytes);
            let mut record = record.clone();
            self.attach(std::slice::from_mut(&mut record), place..=place, &mut back)?;
            back.push(Op::Delete { family: Family::Meta, key: KeyBuf::from_slice(key) });
            back.append_forward(BEYOND, self.class, record);
        }
        batch.extend(back);
        Ok(rows.len() as u64)
    }
}

/// Keeps a record that leaves the log while a receipt for it is missing.
pub(crate) fn set_aside(record: Bytes, class: Class, place: u64, batch: &mut Batch) {
    batch.push(Op::Put { family: Family::Meta, key: key_of(ASIDE, class, place), value: record });
}
