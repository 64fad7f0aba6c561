//! Numbers the rows of a forward log on a link.
//!
//! The *number* of a row includes the incarnation (`life`) of the node that appended it, like
//! Kafka's leader epochs (KIP-101). A node sends a row to its peer at commit, which may be long
//! before the row is on disk. After a power failure the store reuses the sequence for another row,
//! which the peer would otherwise discard as a duplicate.
//!
//! ```text
//! number = life × 2³² + sequence
//!
//! life 7   1 2 3 4 5 6    the peer has received up to (7, 6)
//!                ╳ ╳ ╳    lost in a power failure
//! life 8         4 5      (8, 4) and (8, 5) are greater; (7, 6) maps to row 3
//! ```
//!
//! A peer relies only on numbers increasing, within and across incarnations. At each start the node
//! stores, with the boot counter, where the previous incarnation's rows end.

use bytes::{Buf as _, BufMut as _, Bytes};
use verge_model::{Incarnation, Mutation};

use crate::batch::{Batch, Op};
use crate::error::StoreError;
use crate::family::Family;
use crate::key::{Key as _, KeyError, MetaKey};
use crate::log::{LogBounds, LogKey};
use crate::store::Store;

/// Lives are further apart than rows can be lost: a write-ahead log holds some millions.
const LIFE_SHIFT: u32 = 32;

/// Bytes of a stored [`Run`].
const RUN_BYTES: usize = size_of::<u64>() + size_of::<Incarnation>();

/// The numbers of one log's rows, in one life of its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Numbering {
    life: Incarnation,
    /// Oldest first, from the one that has the last trimmed row: each other has a row that is still there.
    earlier: Vec<Run>,
}

/// The rows that one life appended: those after the run before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    last: u64,
    life: Incarnation,
}

impl Numbering {
    /// Of a log that begins in this life.
    #[must_use]
    pub fn new(life: Incarnation) -> Self {
        Self { life, earlier: Vec::new() }
    }

    /// Of a log of an open store.
    ///
    /// # Errors
    /// The store's; [`StoreError::Corrupt`] if its row makes no sense.
    pub fn load(store: &(impl Store + ?Sized), log: LogKey) -> Result<Self, StoreError> {
        let key = MetaKey::Lives(log).encode();
        let mut value = store.get(Family::Meta, &key)?.unwrap_or_default();
        if !value.len().is_multiple_of(RUN_BYTES) {
            return Err(StoreError::corrupt_key(Family::Meta, &key, &KeyError::Short));
        }
        let mut this = Self::new(store.identity().incarnation);
        while value.has_remaining() {
            this.earlier.push(Run { last: value.get_u64(), life: value.get_u32() });
        }
        Ok(this)
    }

    /// The number of a row; 0 for none.
    #[must_use]
    pub fn number(&self, seq: u64) -> u64 {
        if seq == 0 {
            return 0;
        }
        let run = self.earlier.get(self.earlier.partition_point(|run| run.last < seq));
        base(run.map_or(self.life, |run| run.life)) + seq
    }

    /// The last row that a peer has which has taken up to `number`: 0 for none, or one trimmed long ago;
    /// beyond the log's end for a number that this life has not given yet.
    #[must_use]
    pub fn row(&self, number: u64) -> u64 {
        let mut run = Run { last: u64::MAX, life: self.life };
        for before in self.earlier.iter().rev() {
            if number > base(run.life) + before.last {
                break;
            }
            run = *before;
        }
        number.saturating_sub(base(run.life)).min(run.last)
    }

    /// Takes the rows that no run has for those of `life`; whether there are any.
    fn end(&mut self, life: Incarnation, rows: LogBounds) -> bool {
        let last = rows.next - 1;
        if last <= self.earlier.last().map_or(0, |run| run.last) {
            return false;
        }
        self.earlier.retain(|run| run.last + 1 >= rows.first);
        self.earlier.push(Run { last, life });
        true
    }

    fn encode(&self) -> Bytes {
        let mut value = Vec::with_capacity(self.earlier.len() * RUN_BYTES);
        for run in &self.earlier {
            value.put_u64(run.last);
            value.put_u32(run.life);
        }
        value.into()
    }
}

fn base(life: Incarnation) -> u64 {
    if Mutation::NumbersGivenAgain.is_on() { 0 } else { u64::from(life) << LIFE_SHIFT }
}

/// Notes in `batch` that what forward logs got since this was last done is of `life`. It is to be durable before
/// the next incarnation appends a row.
///
/// # Errors
/// The store's.
pub(crate) fn end_life(
    store: &dyn Store,
    life: Incarnation,
    batch: &mut Batch,
) -> Result<(), StoreError> {
    for log in store.logs()?.into_iter().filter(|log| log.family() == Family::Forward) {
        let mut numbering = Numbering::load(store, log)?;
        if numbering.end(life, store.log_bounds(log)?) {
            let (key, value) = (MetaKey::Lives(log).encode(), numbering.encode());
            batch.push(Op::Put { family: Family::Meta, key, value });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use verge_model::{Class, NodeKey};

    use super::*;
    use crate::MemoryStore;
    use crate::memory::Crash;

    const LOG: LogKey = LogKey::Forward { peer: NodeKey(3), class: Class::Control };

    /// Appends rows, and says their numbers.
    fn append(store: &MemoryStore, rows: usize, sync: bool) -> Vec<u64> {
        let mut batch = Batch::new();
        (0..rows).for_each(|_| batch.push(Op::Append { log: LOG, value: Bytes::new() }));
        let appended = store.commit(&[batch], sync).unwrap().remove(0).appended;
        appended.iter().map(|(_, seq, _)| numbering(store).number(*seq)).collect()
    }

    fn numbering(store: &MemoryStore) -> Numbering {
        Numbering::load(store, LOG).unwrap()
    }

    fn after(store: &MemoryStore, crash: Crash) -> MemoryStore {
        MemoryStore::open(store.durable_copy(crash), &store.identity().node_id, 0).unwrap()
    }

    fn store() -> MemoryStore {
        MemoryStore::new(&"r-1".parse().unwrap(), 7)
    }

    #[test]
    fn no_number_is_given_twice_and_a_lost_row_stands_for_the_last_that_is_left() {
        let (mut store, mut given) = (store(), Vec::new());
        // Rows that the disk has, and rows that it loses; each with the row that it stands for in the end.
        for (kept, lost) in [(0, 2), (3, 3), (0, 4), (0, 0), (2, 0), (1, 5)] {
            let before = store.log_bounds(LOG).unwrap().next;
            given.extend(append(&store, kept, true).into_iter().zip(before..));
            let last = store.log_bounds(LOG).unwrap().next - 1;
            given.extend(append(&store, lost, false).into_iter().map(|number| (number, last)));
            store = after(&store, Crash::Power);
        }
        given.extend(append(&store, 2, false).into_iter().zip(7..));
        assert!(given.is_sorted_by(|a, b| a.0 < b.0), "{given:?}");
        let numbering = numbering(&store);
        for (number, row) in &given {
            assert_eq!(numbering.row(*number), *row);
        }
        for row in 1..=8 {
            let first = given.iter().find(|(_, of)| *of == row).unwrap();
            assert_eq!(numbering.number(row), first.0, "a row keeps its number");
        }
        assert_eq!(numbering.row(given.last().unwrap().0 + 1), 9);
        assert_eq!((numbering.number(0), numbering.row(0)), (0, 0));
    }

    #[test]
    fn lives_whose_rows_are_trimmed_are_forgotten() {
        let mut store = store();
        for _ in 0..20 {
            let taken = append(&store, 2, false)[0];
            let mut batch = Batch::new();
            batch.trim(LOG, numbering(&store).row(taken));
            store.commit(&[batch], false).unwrap();
            store = after(&store, Crash::Process);
            let numbering = numbering(&store);
            assert_eq!(numbering.earlier.len(), 1);
            assert_eq!(numbering.number(store.log_bounds(LOG).unwrap().first - 1), taken);
        }
    }

    #[test]
    fn rows_of_format_2_keep_their_sequences_as_numbers() {
        let old = store();
        let mut batch = Batch::new();
        let value = Bytes::copy_from_slice(&2_u32.to_be_bytes());
        batch.push(Op::Put { family: Family::Meta, key: MetaKey::Format.encode(), value });
        old.commit(&[batch], true).unwrap();
        append(&old, 3, true);
        let new = after(&after(&old, Crash::Process), Crash::Process);
        assert_eq!([1, 3].map(|seq| numbering(&new).number(seq)), [1, 3]);
        assert_eq!(numbering(&new).row(2), 2);
        assert!(append(&new, 1, true)[0] > 1 << LIFE_SHIFT);
    }
}
