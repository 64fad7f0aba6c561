//! Copies of the batches that a node has sent to the lake or a sink, for a store that loses them.
//!
//! A stream's copies are grouped in *buckets*, which expire whole. One row lists the buckets.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::UnixMillis;

use super::meta::SENT_ROWS;
use crate::key::KeyBuf;
use crate::{Batch, Family, KeyRange, Op, Store, StoreError};

/// A bucket has at most this part of the time and the bytes of [`Limits`].
const BUCKETS: u32 = 16;

/// The list is written again when its last bucket has grown by so much.
const UNLISTED_BYTES_MAX: u64 = 1 << 20;

/// Batches of one read.
const PAGE: usize = 256;

/// How much of a stream is kept.
#[derive(Debug, Clone, Copy, Default)]
pub struct Limits {
    pub age: Duration,
    pub bytes: u64,
}

/// The copies of one stream.
#[derive(Debug, Clone, Default)]
pub struct SentRows {
    stream: u16,
    /// Oldest first.
    buckets: VecDeque<Bucket>,
    /// The last row that was copied since the start. A start begins a new bucket.
    last: Option<u64>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Bucket {
    number: u64,
    first_row: u64,
    opened_at: UnixMillis,
    bytes: u64,
}

impl SentRows {
    /// A list that cannot be read is empty.
    pub fn load(store: &dyn Store, stream: u16) -> Result<Self, StoreError> {
        let row = store.get(Family::Meta, &key(stream, &[]))?;
        let buckets = row.and_then(|it| postcard::from_bytes(&it).ok()).unwrap_or_default();
        Ok(Self { stream, buckets, last: None })
    }

    /// The first row that is kept.
    #[must_use]
    pub fn first(&self) -> Option<u64> {
        self.buckets.iter().map(|it| it.first_row).min()
    }

    /// Keeps the copy of a batch, unless it has those rows.
    pub fn add(
        &mut self,
        (rows, copy): (RangeInclusive<u64>, Bytes),
        limits: Limits,
        now: UnixMillis,
        batch: &mut Batch,
    ) {
        if limits.age.is_zero() || self.last >= Some(*rows.end()) {
            return;
        }
        let has_room = |it: &Bucket| {
            it.bytes < limits.bytes / u64::from(BUCKETS)
                && (it.opened_at..it.opened_at + limits.age / BUCKETS).contains(&now)
        };
        let is_new = self.last.is_none() || !self.buckets.back().is_some_and(has_room);
        if is_new {
            let number = self.buckets.back().map_or(0, |it| it.number + 1);
            self.buckets.push_back(Bucket {
                number,
                first_row: *rows.start(),
                opened_at: now,
                bytes: 0,
            });
        }
        let Some(bucket) = self.buckets.back_mut() else { return };
        let listed = bucket.bytes / UNLISTED_BYTES_MAX;
        (bucket.bytes, self.last) = (bucket.bytes + copy.len() as u64, Some(*rows.end()));
        let key = key(self.stream, &[bucket.number, *rows.end()]);
        batch.push(Op::Put { family: Family::Meta, key, value: copy });
        if is_new || bucket.bytes / UNLISTED_BYTES_MAX > listed {
            self.put_list(batch);
        }
    }

    /// Deletes the buckets beyond the limits. Returns when the next one expires.
    pub fn expire(
        &mut self,
        limits: Limits,
        now: UnixMillis,
        batch: &mut Batch,
    ) -> Option<UnixMillis> {
        let (count, life) = (self.buckets.len(), limits.age + limits.age / BUCKETS);
        let mut bytes: u64 = self.buckets.iter().map(|it| it.bytes).sum();
        // A bucket of the future is from before the clock was set back.
        while let Some(old) = self.buckets.pop_front_if(|it| {
            bytes > limits.bytes || it.opened_at + life <= now || now + life <= it.opened_at
        }) {
            bytes -= old.bytes;
            let prefix = key(self.stream, &[old.number]);
            batch.push(Op::DeletePrefix { family: Family::Meta, prefix });
        }
        if self.buckets.len() < count {
            self.put_list(batch);
        }
        self.buckets.front().map(|it| it.opened_at + life)
    }

    /// When the newest bucket of copies was begun.
    #[must_use]
    pub fn last_opened_at(&self) -> Option<UnixMillis> {
        self.buckets.back().map(|bucket| bucket.opened_at)
    }

    /// Gives `take` the copies that may have rows from `from` on, in order, for as long as it returns true.
    pub fn read(
        &self,
        store: &dyn Store,
        from: u64,
        mut take: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let start = self.buckets.iter().rposition(|it| it.first_row <= from).unwrap_or(0);
        for Bucket { number, .. } in self.buckets.iter().skip(start) {
            let all = KeyRange::prefix(&key(self.stream, &[*number]));
            let mut rest = Some(all.from(&key(self.stream, &[*number, from])));
            while let Some(range) = rest {
                let page = store.scan(Family::Meta, &range, PAGE)?;
                if !page.rows.iter().all(|(_, copy)| take(copy)) {
                    return Ok(());
                }
                rest = page.rest;
            }
        }
        Ok(())
    }

    fn put_list(&self, batch: &mut Batch) {
        let value = postcard::to_extend(&self.buckets, Vec::new()).expect("numbers can be encoded");
        batch.push(Op::Put {
            family: Family::Meta,
            key: key(self.stream, &[]),
            value: value.into(),
        });
    }
}

/// The key of a stream's list, and with a bucket and a batch's last row that of a copy.
fn key(stream: u16, numbers: &[u64]) -> KeyBuf {
    let numbers = numbers.iter().flat_map(|it| it.to_be_bytes());
    let all = SENT_ROWS.prefix.iter().copied().chain(stream.to_be_bytes()).chain(numbers);
    KeyBuf::from_slice(&Vec::from_iter(all))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryStore;

    #[test]
    fn copies_outlast_a_restart_and_expire_by_age_and_size() {
        let store = MemoryStore::new(&"n".parse().unwrap(), 1);
        let limits = Limits { age: Duration::from_secs(16), bytes: 160 };
        let change = |change: &mut dyn FnMut(&mut Batch)| {
            let mut batch = Batch::new();
            change(&mut batch);
            store.commit(&[batch], false).unwrap();
        };
        let read = |sent: &SentRows, from| {
            let mut found = Vec::new();
            let take = |copy: &[u8]| {
                found.push(copy[0]);
                true
            };
            sent.read(&store, from, take).unwrap();
            found
        };
        let mut sent = SentRows::load(&store, 5).unwrap();
        for (rows, at) in [(1..=2, 0), (3..=4, 500), (2..=4, 600), (5..=6, 1_000), (7..=8, 9_000)] {
            let copy = Bytes::from(vec![*rows.start() as u8]);
            change(&mut |it| sent.add((rows.clone(), copy.clone()), limits, UnixMillis(at), it));
        }
        let mut sent = SentRows::load(&store, 5).unwrap();
        assert_eq!(
            (read(&sent, 1), read(&sent, 4), read(&sent, 9)),
            (vec![1, 3, 5, 7], vec![3, 5, 7], vec![])
        );
        change(&mut |it| {
            assert_eq!(sent.expire(limits, UnixMillis(17_000), it), Some(UnixMillis(18_000)))
        });
        assert_eq!((sent.first(), read(&sent, 1)), (Some(5), vec![5, 7]));
        change(&mut |it| {
            assert_eq!(sent.expire(Limits { bytes: 0, ..limits }, UnixMillis(17_000), it), None)
        });
        assert_eq!(
            store.scan(Family::Meta, &KeyRange::prefix(SENT_ROWS.prefix), 9).unwrap().rows.len(),
            1
        );
    }
}
