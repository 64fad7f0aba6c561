//! The RocksDB store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};
use rocksdb::properties::{CUR_SIZE_ALL_MEM_TABLES, ESTIMATE_NUM_KEYS, LIVE_SST_FILES_SIZE};
use rocksdb::{DB, DBRawIterator, ErrorKind, ReadOptions, WriteOptions};
use verge_storage::log::LogTable;
use verge_storage::store::{SCAN_BYTES_MAX, SCAN_ROWS_MAX};
use verge_storage::{
    Batch, Committed, Family, FamilySize, Health, Identity, KeyRange, LogBounds, LogKey, ScanPage,
    Store, StoreError, Trouble,
};

use crate::column_family::{is_backlog, is_uncached};
use crate::group::Group;
use crate::open::{Opening, family};
use crate::reads::Reads;
use crate::recover::Failed;
use crate::room::Room;
use crate::{damage, error, references};

/// With fewer rows, an insert hint costs more to allocate than it saves.
const HINTED_ROWS_MIN: usize = 16;

/// Rows that a scan reads without a break.
const ROWS_A_PIECE: usize = 16;

/// A store in a directory. Open it with [`RocksStore::open`]; dropping it closes the directory, and
/// what was committed is safe without.
pub struct RocksStore {
    pub(crate) opening: Opening,
    pub(crate) health: Arc<Health>,
    // Written only while the database is opened anew; `None` if that failed even for reading.
    pub(crate) db: RwLock<Option<DB>>,
    identity: Identity,
    // Held for a whole commit: the numbers of logs are given and become true in one order. After a
    // failed commit it says why there are no more.
    pub(crate) committing: Mutex<Option<Failed>>,
    /// Rows deleted since the last time that room was made.
    pub(crate) deleted: AtomicU64,
    pub(crate) room: Room,
    pub(crate) writes: crate::hang::Writes,
    pub(crate) watermark: crate::watermark::Watermark,
    /// Reads that had failed at the last looks.
    pub(crate) reads: Mutex<Reads>,
    // Apart from `committing`, so that readers of bounds do not wait for an fsync.
    logs: RwLock<LogTable>,
}

/// What a write does while RocksDB stalls.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Manner {
    Waits { sync: bool },
    Declines,
}

impl RocksStore {
    pub(crate) fn new(opening: Opening, db: DB, identity: Identity, logs: LogTable) -> Self {
        Self {
            opening,
            health: Arc::default(),
            db: RwLock::new(Some(db)),
            identity,
            committing: Mutex::new(None),
            deleted: AtomicU64::new(0),
            room: Room::default(),
            writes: <_>::default(),
            watermark: <_>::default(),
            reads: Mutex::default(),
            logs: RwLock::new(logs),
        }
    }

    /// The database, for as long as it is not opened anew.
    pub(crate) fn db(&self) -> Result<MappedRwLockReadGuard<'_, DB>, StoreError> {
        RwLockReadGuard::try_map(self.db.read(), Option::as_ref)
            .map_err(|_| StoreError::Io { detail: "the data directory cannot be opened".into() })
    }

    /// `None` if RocksDB declines.
    fn write(
        &self,
        batches: &[Batch],
        manner: Manner,
        failed: &mut Option<Failed>,
    ) -> Result<Option<Vec<Committed>>, StoreError> {
        if let Some(failed) = &*failed {
            return Err(failed.error.clone());
        }
        let (sync, declines) = (manner == Manner::Waits { sync: true }, manner == Manner::Declines);
        let db = self.db()?;
        let mut group = Group::new(&db, batches);
        let applied = self.logs.read().apply(batches, &mut group);
        let deleted = group.deleted;
        let written = if !group.batch.is_empty() {
            let mut options = WriteOptions::default();
            options.set_sync(sync);
            options.set_no_slowdown(declines);
            // Keys of one batch lie beside each other: messages by number, queues by position.
            options.set_memtable_insert_hint_per_batch(group.batch.len() >= HINTED_ROWS_MIN);
            self.writes.watch(|| db.write_opt(group.batch, &options))
        } else if sync {
            self.writes.watch(|| db.flush_wal(true))
        } else {
            Ok(())
        };
        match written {
            Ok(()) => {
                if sync {
                    self.watermark.note_synced(&db);
                }
                self.writes.recover(&self.health);
                self.deleted.fetch_add(deleted, Ordering::Relaxed);
                Ok(Some(self.logs.write().adopt(applied)))
            }
            Err(error) if declines && error.kind() == ErrorKind::Incomplete => Ok(None),
            Err(error) => Err(failed.insert(self.uncommitted(&error, batches)).error.clone()),
        }
    }

    /// Notes a failed commit: there are no more until the store was opened anew.
    pub(crate) fn uncommitted(&self, error: &rocksdb::Error, batches: &[Batch]) -> Failed {
        let is_damage = error.kind() == ErrorKind::Corruption;
        let error = error::disk(error);
        // Of a damaged file that a compaction came to, the next write tells.
        let trouble = if is_damage { Some(Trouble::Corrupt) } else { Trouble::of(&error) };
        if let Some(trouble) = trouble {
            self.health.count(trouble);
            if self.health.refuse(trouble) {
                let advice = trouble.advice();
                tracing::error!(%error, "messages that must be stored are refused: {advice}");
            }
        }
        Failed::new(error, batches, &self.logs.read())
    }
}

/// The rows of `range`, from its start. The caller reads about `rows` of them.
fn iterator<'db>(
    db: &'db DB,
    in_family: Family,
    range: &KeyRange,
    rows: usize,
) -> DBRawIterator<'db> {
    let mut options = ReadOptions::default();
    options.fill_cache(
        !is_uncached(in_family, &range.start) && !is_backlog(in_family, &range.start, rows),
    );
    if let Some(end) = &range.end {
        options.set_iterate_upper_bound(&end[..]);
    }
    let mut rows = db.raw_iterator_cf_opt(family(db, in_family), options);
    rows.seek(&range.start);
    rows
}

pub(crate) fn number(db: &DB, in_family: Family, name: &rocksdb::properties::PropName) -> u64 {
    // A property that cannot be read is a metric missing, not a failure.
    db.property_int_value_cf(family(db, in_family), name).ok().flatten().unwrap_or(0)
}

impl Store for RocksStore {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn commit(&self, batches: &[Batch], sync: bool) -> Result<Vec<Committed>, StoreError> {
        let written = self.write(batches, Manner::Waits { sync }, &mut self.committing.lock())?;
        Ok(written.expect("a write that may wait is not declined"))
    }

    fn try_commit(&self, batches: &[Batch]) -> Option<Result<Vec<Committed>, StoreError>> {
        self.write(batches, Manner::Declines, &mut *self.committing.try_lock()?).transpose()
    }

    fn sync(&self) -> Result<(), StoreError> {
        let synced = self.db().map(|db| self.writes.watch(|| db.flush_wal(true)))?;
        let mut failed = self.committing.lock();
        if let (Err(error), None) = (&synced, &*failed) {
            *failed = Some(self.uncommitted(error, &[]));
        }
        // An fsync that follows one that failed says nothing of what that one was for.
        failed.as_ref().map_or(Ok(()), |failed| Err(failed.error.clone()))
    }

    fn get(&self, in_family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let db = self.db()?;
        let mut options = ReadOptions::default();
        options.fill_cache(!is_uncached(in_family, key));
        let value = db
            .get_pinned_cf_opt(family(&db, in_family), key, &options)
            .map_err(|error| self.unread(error::read(&error, in_family, key)))?;
        let value = value.filter(|value| !references::is_gone(in_family, value));
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, family: Family, range: &KeyRange, limit: usize) -> Result<ScanPage, StoreError> {
        self.scan_in_pieces(family, range, limit, &mut || ())
    }

    fn scan_in_pieces(
        &self,
        in_family: Family,
        range: &KeyRange,
        limit: usize,
        between: &mut dyn FnMut(),
    ) -> Result<ScanPage, StoreError> {
        let mut page = ScanPage::default();
        if range.is_empty() {
            return Ok(page);
        }
        let mut found = Found::default();
        let db = self.db()?;
        let mut rows = iterator(&db, in_family, range, limit);
        while let Some((key, value)) = rows.item() {
            if found.ends.len() >= limit.clamp(1, SCAN_ROWS_MAX) || found.values >= SCAN_BYTES_MAX {
                let start = Bytes::copy_from_slice(key);
                page.rest = Some(KeyRange { start, end: range.end.clone() });
                break;
            }
            if references::is_gone(in_family, value) {
                rows.next();
                continue;
            }
            if found.ends.len().is_multiple_of(ROWS_A_PIECE) {
                between();
            }
            found.push(key, value);
            rows.next();
        }
        page.rows = found.into_rows();
        let Err(error) = rows.status() else { return Ok(page) };
        // The row after the last one read is somewhere in the block that failed.
        let key = page.rows.last().map_or(&range.start, |(key, _)| key).clone();
        let error = self.unread(error::read(&error, in_family, &key));
        if !matches!(error, StoreError::Corrupt { .. }) {
            return Err(error);
        }
        page.rest = damage::beyond(&db, in_family, &key, range);
        let to = page.rest.as_ref().map(|rest| rest.start.clone()).or(range.end.clone());
        damage::within(&db, &db, in_family, &key, to.as_deref(), |key, value| {
            if !references::is_gone(in_family, value) {
                page.rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            }
            Ok(())
        })?;
        self.health.count_left_out();
        tracing::error!(%error, "rows that cannot be read are left out");
        page.damaged = Some(error);
        Ok(page)
    }

    fn log_bounds(&self, log: LogKey) -> Result<LogBounds, StoreError> {
        Ok(self.logs.read().bounds(log))
    }

    fn read_log(
        &self,
        log: LogKey,
        from: u64,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let bounds = self.logs.read().bounds(log);
        let (from, mut found) = (from.max(bounds.first), Vec::new());
        if from >= bounds.next {
            return Ok(found);
        }
        let range = KeyRange {
            start: Bytes::copy_from_slice(&log.row(from)),
            end: Some(Bytes::copy_from_slice(&log.row(bounds.next))),
        };
        let db = self.db()?;
        let mut rows = iterator(&db, log.family(), &range, rows_max);
        let mut bytes = 0;
        for seq in from..bounds.next {
            if found.len() >= rows_max || bytes >= bytes_max {
                break;
            }
            match rows.item().filter(|(key, _)| **key == log.row(seq)[..]) {
                Some((_, value)) => {
                    bytes += value.len();
                    found.push((seq, Bytes::copy_from_slice(value)));
                    rows.next();
                }
                None => {
                    let key = log.row(seq);
                    rows.status()
                        .map_err(|error| self.unread(error::read(&error, log.family(), &key)))?;
                    // Another thread may have trimmed the row since `bounds` was read.
                    if found.is_empty() && self.logs.read().bounds(log).first <= seq {
                        return Err(StoreError::missing_row(log, seq));
                    }
                    break;
                }
            }
        }
        Ok(found)
    }

    fn logs(&self) -> Result<Vec<LogKey>, StoreError> {
        Ok(self.logs.read().logs())
    }

    fn sizes(&self) -> Result<Vec<FamilySize>, StoreError> {
        let db = self.db()?;
        let size = |family| FamilySize {
            family,
            rows: number(&db, family, ESTIMATE_NUM_KEYS),
            bytes: number(&db, family, LIVE_SST_FILES_SIZE)
                + number(&db, family, CUR_SIZE_ALL_MEM_TABLES),
        };
        Ok(Family::ALL.into_iter().map(size).collect())
    }
}

/// Rows that were read, one behind the other: to allocate each would take longer than to copy it.
#[derive(Default)]
struct Found {
    bytes: Vec<u8>,
    /// Where each key and each value ends.
    ends: Vec<(usize, usize)>,
    /// Bytes of the values.
    values: usize,
}

impl Found {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(key);
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.ends.push((key_end, self.bytes.len()));
        self.values += value.len();
    }

    fn into_rows(self) -> Vec<(Bytes, Bytes)> {
        let (bytes, mut start) = (Bytes::from(self.bytes), 0);
        let row = |(key_end, end)| {
            let row = (bytes.slice(start..key_end), bytes.slice(key_end..end));
            start = end;
            row
        };
        self.ends.into_iter().map(row).collect()
    }
}
