//! Backup and restore: a checkpoint of a running node's store, with a manifest of checksums.
//!
//! ```text
//! verge backup DIR ─▶ DIR.partial: checkpoint ─▶ checksums ─▶ manifest ─▶ sync ─▶ DIR
//! verge restore FROM --data-dir DIR
//!                  ─▶ manifest ─▶ DIR.partial: verified copies ─▶ new incarnation and logs ─▶ DIR
//! ```
//!
//! Both commands build the result in a staging directory ([`Partial`]) and never overwrite files.
//! `docs/operate/backup.md` explains what a restore means to a mesh.

pub mod manifest;
mod partial;
pub mod restore;
pub mod take;

use std::io;
use std::path::{Path, PathBuf};

use verge_storage::StoreError;

pub use self::manifest::Manifest;
pub use self::partial::Partial;

/// Where a data directory has its files for updates.
pub const FILES_DIR: &str = "files";
/// The names of the originals there begin with this. A backup has them beside the store's files.
pub const ORIGINAL_PREFIX: &str = "original-";

/// Why there is no backup, or nothing restored; one line.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Nothing is written over.
    #[error("{} already exists and is not empty: name another directory", .0.display())]
    Exists(PathBuf),
    /// Another backup is being taken.
    #[error("another backup is being taken")]
    Busy,
    /// A relative path would be the node's, not the caller's.
    #[error("'{0}' is not an absolute path")]
    Relative(String),
    /// Not a backup, or not whole.
    #[error("{} is not a complete backup: {detail}", dir.display())]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// What is wrong with it.
        detail: String,
    },
    /// A newer version made it.
    #[error("{} has format {found}, newer than format {known} of this version", dir.display())]
    Newer {
        /// The directory.
        dir: PathBuf,
        /// Its format.
        found: u32,
        /// The newest format known here.
        known: u32,
    },
    /// A file or directory.
    #[error("{}: {error}", path.display())]
    Io {
        /// Which.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
    /// Where it was to be.
    #[error("{} was not written: {detail}", dir.display())]
    Target {
        /// The directory.
        dir: PathBuf,
        /// What the store says of it.
        detail: String,
    },
    #[error(transparent)]
    Store(#[from] StoreError),
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    let path = path.to_owned();
    move |error| BackupError::Io { path, error }
}

/// The store failed to write to `dir`, which need not be on its own disk.
fn target_error(dir: &Path) -> impl FnOnce(StoreError) -> BackupError {
    move |error| {
        let (StoreError::Full { detail }
        | StoreError::Io { detail }
        | StoreError::ReadOnly { detail }) = error
        else {
            return BackupError::Store(error);
        };
        BackupError::Target { dir: dir.to_owned(), detail }
    }
}
