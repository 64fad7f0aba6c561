//! Reserves disk space for startup.
//!
//! After a kill, the store replays its log into new files. If something else has filled the disk by
//! then, the node would stay down until an operator intervened. So the store reserves space in a
//! file of zeros, deletes that file when no other space is left, and recreates it when there is
//! plenty.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::open::Config;

/// The file, in the data directory.
const ROOM_FILE: &str = "room-to-start";

/// What opening writes besides the log's rows.
const OPENING_BYTES: u64 = 1024 * 1024;

/// Bytes that are free on the file system of a directory.
pub(crate) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let system = statvfs(dir)?;
    Ok(system.f_bavail.saturating_mul(system.f_frsize))
}

/// How much is held back: as much as a log may take, and no more than the reserve.
fn held_back(config: &Config) -> u64 {
    config.wal_bytes_max.min(config.reserve_bytes)
}

/// Gives the room up if the directory's log could not be replayed without.
pub(crate) fn give_up(dir: &Path) -> io::Result<()> {
    let path = dir.join(ROOM_FILE);
    if !path.exists() || free_bytes(dir)? >= log_bytes(dir)? + OPENING_BYTES {
        return Ok(());
    }
    fs::remove_file(&path)?;
    tracing::warn!("the disk is full: the room held back for a start is used");
    Ok(())
}

/// Whether the file system can hold room back. One that cannot is asked once: to try writes to its disk.
#[derive(Debug, Default)]
pub(crate) struct Room {
    is_refused: AtomicBool,
}

impl Room {
    /// Holds the room back again, if enough else is free.
    pub(crate) fn take(&self, config: &Config, free: u64) {
        let (bytes, path) = (held_back(config), config.dir.join(ROOM_FILE));
        let plenty = config.reserve_bytes + config.reserve_bytes / 4 + 2 * bytes;
        let is_refused = self.is_refused.load(Ordering::Relaxed);
        if is_refused || bytes == 0 || free < plenty || path.exists() {
            return;
        }
        if let Err(error) = allocate(&path, bytes) {
            tracing::info!(%error, "no room is held back for a start on a full disk");
            self.is_refused.store(true, Ordering::Relaxed);
            let _ = fs::remove_file(&path);
        }
    }
}

fn allocate(path: &PathBuf, bytes: u64) -> io::Result<()> {
    let file = File::create_new(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    file.sync_all()
}

/// What the files of the write-ahead log take.
fn log_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for file in fs::read_dir(dir)? {
        let file = file?;
        if file.path().extension().is_some_and(|extension| extension == "log") {
            bytes += file.metadata()?.len();
        }
    }
    Ok(bytes)
}
