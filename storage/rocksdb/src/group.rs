//! Converts a group of batches to one RocksDB write batch.
//!
//! Every session that ends deletes its key prefix in four families. A range tombstone would do that
//! in one write, but each new one makes the next read sort all tombstones of the memtable again,
//! which takes 10 ms for 10,000. So the rows under a prefix, usually none, are looked up and
//! deleted one by one, unless there are many.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use rocksdb::{ColumnFamily, DB, ReadOptions, WriteBatch};
use verge_storage::log::WriteSink;
use verge_storage::{Batch, Family, KeyBuf, KeyRange, LogKey, Op};

use crate::open::family;
use crate::references;

/// Bytes a write takes in RocksDB's batch beside its key and value, about.
const WRITE_BYTES: usize = 16;

/// Stored rows under a prefix that are deleted one by one: a tenth of a millisecond's work.
const BY_ROW_MAX: usize = 256;

/// Rows that were deleted before, or written over, that are passed on the way from one of those to the next.
const PASSED_MAX: u64 = 1_024;

/// The writes of a group.
pub(crate) struct Group<'a> {
    db: &'a DB,
    /// Looked up by name on first use: most groups write to two or three.
    families: [OnceCell<&'a ColumnFamily>; Family::ALL.len()],
    batches: &'a [Batch],
    /// The keys that those put, in order, for each family in which they delete a prefix.
    put: BTreeMap<Family, Vec<&'a [u8]>>,
    pub(crate) batch: WriteBatch,
    /// Rows deleted one by one.
    pub(crate) deleted: u64,
}

impl<'a> Group<'a> {
    /// Nothing else is written until it is.
    pub(crate) fn new(db: &'a DB, batches: &'a [Batch]) -> Self {
        let bytes =
            batches.iter().map(|batch| batch.bytes() + WRITE_BYTES * batch.len()).sum::<usize>();
        Self {
            db,
            families: Family::ALL.map(|_| OnceCell::new()),
            batches,
            put: BTreeMap::new(),
            batch: WriteBatch::with_capacity_bytes(bytes),
            deleted: 0,
        }
    }

    fn handle(&self, of: Family) -> &'a ColumnFamily {
        self.families[usize::from(of.number())].get_or_init(|| family(self.db, of))
    }

    /// The keys of a range as it is stored; `None` if they are many, or cannot be read.
    fn stored(&self, family: Family, range: &KeyRange) -> Option<Vec<KeyBuf>> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(range.end_or_last());
        options.set_max_skippable_internal_keys(PASSED_MAX);
        let mut rows = self.db.raw_iterator_cf_opt(self.handle(family), options);
        rows.seek(&range.start);
        let mut keys = Vec::new();
        while let Some(key) = rows.key() {
            if keys.len() == BY_ROW_MAX {
                return None;
            }
            keys.push(KeyBuf::from_slice(key));
            rows.next();
        }
        rows.status().ok().map(|()| keys)
    }

    /// The keys of a range that the group puts. Those that it puts later are none the worse for being deleted.
    fn put_within(&mut self, in_family: Family, range: &KeyRange) -> Vec<&'a [u8]> {
        let key_of = |op: &'a Op| match op {
            Op::Put { family, key, .. } => (*family == in_family).then_some(&key[..]),
            Op::Delete { .. }
            | Op::DeletePrefix { .. }
            | Op::Release { .. }
            | Op::Append { .. }
            | Op::Trim { .. } => None,
        };
        let keys = self.put.entry(in_family).or_insert_with(|| {
            let mut keys: Vec<_> =
                self.batches.iter().flat_map(Batch::ops).filter_map(key_of).collect();
            keys.sort_unstable();
            keys.dedup();
            keys
        });
        let from = keys.partition_point(|key| **key < range.start[..]);
        keys[from..].iter().copied().take_while(|key| range.contains(key)).collect()
    }
}

impl WriteSink for Group<'_> {
    fn put(&mut self, family: Family, key: &[u8], value: &Bytes) {
        self.batch.put_cf(self.handle(family), key, value);
    }

    fn delete(&mut self, family: Family, key: &[u8]) {
        self.deleted += 1;
        self.batch.delete_cf(self.handle(family), key);
    }

    fn release(&mut self, key: &[u8], count: u32) {
        self.batch.merge_cf(self.handle(Family::Message), key, references::operand(count));
    }

    fn delete_range(&mut self, family: Family, range: &KeyRange) {
        // Logs are trimmed by range only where that is much, and these get rows that nobody puts.
        let is_put = !LogKey::FAMILIES.contains(&family) && family != Family::Message;
        let Some(stored) = is_put.then(|| self.stored(family, range)).flatten() else {
            let handle = self.handle(family);
            return self.batch.delete_range_cf(handle, &range.start, &range.end_or_last());
        };
        let put = self.put_within(family, range);
        for key in stored.iter().map(|key| &key[..]).chain(put) {
            self.delete(family, key);
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_storage::{Store as _, StoreRows as _};

    use super::*;
    use crate::{Config, RocksStore};

    #[test]
    fn few_rows_under_a_prefix_are_deleted_one_by_one_and_many_by_range() {
        let dir = tempfile::tempdir().unwrap();
        let store = RocksStore::open(&Config::new(dir.path()), &"n".parse().unwrap(), 1).unwrap();
        // Rows that are there, and that were; then writes, and how many of them delete one row.
        let cases =
            [(0, 0, 0, 0), (3, 9, 3, 3), (256, 0, 256, 256), (257, 0, 1, 0), (3, 2_000, 1, 0)];
        for (session, (there, gone, writes, deleted)) in (0..).zip(cases) {
            let (mut before, mut end) = (Batch::new(), [Batch::new()]);
            (0..there + gone).for_each(|id| before.put_received(session, id));
            (there..there + gone).for_each(|id| before.delete_received(session, id));
            store.commit(&[before], false).unwrap();
            end[0].delete_received_of(session);
            let db = store.db().unwrap();
            let mut group = Group::new(&db, &end);
            verge_storage::log::LogTable::default().apply(&end, &mut group);
            assert_eq!((group.batch.len(), group.deleted), (writes, deleted), "{session}");
            db.write(group.batch).unwrap();
            assert!(store.received_of(session).next().is_none(), "{session}");
        }
    }
}
