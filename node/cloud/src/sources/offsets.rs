//! The records that a source has taken, and the offsets that it may commit or must return to.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::UnixMillis;
use verge_rules::Value;

/// A topic and a partition.
pub(super) type Partition = (String, i32);

/// The next offset of some partitions.
pub(super) type Positions = BTreeMap<Partition, i64>;

/// A record whose offset is not committed.
pub(super) struct Taken {
    pub(super) place: (Partition, i64),
    pub(super) made_at: UnixMillis,
    /// Undefined once it is settled.
    pub(super) row: Value,
}

#[derive(Default)]
pub(super) struct Offsets {
    /// By their ids, and whether each was read in order.
    taken: BTreeMap<u64, (Taken, bool)>,
    /// Where reading ahead has begun, and the records that were taken from there.
    left_at: Positions,
    taken_ahead: BTreeSet<(Partition, i64)>,
}

impl Offsets {
    /// Notes a record. `keep` is asked unless it has kept this one before, and can pass over one from ahead.
    pub(super) fn read(
        &mut self,
        (id, record): (u64, Taken),
        is_ahead: bool,
        keep: impl FnOnce(&Taken) -> bool,
    ) {
        if is_ahead {
            self.left_at.entry(record.place.0.clone()).or_insert(record.place.1);
            if self.taken_ahead.contains(&record.place) || !keep(&record) {
                return;
            }
            self.taken_ahead.insert(record.place.clone());
        } else if !self.taken_ahead.remove(&record.place) {
            keep(&record);
        }
        self.taken.insert(id, (record, !is_ahead));
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Taken> {
        self.taken.get_mut(&id).map(|(record, _)| record)
    }

    /// Where to return when reading ahead has ended.
    pub(super) fn rewind(&mut self) -> Positions {
        std::mem::take(&mut self.left_at)
    }

    /// Forgets all records. Returns where to read them again, and `others` too.
    pub(super) fn restart(&mut self, others: impl Iterator<Item = Taken>) -> Positions {
        let Self { taken, left_at: mut first, .. } = std::mem::take(self);
        for Taken { place: (partition, at), .. } in
            taken.into_values().map(|(it, _)| it).chain(others)
        {
            first.entry(partition).and_modify(|it| *it = at.min(*it)).or_insert(at);
        }
        first
    }

    /// What to commit when all records before `open` are settled.
    pub(super) fn settle(&mut self, open: Option<u64>) -> Positions {
        let open = self.taken.split_off(&open.unwrap_or(u64::MAX));
        let settled = std::mem::replace(&mut self.taken, open).into_values();
        settled
            .filter(|(_, in_order)| *in_order)
            .map(|(it, _)| (it.place.0, it.place.1 + 1))
            .collect()
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.taken.keys().next().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_from_ahead_is_published_once_and_committed_in_its_turn() {
        let at = |offset| ((String::new(), 0), offset);
        let record = |offset| Taken { place: at(offset), made_at: UnixMillis(0), row: Value::Null };
        let mut offsets = Offsets::default();
        offsets.read((1, record(10)), false, |_| true);
        offsets.read((2, record(11)), true, |_| false);
        offsets.read((3, record(12)), true, |_| true);
        assert_eq!((offsets.settle(None), offsets.rewind()), ([at(11)].into(), [at(11)].into()));
        offsets.read((4, record(11)), false, |_| true);
        offsets.read((5, record(12)), false, |_| panic!("it was published"));
        assert_eq!((offsets.settle(Some(4)), offsets.settle(None)), ([].into(), [at(13)].into()));
        offsets.read((6, record(13)), true, |_| false);
        assert_eq!(offsets.restart([record(14)].into_iter()), [at(13)].into());
    }
}
