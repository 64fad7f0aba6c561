//! Aborts a write that is stalled on a full disk.
//!
//! ```text
//! memtables are full ─▶ the write waits ─▶ they are flushed ─▶ the write continues
//!                             ▲                   │ ENOSPC
//!                             └── until there is space: RocksDB checks every five seconds
//! ```
//!
//! A write that arrives after the failure is refused at once, but one that was already waiting
//! keeps waiting and blocks every batch behind it. Freeing space does not help: RocksDB first
//! flushes the memtables, and that flush queues behind the write. The disk monitor therefore aborts
//! the write. It fails like any other, and the database is reopened when there is space
//! (`recover.rs`).

use std::time::Duration;

use rocksdb::properties::{
    BACKGROUND_ERRORS, IS_WRITE_STOPPED, NUM_RUNNING_COMPACTIONS, NUM_RUNNING_FLUSHES, PropName,
};

use crate::store::RocksStore;

/// A commit that takes longer is looked at. An fsync of a slow disk takes a tenth of it.
pub(crate) const COMMIT_LONG: Duration = Duration::from_millis(250);

impl RocksStore {
    pub(crate) fn background_errors(&self) -> u64 {
        self.db().ok().and_then(|db| db.property_int_value(BACKGROUND_ERRORS).ok()?).unwrap_or(0)
    }

    /// After ENOSPC, RocksDB starts no compaction whose input exceeds the free space, although it would
    /// write next to nothing. Only opening the database again ends that.
    pub(crate) fn open_anew(&self) {
        let Ok(db) = self.db() else { return };
        tracing::warn!("a compaction has failed for lack of room; the store is opened again");
        db.cancel_all_background_work(false);
        if let Err(error) = db.flush() {
            self.committing.lock().get_or_insert_with(|| self.uncommitted(&error, &[]));
        }
    }

    /// Gives up the write that is under way if nothing is left that could let it go on.
    pub(crate) fn end_standstill(&self) {
        let Ok(db) = self.db() else { return };
        let number = |name: &PropName| db.property_int_value(name).ok().flatten().unwrap_or(0);
        // While something runs it may yet make room. A slow disk has no errors.
        let stands = number(IS_WRITE_STOPPED) > 0
            && number(BACKGROUND_ERRORS) > 0
            && number(NUM_RUNNING_FLUSHES) + number(NUM_RUNNING_COMPACTIONS) == 0;
        if stands {
            tracing::warn!("a write that waits for room on the disk is given up");
            db.cancel_all_background_work(false);
        }
    }
}
