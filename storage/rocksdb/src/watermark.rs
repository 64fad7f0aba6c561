//! Notices a write-ahead log that was removed or emptied.
//!
//! RocksDB opens such a directory as if the writes had never been. So a file beside the logs names a
//! sequence number that was synced to the newest one, and a store that opens with a lower number has
//! lost writes. The file is rewritten once for each log, and need not be synced: an older number is true too.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rocksdb::DB;

use crate::damaged_log;

const FILE: &str = "SYNCED";

#[derive(Debug, Default)]
pub(crate) struct Watermark {
    synced: AtomicU64,
    seen: Mutex<Seen>,
}

/// What the last look found.
#[derive(Debug, Default)]
struct Seen {
    synced: u64,
    log: u64,
    /// While the file is still to name that log: a sequence number beyond which all are in it.
    begins_after: Option<u64>,
}

/// The sequence number that a directory must have reached. Read it before the store is opened.
pub(crate) fn expected(dir: &Path) -> u64 {
    let text = fs::read_to_string(dir.join(FILE)).ok().filter(|_| dir.join("CURRENT").exists());
    text.and_then(|text| text.strip_suffix('\n')?.parse().ok()).unwrap_or(0)
}

fn newest_log(dir: &Path) -> u64 {
    damaged_log::logs(dir).ok().and_then(|mut logs| logs.pop()).map_or(0, |(number, _)| number)
}

fn write(dir: &Path, synced: u64) {
    // A full disk is reported by the store's own writes.
    if let Err(error) = fs::write(dir.join(FILE), format!("{synced}\n")) {
        tracing::debug!(%error, "the synced sequence number was not recorded");
    }
}

impl Watermark {
    /// A synced write has ended, and no other has begun.
    pub(crate) fn note_synced(&self, db: &DB) {
        self.synced.store(db.latest_sequence_number(), Ordering::Relaxed);
    }

    /// The start has been synced to a new log.
    pub(crate) fn begin(&self, dir: &Path) {
        let synced = self.synced.load(Ordering::Relaxed);
        *self.seen.lock() = Seen { synced, log: newest_log(dir), begins_after: None };
        write(dir, synced);
    }

    /// Rewrites the file once a write has been synced to a newer log.
    pub(crate) fn review(&self, dir: &Path, db: &DB) {
        let (synced, mut seen) = (self.synced.load(Ordering::Relaxed), self.seen.lock());
        let log = newest_log(dir);
        if std::mem::replace(&mut seen.log, log) != log {
            seen.begins_after = Some(db.latest_sequence_number());
        }
        // The writes before the first look may be all that the log will have for long.
        if std::mem::replace(&mut seen.synced, synced) != synced && seen.begins_after.is_some() {
            write(dir, synced);
            seen.begins_after.take_if(|first| *first < synced);
        }
    }

    /// Whether there may be something to review.
    pub(crate) fn has_moved(&self) -> bool {
        self.seen.lock().synced != self.synced.load(Ordering::Relaxed)
    }
}
