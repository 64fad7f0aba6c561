//! The rows that a webhook or bridge did not take, and the inputs for which a rule has failed, kept for the operator to replay or discard.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use verge_rules::Destination;
use verge_storage::key::KeyBuf;
use verge_storage::record::{OutboxRecord, Record as _};
use verge_storage::{Batch, Family, KeyRange, LogKey, Op, Store, StoreError, meta};

/// The start of the key of a row in `meta`. The destination, a slash and the row's number follow. Its value is
/// the length of the reason, the reason, and the row of the outbox.
const PREFIX: &[u8] = meta::DEAD_LETTERS.prefix;

const REASON_CHARS_MAX: usize = 256;

/// The numbers and sizes of the letters in the store. A change is noted here when its batch is made.
#[derive(Clone, Default)]
pub(crate) struct DeadLetters(Arc<Mutex<BTreeMap<Destination, Letters>>>);

#[derive(Default)]
struct Letters {
    sizes: BTreeMap<u64, usize>,
    bytes: usize,
}

/// A stored letter.
pub(crate) struct Letter {
    pub(crate) reason: String,
    /// An encoded `OutboxRecord`.
    pub(crate) row: Bytes,
}

impl DeadLetters {
    pub(super) fn load(&self, store: &dyn Store) -> Result<(), StoreError> {
        let mut range = Some(KeyRange::prefix(PREFIX));
        while let Some(rest) = range {
            let page = store.scan(Family::Meta, &rest, 1_024)?;
            for ((to, seq), value) in
                page.rows.iter().filter_map(|(key, it)| Some((parse_key(key)?, it)))
            {
                self.0.lock().entry(to).or_default().insert(seq, value.len());
            }
            range = page.rest;
        }
        Ok(())
    }

    /// Adds a letter to `batch`.
    pub(super) fn add(&self, to: &Destination, seq: u64, letter: &Letter, batch: &mut Batch) {
        let reason: String = letter.reason.chars().take(REASON_CHARS_MAX).collect();
        let value = [&(reason.len() as u16).to_be_bytes(), reason.as_bytes(), &letter.row].concat();
        self.0.lock().entry(to.clone()).or_default().insert(seq, value.len());
        batch.push(Op::Put { family: Family::Meta, key: key_of(to, seq), value: value.into() });
    }

    /// Each destination's stream, with the number and the bytes of its letters.
    pub(crate) fn sizes(&self) -> Vec<(u16, u64, u64)> {
        let size = |(to, letters): (&Destination, &Letters)| {
            (to.stream(), letters.sizes.len() as u64, letters.bytes as u64)
        };
        self.0.lock().iter().map(size).collect()
    }

    /// Adds the failed input of a rule, whose number is its time unless that is taken.
    pub(super) fn add_input(
        &self,
        to: &Destination,
        reason: String,
        record: &OutboxRecord,
        batch: &mut Batch,
    ) {
        let letter = Letter { reason, row: record.encode() };
        let mut all = self.0.lock();
        let sizes = &mut all.entry(to.clone()).or_default().sizes;
        let seq = sizes.keys().next_back().map_or(0, |last| last + 1).max(record.published_at.0);
        // Another shard must not take the same number.
        sizes.insert(seq, 0);
        drop(all);
        self.add(to, seq, &letter, batch);
    }

    /// The rules that have letters, and how many.
    pub(super) fn of_rules(&self) -> Vec<(String, usize)> {
        let all = self.0.lock();
        let counts = all
            .iter()
            .filter_map(|(to, letters)| Some((to.rule()?.to_owned(), letters.sizes.len())));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// All letters, or those of one destination, oldest first.
    pub(crate) fn list(&self, only: Option<&Destination>) -> Vec<(Destination, u64)> {
        let all = self.0.lock();
        let chosen = all.iter().filter(|(to, _)| only.is_none_or(|only| only == *to));
        chosen
            .flat_map(|(to, letters)| letters.sizes.keys().map(|seq| (to.clone(), *seq)))
            .collect()
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.lock().values().map(|letters| letters.sizes.len() as u64).sum()
    }

    pub(super) fn count(&self, to: &str) -> u64 {
        let to = Destination::parse(to);
        to.and_then(|to| self.0.lock().get(&to).map(|it| it.sizes.len() as u64)).unwrap_or(0)
    }

    pub(crate) fn read(
        store: &dyn Store,
        (to, seq): (&Destination, u64),
    ) -> Result<Option<Letter>, StoreError> {
        Ok(store.get(Family::Meta, &key_of(to, seq))?.and_then(|value| {
            let (length, rest) = value.split_first_chunk()?;
            let (reason, row) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
            Some(Letter {
                reason: String::from_utf8_lossy(reason).into(),
                row: value.slice_ref(row),
            })
        }))
    }

    /// Removes letters in `batch`; with `replays`, it puts their rows at the end of the outbox. Returns how
    /// many there were. If the batch fails, [`Self::load`] finds them again.
    pub(super) fn take(
        &self,
        store: &dyn Store,
        (to, numbers, replays): (&Destination, &[u64], bool),
        batch: &mut Batch,
    ) -> Result<usize, StoreError> {
        let mut count = 0;
        for seq in numbers {
            let Some(Letter { row, .. }) = Self::read(store, (to, *seq))? else { continue };
            if self.0.lock().get_mut(to).is_some_and(|letters| letters.remove((to, *seq), batch)) {
                count += 1;
                if replays {
                    batch.push(Op::Append {
                        log: LogKey::Outbox { stream: to.stream() },
                        value: row,
                    });
                }
            }
        }
        Ok(count)
    }
}

impl Letters {
    fn insert(&mut self, seq: u64, bytes: usize) {
        self.bytes = self.bytes + bytes - self.sizes.insert(seq, bytes).unwrap_or(0);
    }

    fn remove(&mut self, (to, seq): (&Destination, u64), batch: &mut Batch) -> bool {
        let Some(bytes) = self.sizes.remove(&seq) else { return false };
        self.bytes -= bytes;
        batch.push(Op::Delete { family: Family::Meta, key: key_of(to, seq) });
        true
    }
}

fn key_of(to: &Destination, seq: u64) -> KeyBuf {
    KeyBuf::from_slice(&[PREFIX, to.text().as_bytes(), b"/", &seq.to_be_bytes()].concat())
}

fn parse_key(key: &[u8]) -> Option<(Destination, u64)> {
    let (to, seq) = key.strip_prefix(PREFIX)?.split_last_chunk()?;
    let to = Destination::parse(str::from_utf8(to).ok()?.strip_suffix('/')?)?;
    Some((to, u64::from_be_bytes(*seq)))
}

#[cfg(test)]
mod tests {
    use verge_storage::MemoryStore;

    use super::*;

    #[test]
    fn letters_survive_a_start_and_are_replayed_once() {
        let (store, letters) = (MemoryStore::new(&"n".parse().unwrap(), 1), DeadLetters::default());
        let (to, mut batch) = (Destination::parse("webhook:w").unwrap(), Batch::new());
        let letter = Letter { reason: "ä".repeat(999), row: vec![7; 9].into() };
        (2..=3).for_each(|seq| letters.add(&to, seq, &letter, &mut batch));
        store.commit(&[std::mem::take(&mut batch)], false).unwrap();

        let letters = DeadLetters::default();
        letters.load(&store).unwrap();
        assert_eq!(letters.list(None), [(to.clone(), 2), (to.clone(), 3)]);
        assert_eq!(letters.take(&store, (&to, &[1, 3, 3], true), &mut batch), Ok(1));
        store.commit(&[batch], false).unwrap();
        let rows =
            store.read_log(LogKey::Outbox { stream: to.stream() }, 1, 9, usize::MAX).unwrap();
        assert!(rows == [(1, letter.row)] && letters.count("webhook:w") == 1);
    }
}
