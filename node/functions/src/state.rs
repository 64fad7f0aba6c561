//! The key-value state of one function at one node. It is bounded, and all of it is in memory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::durable::{StateChanges, entry_of, row_of};
use crate::sender::Levels;
use crate::shares::{Charge, Shares};

pub(crate) const KEY_BYTES_MAX: usize = 256;
pub(crate) const VALUE_BYTES_MAX: usize = 64 << 10;

/// What an entry counts beyond its key and value.
const ENTRY_BYTES: usize = 64;

#[derive(Debug, Clone, PartialEq)]
struct Entry {
    value: Bytes,
    /// Milliseconds since 1970.
    expires_at: Option<u64>,
    is_durable: bool,
    charge: Charge,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    entries: BTreeMap<Bytes, Entry>,
    by_expiry: BTreeSet<(u64, Bytes)>,
    shares: Shares,
    /// What the keys that the present call has changed held before it.
    undo: BTreeMap<Bytes, Option<Entry>>,
    /// Durable entries that have expired. Their rows go with the next change of any.
    expired: BTreeSet<Bytes>,
}

impl State {
    pub(crate) fn bytes(&self) -> usize {
        self.shares.bytes()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.entries.get(key).map(|entry| entry.value.clone())
    }

    /// Returns false, and changes nothing, if the sender has no room.
    pub(crate) fn set(
        &mut self,
        by: Levels,
        key: Bytes,
        value: Bytes,
        expires_at: Option<u64>,
        is_durable: bool,
    ) -> bool {
        let old = self.entries.get(&key).map(|it| it.charge);
        let Some(charge) = self.shares.admit(by, size(&key, &value), old) else { return false };
        self.change(key, Some(Entry { value, expires_at, is_durable, charge }));
        true
    }

    pub(crate) fn delete(&mut self, key: Bytes) {
        self.change(key, None);
    }

    /// Removes the entries whose time is over.
    pub(crate) fn expire(&mut self, now: u64) {
        while let Some((_, key)) = self.by_expiry.first().filter(|(at, _)| *at <= now).cloned() {
            if self.replace(&key, None).is_some_and(|old| old.is_durable) {
                self.expired.insert(key);
            }
        }
    }

    /// Whether the key had a value before the present call.
    pub(crate) fn had(&self, key: &[u8]) -> bool {
        self.undo.get(key).map_or_else(|| self.entries.contains_key(key), Option::is_some)
    }

    pub(crate) fn restore(&mut self, key: &Bytes, row: &[u8]) {
        let entry = entry_of(row).map(|(value, expires_at)| {
            let charge = self.shares.restored(size(key, &value));
            Entry { value, expires_at, is_durable: true, charge }
        });
        self.replace(key, entry);
    }

    /// What the present call has changed of the durable entries, if anything.
    pub(crate) fn changes(&self) -> Option<StateChanges> {
        self.changed().next()?;
        let row = |key| self.durable(key).map(|it| row_of(&it.value, it.expires_at));
        let keys = self.changed().chain(&self.expired);
        Some(StateChanges { rows: keys.map(|key| (key.clone(), row(key))).collect() })
    }

    /// Keeps the changes of a call.
    pub(crate) fn commit(&mut self) {
        if self.changed().next().is_some() {
            self.expired.clear();
        }
        self.undo.clear();
    }

    /// Undoes the changes of a call.
    pub(crate) fn roll_back(&mut self) {
        for (key, entry) in std::mem::take(&mut self.undo) {
            self.replace(&key, entry);
        }
    }

    fn durable(&self, key: &Bytes) -> Option<&Entry> {
        self.entries.get(key).filter(|it| it.is_durable)
    }

    fn changed(&self) -> impl Iterator<Item = &Bytes> {
        self.undo.iter().filter_map(|(key, old)| {
            (old.as_ref().filter(|it| it.is_durable) != self.durable(key)).then_some(key)
        })
    }

    fn change(&mut self, key: Bytes, entry: Option<Entry>) {
        let old = self.replace(&key, entry);
        self.undo.entry(key).or_insert(old);
    }

    fn replace(&mut self, key: &Bytes, entry: Option<Entry>) -> Option<Entry> {
        let old = self.entries.remove(key);
        if let Some(old) = &old {
            self.shares.remove(old.charge);
            if let Some(at) = old.expires_at {
                self.by_expiry.remove(&(at, key.clone()));
            }
        }
        if let Some(entry) = entry {
            self.shares.add(entry.charge);
            self.by_expiry.extend(entry.expires_at.map(|at| (at, key.clone())));
            self.entries.insert(key.clone(), entry);
        }
        old
    }
}

fn size(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + ENTRY_BYTES
}
