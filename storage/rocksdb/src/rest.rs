//! Flushes the store at shutdown, so that the next start has no log to replay.

use rocksdb::{DB, FlushOptions};
use verge_storage::{Family, StoreError};

use crate::error;
use crate::open::family;
use crate::store::RocksStore;

impl RocksStore {
    /// Writes what is in memory into files, so that the next start has no log to replay: it would
    /// write the same bytes, and the clients would wait for it. Takes as long as the disk needs for
    /// the memory that a store has for writing.
    ///
    /// # Errors
    /// The disk's. Nothing is lost: all of it is in the log.
    pub fn write_out(&self) -> Result<(), StoreError> {
        flush_all(&*self.db()?)
    }
}

/// Writes every memtable out, after which the write-ahead log is deleted.
pub(crate) fn flush_all(db: &DB) -> Result<(), StoreError> {
    let families = Family::ALL.map(|of| family(db, of));
    let mut options = FlushOptions::default();
    options.set_wait(true);
    db.flush_cfs_opt(&families, &options).map_err(|error| error::disk(&error))
}
