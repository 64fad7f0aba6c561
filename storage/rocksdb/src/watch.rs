//! Monitors the disk: free space, and recovery after a failure.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use rocksdb::DB;
use rocksdb::properties::{ESTIMATE_NUM_KEYS, NUM_RUNNING_COMPACTIONS, TOTAL_SST_FILES_SIZE};
use rocksdb::statistics::Ticker;
use verge_storage::space::Measure;
use verge_storage::{Family, Health, KeyRange, StoreError, Trouble, meta};

use crate::open::family;
use crate::standstill::COMMIT_LONG;
use crate::store::{RocksStore, number};
use crate::{column_family, error, room};

/// While less is free than is held back, room is made when the rows deleted since are this part of
/// those left: each row is rewritten a few times at most.
const ROOM_PART: u64 = 4;

/// Files of rows that soon go are made smaller when they take more than this part of what is free, and
/// as many rows were deleted since as are left: on a large disk RocksDB does it by and by.
const FREE_PART: u64 = 4;

/// Fewer deletions make no room worth the while.
const ROOM_ROWS_LEAST: u64 = 200;

/// What the disk and the database say of themselves, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskUse {
    /// Bytes free on the file system of the data directory, to this process.
    pub free_bytes: u64,
    /// Bytes that are held back.
    pub reserve_bytes: u64,
    /// Bytes written to the write-ahead log.
    pub wal_bytes: u64,
    /// Bytes written when memtables became files.
    pub flushed_bytes: u64,
    /// Bytes read by compactions.
    pub compaction_read_bytes: u64,
    /// Bytes written by compactions.
    pub compaction_written_bytes: u64,
    /// Microseconds for which writes were held up by flushes and compactions.
    pub stalled_micros: u64,
}

fn short_lived() -> impl Iterator<Item = Family> {
    Family::ALL.into_iter().filter(|family| column_family::is_short_lived(*family))
}

impl RocksStore {
    /// How the store is, for everyone who would write.
    #[must_use]
    pub fn health(&self) -> &Arc<Health> {
        &self.health
    }

    /// Looks at the disk. Call it about every second, from a thread that may wait: it refuses and
    /// accepts by what is free, and opens a store that had failed anew when the disk works again.
    pub fn look_after(&self) {
        self.writes.check(&self.health);
        self.look_at_reads();
        let free = match self.free_bytes() {
            Ok(free) => free,
            Err(error) => return tracing::warn!(%error, "the free space is not known"),
        };
        let has_failed = match self.committing.try_lock_for(COMMIT_LONG) {
            Some(failed) if failed.is_some() => true,
            Some(locked) => {
                self.writes.recover(&self.health);
                drop(locked);
                self.review_watermark();
                false
            }
            None => {
                self.end_standstill();
                false
            }
        };
        if has_failed {
            match self.recover(free) {
                Ok(()) => tracing::info!(free, "the store takes writes again"),
                Err(error) => tracing::debug!(%error, "the store does not take writes yet"),
            }
            return;
        }
        self.look_at_room(free);
        self.room.take(&self.opening.config, free);
        self.health.space.reclaim(|| {
            let before = self.background_errors();
            self.compact_queues();
            let has_room = || self.free_bytes().is_ok_and(|free| free >= self.bytes_to_reopen());
            if self.background_errors() > before && has_room() {
                self.open_anew();
            }
        });
        let scarce = free < self.opening.config.reserve_bytes;
        if scarce || self.file_bytes(short_lived()) > free / FREE_PART {
            self.make_room(if scarce { ROOM_PART } else { 1 });
        }
    }

    /// Whether a write is under way or the store has trouble, so that [`Self::look_after`] must keep its period.
    #[must_use]
    pub fn needs_watching(&self) -> bool {
        self.committing.is_locked()
            || self.writes.is_under_way()
            || self.health.is_refusing()
            || self.health.is_unread()
            || self.health.space.is_reclaiming()
    }

    fn review_watermark(&self) {
        if let Some(db) = self.watermark.has_moved().then(|| self.db().ok()).flatten() {
            self.watermark.review(&self.opening.config.dir, &db);
        }
    }

    fn file_bytes(&self, families: impl IntoIterator<Item = Family>) -> u64 {
        let Ok(db) = self.db() else { return 0 };
        families.into_iter().map(|of| number(&db, of, TOTAL_SST_FILES_SIZE)).sum()
    }

    /// Refuses or accepts by what is free.
    fn look_at_room(&self, free: u64) {
        let reserve = self.opening.config.reserve_bytes;
        let is_compacting =
            self.db().is_ok_and(|db| number(&db, Family::Queue, NUM_RUNNING_COMPACTIONS) > 0);
        let needed = || {
            self.file_bytes(Family::ALL)
                .min(column_family::compaction_bytes_max(&self.opening.config))
        };
        let compaction_bytes = (!is_compacting).then(needed);
        self.health.space.note(Measure {
            free_bytes: free,
            reserve_bytes: reserve,
            compaction_bytes,
        });
        if free < reserve {
            if self.health.trouble() != Some(Trouble::Write) && self.health.refuse(Trouble::Reserve)
            {
                self.health.count(Trouble::Reserve);
                let advice = Trouble::Reserve.advice();
                tracing::error!(
                    free,
                    reserve,
                    "messages that must be stored are refused: {advice}"
                );
            }
        } else if self.health.trouble() == Some(Trouble::Reserve)
            && free >= reserve + reserve / 4
            && self.health.accept()
        {
            tracing::info!(free, reserve, "messages that must be stored are taken again");
        }
    }

    /// Gives the disk back what deleted rows take, once they are this part of those left: a row that is
    /// deleted lies in its file until that is compacted.
    fn make_room(&self, part: u64) {
        let rows: u64 = self
            .db()
            .map_or(0, |db| short_lived().map(|of| number(&db, of, ESTIMATE_NUM_KEYS)).sum());
        if self.deleted.load(Ordering::Relaxed) >= (rows / part).max(ROOM_ROWS_LEAST) {
            self.compact_queues();
        }
    }

    fn compact_queues(&self) {
        let Ok(db) = self.db() else { return };
        self.deleted.store(0, Ordering::Relaxed);
        let db: &DB = &db;
        thread::scope(|scope| {
            let compacting = scope.spawn(move || {
                // A single row in a quiet family holds the whole log. The next write reports a failure.
                if !self.health.is_refusing() {
                    _ = crate::rest::flush_all(db);
                }
                for of in short_lived() {
                    db.compact_range_cf::<&[u8], &[u8]>(family(db, of), None, None);
                }
                for rows in [meta::BACKFILL, meta::DEAD_LETTERS, meta::WORK_QUEUES] {
                    let KeyRange { start, end } = KeyRange::prefix(rows.prefix);
                    db.compact_range_cf(family(db, Family::Meta), Some(start), end);
                }
            });
            // It begins by writing memtables out, for which it waits behind a write that waits.
            while !compacting.is_finished() {
                thread::park_timeout(COMMIT_LONG);
                self.end_standstill();
                // Checks are counted, so they keep their usual period.
                thread::park_timeout(COMMIT_LONG);
                self.writes.check(&self.health);
                if let Ok(free) = self.free_bytes() {
                    self.look_at_room(free);
                }
            }
        });
    }

    /// What the disk and the database say of themselves.
    #[must_use]
    pub fn disk_use(&self) -> DiskUse {
        let count = |ticker| self.opening.options.get_ticker_count(ticker);
        DiskUse {
            free_bytes: self.free_bytes().unwrap_or(0),
            reserve_bytes: self.opening.config.reserve_bytes,
            wal_bytes: count(Ticker::WalFileBytes),
            flushed_bytes: count(Ticker::FlushWriteBytes),
            compaction_read_bytes: count(Ticker::CompactReadBytes),
            compaction_written_bytes: count(Ticker::CompactWriteBytes),
            stalled_micros: count(Ticker::StallMicros),
        }
    }

    /// How much a compaction can write, if that is less than the largest one would.
    #[must_use]
    pub fn room_for_compaction(&self) -> Option<u64> {
        let (config, free) = (&self.opening.config, self.free_bytes().ok()?);
        let room = free.saturating_sub(config.reserve_bytes / 2).max(free / 2);
        (room < column_family::compaction_bytes_max(config)).then_some(room)
    }

    fn free_bytes(&self) -> Result<u64, StoreError> {
        let dir = &self.opening.config.dir;
        room::free_bytes(dir).map_err(|error| error::create(&error, dir))
    }
}
