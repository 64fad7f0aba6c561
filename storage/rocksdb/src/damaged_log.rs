//! Treats a damaged write-ahead log as a lost disk.
//!
//! The store keeps the logs, goes on with the writes before the damage, and takes a new log id, so that
//! peers do not take its state for the latest. Marker files make each step survive a crash.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rocksdb::DB;
use verge_storage::StoreError;
use verge_storage::key::{Key as _, MetaKey};

use crate::wal::{self, Finding};
use crate::{Config, RocksStore, backup, error, open};

/// The folder of the kept logs, in the data directory.
const FOLDER: &str = "damaged";

/// The store has yet to take a new log id.
const FOUND: &str = "found";

/// Its owner has yet to recover.
const RENEWED: &str = "renewed";

/// The numbers and names of a directory's logs, oldest first.
pub(crate) fn logs(dir: &Path) -> io::Result<Vec<(u64, OsString)>> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|it| it.strip_suffix(".log")?.parse::<u64>().ok());
        logs.extend(number.map(|number| (number, name)));
    }
    logs.sort();
    Ok(logs)
}

/// Looks for damage before RocksDB replays the logs and deletes them.
pub(crate) fn keep_if_damaged(dir: &Path) -> io::Result<()> {
    let logs = logs(dir)?;
    let check = |found, (_, name): &(_, _)| wal::check(File::open(dir.join(name))?, found);
    // RocksDB names a file that cannot be read.
    if logs.iter().try_fold(Finding::Intact, check).ok() != Some(Finding::Damaged) {
        return Ok(());
    }
    let kept = dir.join(FOLDER);
    fs::create_dir_all(&kept)?;
    for (_, name) in logs.iter().filter(|(_, name)| !kept.join(name).exists()) {
        let (from, to) = (dir.join(name), kept.join(name));
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))?;
    }
    tracing::error!(kept = %kept.display(), "the write-ahead log is damaged, and this disk has lost the writes after the damage");
    note_found(dir)
}

/// Treats a store that has opened with less than was [synced](crate::watermark) like one with a damaged log.
pub(crate) fn note_if_behind(dir: &Path, db: &DB, synced: u64) -> io::Result<()> {
    if db.latest_sequence_number() >= synced || dir.join(FOLDER).join(FOUND).exists() {
        return Ok(());
    }
    tracing::error!(dir = %dir.display(), "the write-ahead log (*.log) was removed or truncated, and this disk has lost synced writes");
    note_found(dir)
}

fn note_found(dir: &Path) -> io::Result<()> {
    let kept = dir.join(FOLDER);
    fs::create_dir_all(&kept)?;
    File::create(kept.join(FOUND))?;
    File::open(&kept)?.sync_all()?;
    File::open(dir)?.sync_all()
}

/// Gives the store a new identity if damage was found.
pub(crate) fn renew_if_damaged(db: &DB, config: &Config, log_id: u64) -> Result<(), StoreError> {
    let kept = config.dir.join(FOLDER);
    if !kept.join(FOUND).exists() {
        return Ok(());
    }
    let boots = open::get_meta(db, &MetaKey::Boots.encode())?;
    if let Some(boots) = boots.and_then(|it| it.first_chunk().copied()).map(u32::from_be_bytes) {
        // The last start was counted in the damaged log.
        backup::set_identity(db, boots.saturating_add(1), log_id)?;
    }
    fs::rename(kept.join(FOUND), kept.join(RENEWED)).map_err(|it| error::create(&it, &kept))
}

impl RocksStore {
    /// Where damaged logs are kept, until the operator removes them.
    #[must_use]
    pub fn damaged_logs(&self) -> Option<PathBuf> {
        Some(self.dir().join(FOLDER)).filter(|it| it.exists())
    }

    /// Calls `recover` with that folder once after each damage.
    pub fn after_damage(
        &self,
        recover: impl FnOnce(&Path) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let Some(kept) = self.damaged_logs().filter(|it| it.join(RENEWED).exists()) else {
            return Ok(());
        };
        self.health.count(verge_storage::Trouble::Corrupt);
        recover(&kept)?;
        let removed =
            fs::remove_file(kept.join(RENEWED)).and_then(|()| File::open(&kept)?.sync_all());
        removed.map_err(|it| error::create(&it, &kept))
    }
}
