//! The records of a node, with their indexes and rows.
//!
//! A record is *active* while a vehicle may hold any of its versions. It is then *retired*: out of
//! every search and quota, and kept for a day in case a node returns with an older version that
//! lasts longer.
//!
//! Threads commit their batches in any order. So each change writes a row under a new key and
//! deletes the one before, and a start merges the rows that it finds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use verge_model::{Circle, Point, UnixMillis};
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, meta};

use super::index::PlaceIndex;
use super::quota::Usage;
use super::record::{Id, Namespace, Record, Subject, Version, encode, hash};
use super::renewal::Fresher;

/// The start of the keys of rows in `meta`. The number of the change follows.
pub(super) const ROW_PREFIX: &[u8] = meta::WARNINGS.prefix;

/// The first byte of a row.
pub(super) const ROW_VERSION: u8 = 1;

/// The longest validity of a DENM.
pub(super) const DAY: Duration = Duration::from_secs(86_400);

/// Most units of retired records. Ends are kept the longest.
const RETIRED_MAX: usize = 5_000;

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) record: Arc<Record>,
    pub(super) digest: u64,
    pub(super) is_active: bool,
    /// The number of its last change.
    pub(super) seq: u64,
    /// The number of its [hint](Table::hint).
    hint: Option<u64>,
    pub(super) fresher: Option<Fresher>,
}

impl Entry {
    /// The latest signed time of the current version.
    pub(super) fn signed_at(&self) -> u64 {
        self.fresher.as_ref().map_or(self.record.current.rank.renewed, |it| it.signed_at)
    }
}

#[derive(Debug, Default)]
pub(super) struct Table {
    entries: BTreeMap<Id, Entry>,
    /// The last number that was given.
    pub(super) head: u64,
    pub(super) usage: Usage,
    changes: BTreeMap<u64, Id>,
    places: PlaceIndex,
    cut_short: BTreeSet<Id>,
    /// The active [namesakes](crate::namesakes), each after the id of the first.
    namesakes: BTreeSet<(Id, Id)>,
    expiries: BTreeSet<(UnixMillis, Id)>,
    intersections: BTreeMap<(u64, Id), Point>,
    /// By whether they are ends, and by age.
    retired: BTreeSet<(bool, UnixMillis, Id)>,
    retired_units: usize,
}

impl Table {
    pub(super) fn get(&self, id: Id) -> Option<&Entry> {
        self.entries.get(&id)
    }

    pub(super) fn record(&self, id: Id) -> Option<Arc<Record>> {
        self.get(id).map(|it| Arc::clone(&it.record))
    }

    pub(super) fn active(&self) -> impl Iterator<Item = (Id, &Entry)> {
        self.entries.iter().filter(|(_, it)| it.is_active).map(|(id, it)| (*id, it))
    }

    pub(super) fn around(&self, area: Circle) -> impl Iterator<Item = (Id, &Entry)> {
        self.places.around(area).filter_map(|id| Some((id, self.get(id)?)))
    }

    /// The active warnings with an action id, given the id of the first.
    pub(super) fn namesakes(&self, first: Id) -> impl Iterator<Item = &Record> {
        let later = self.namesakes.range((first, 0)..=(first, Id::MAX)).map(|(_, id)| *id);
        let all = [first].into_iter().chain(later).filter_map(|id| self.get(id));
        all.filter(|it| it.is_active).map(|it| &*it.record)
    }

    /// Keeps a repetition of the current version, unless one that was signed later is known.
    pub(super) fn note_repetition(&mut self, id: Id, repetition: Fresher) {
        if let Some(entry) = self.entries.get_mut(&id)
            && entry.signed_at() < repetition.signed_at
        {
            entry.fresher = Some(repetition);
        }
    }

    /// The active records that are [cut short](Record::is_cut_short).
    pub(super) fn cut_short(&self) -> impl Iterator<Item = (Id, &Entry)> {
        self.cut_short.iter().filter_map(|id| Some((*id, self.get(*id)?)))
    }

    /// Active records by the numbers of their changes and hints.
    pub(super) fn changes_after(&self, seq: u64) -> impl Iterator<Item = (u64, Id, &Entry)> {
        self.changes.range(seq + 1..).filter_map(|(seq, id)| Some((*seq, *id, self.get(*id)?)))
    }

    /// The MAPEMs that have an intersection, each with the place that it gives it.
    pub(super) fn maps_with<'a>(
        &'a self,
        namespace: &Namespace,
        number: u64,
    ) -> impl Iterator<Item = (Point, &'a Version)> + Clone + use<'a> {
        let name = hash(&(namespace, number));
        let all = self.intersections.range((name, 0)..=(name, Id::MAX));
        all.filter_map(|((_, id), at)| Some((*at, &self.get(*id)?.record.current)))
    }

    /// Merges a record into the one that is known, and stores the result if it differs.
    pub(super) fn merge(&mut self, id: Id, record: Record, batch: &mut Batch) -> Arc<Record> {
        let Some(known) = self.record(id) else { return self.replace(id, record, batch) };
        let merged = known.merged(record);
        if merged == *known { known } else { self.replace(id, merged, batch) }
    }

    fn replace(&mut self, id: Id, record: Record, batch: &mut Batch) -> Arc<Record> {
        let before = self.remove(id, batch);
        self.head += 1;
        let record = self.insert(id, record, self.head, before.as_ref().and_then(|it| it.hint));
        let is_same = |it: &Entry| it.record.current.tag() == record.current.tag();
        if let Some(fresher) = before.filter(is_same).and_then(|it| it.fresher) {
            self.note_repetition(id, fresher);
        }
        self.write(id, batch);
        record
    }

    /// Adds a record that has the row `seq`.
    pub(super) fn insert(
        &mut self,
        id: Id,
        record: Record,
        seq: u64,
        hint: Option<u64>,
    ) -> Arc<Record> {
        self.usage.change(&record, 1);
        self.cut_short.extend(record.is_cut_short().then_some(id));
        self.namesakes.extend(record.key.first_namesake().map(|it| (it.id(), id)));
        self.expiries.insert((record.until, id));
        record.covered.into_iter().for_each(|area| self.places.insert(id, area));
        self.intersections.extend(intersections(id, &record));
        if record.key.subject != Subject::Signal {
            self.changes.extend(hint.into_iter().chain([seq]).map(|seq| (seq, id)));
        }
        let (digest, record) = (record.digest(), Arc::new(record));
        self.entries.insert(
            id,
            Entry {
                record: Arc::clone(&record),
                digest,
                is_active: true,
                seq,
                hint,
                fresher: None,
            },
        );
        record
    }

    pub(super) fn write(&self, id: Id, batch: &mut Batch) {
        if let Some(entry) = self.get(id).filter(|it| it.record.key.subject != Subject::Signal) {
            let value = encode(&(ROW_VERSION, &*entry.record)).into();
            batch.push(Op::Put { family: Family::Meta, key: row_key(entry.seq), value });
        }
    }

    /// Has repair name a record to every node, since any of them may hold an earlier version elsewhere.
    pub(super) fn hint(&mut self, id: Id) {
        let Some(entry) = self.entries.get_mut(&id).filter(|it| it.is_active) else { return };
        self.head += 1;
        if let Some(earlier) = entry.hint.replace(self.head) {
            self.changes.remove(&earlier);
        }
        self.changes.insert(self.head, id);
    }

    /// Retires up to `limit` records, unless `renewed` gives them more time, and forgets old ones.
    pub(super) fn expire(
        &mut self,
        now: UnixMillis,
        limit: usize,
        renewed: impl Fn(&Record) -> Option<Record>,
        batch: &mut Batch,
    ) {
        for _ in 0..limit {
            let Some(&(_, id)) = self.expiries.first().filter(|(due, _)| *due <= now) else {
                break;
            };
            match self.record(id).and_then(|it| renewed(&it)) {
                Some(record) => drop(self.replace(id, record, batch)),
                None => self.retire(id, now, batch),
            }
        }
        for is_end in [false, true] {
            while let Some(&(_, until, id)) =
                self.retired.range((is_end, UnixMillis(0), 0)..).next()
                && (self.retired_units > RETIRED_MAX || until + DAY <= now)
            {
                self.remove(id, batch);
            }
        }
    }

    fn retire(&mut self, id: Id, now: UnixMillis, batch: &mut Batch) {
        let mut deletion = Batch::new();
        let Some(entry) = self.remove(id, &mut deletion) else { return };
        let Record { key, current: Version { rank, .. }, until, .. } = &*entry.record;
        // A time from a wrong clock would block the next use of its action id.
        if rank.time > now.0 || !(key.subject == Subject::Warning || rank.is_end) {
            return batch.extend(deletion);
        }
        self.retired.insert((rank.is_end, *until, id));
        self.retired_units += units(&entry.record);
        self.entries.insert(id, Entry { is_active: false, hint: None, fresher: None, ..entry });
    }

    fn remove(&mut self, id: Id, batch: &mut Batch) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        let record = &*entry.record;
        if record.key.subject != Subject::Signal {
            delete_row(entry.seq, batch);
        }
        if !entry.is_active {
            self.retired.remove(&(record.current.rank.is_end, record.until, id));
            self.retired_units -= units(record);
            return Some(entry);
        }
        self.usage.change(record, -1);
        self.cut_short.remove(&id);
        if let Some(first) = record.key.first_namesake() {
            self.namesakes.remove(&(first.id(), id));
        }
        self.expiries.remove(&(record.until, id));
        record.covered.into_iter().for_each(|area| self.places.remove(id, area));
        for (key, _) in intersections(id, record) {
            self.intersections.remove(&key);
        }
        for seq in entry.hint.into_iter().chain([entry.seq]) {
            self.changes.remove(&seq);
        }
        Some(entry)
    }
}

pub(super) fn delete_row(seq: u64, batch: &mut Batch) {
    batch.push(Op::Delete { family: Family::Meta, key: row_key(seq) });
}

fn row_key(seq: u64) -> KeyBuf {
    KeyBuf::from_slice(&[ROW_PREFIX, &seq.to_be_bytes()].concat())
}

pub(super) fn units(record: &Record) -> usize {
    record.versions().map(Version::units).sum()
}

fn intersections(id: Id, record: &Record) -> impl Iterator<Item = ((u64, Id), Point)> {
    let all = record.current.intersections.iter();
    all.map(move |(number, at)| ((hash(&(&record.key.namespace, number)), id), *at))
}
