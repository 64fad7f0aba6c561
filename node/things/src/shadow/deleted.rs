//! Forgets the oldest deleted shadows of a thing that keeps using new names.
//!
//! A deleted shadow keeps its row, so that an older copy cannot bring it back and its `version` continues.
//! Rows go by count and not by age, because a node may be away for any time.

use std::collections::BTreeSet;

use verge_storage::StoreError;

use crate::table::{Key, Table};

/// Deleted named shadows of one thing that every node remembers.
pub(crate) const DELETED_MAX: usize = if cfg!(test) { 100 } else { 1_000 };
/// Forgetting reads all rows of the thing, so it waits until there are so many.
pub(crate) const FORGET_AT: usize = DELETED_MAX + DELETED_MAX / 16;

/// The named shadows that replicas have sent in answer to a watch.
#[derive(Debug)]
pub(crate) struct Listing {
    existing: BTreeSet<String>,
    deleted: usize,
    /// How far they had stored this node's feed before they were asked.
    stored: u64,
}

impl Listing {
    pub(crate) fn new(stored: u64) -> Self {
        Self { existing: BTreeSet::new(), deleted: 0, stored }
    }

    pub(crate) fn add(&mut self, name: &str, exists: bool) {
        match exists {
            true => _ = self.existing.insert(name.into()),
            false => self.deleted += 1,
        }
    }

    /// An answer is complete. Drops the cached shadows whose deletion its replica has forgotten.
    pub(crate) fn drop_others(&self, table: &mut Table, thing: &str) -> Result<(), StoreError> {
        if self.deleted < DELETED_MAX {
            return Ok(());
        }
        for (name, exists) in table.shadows_of(thing)? {
            if exists && !name.is_empty() && !self.existing.contains(&name) {
                let key = Key::Shadow { thing: thing.into(), name };
                if let Some(row) = table.row(&key)?.filter(|it| it.seq <= self.stored) {
                    table.remove(&key, Some(&row));
                }
            }
        }
        Ok(())
    }
}

/// Forgets the deletions beyond the limit. One that comes after `passed_on` in this node's feed stays until
/// other nodes have it, unless it `is_repeated`: they may have forgotten it too, and would send it back.
pub(crate) fn forget(
    table: &mut Table,
    thing: &str,
    passed_on: u64,
    is_repeated: impl Fn(&str) -> bool,
) -> Result<(), StoreError> {
    let mut names = table.shadows_of(thing)?;
    names.retain(|name, exists| !*exists && !name.is_empty());
    if names.len() < FORGET_AT {
        return Ok(());
    }
    let (excess, mut rows) = (names.len() - DELETED_MAX, Vec::new());
    for name in names.into_keys() {
        let (is_repeated, key) = (is_repeated(&name), Key::Shadow { thing: thing.into(), name });
        rows.extend(table.row(&key)?.map(|row| (key, row, is_repeated)));
    }
    rows.sort_by_key(|(_, row, _)| row.document.written_at());
    for (key, row, is_repeated) in rows.iter().take(excess) {
        if *is_repeated || row.seq <= passed_on {
            table.remove(key, Some(row));
        }
    }
    Ok(())
}
