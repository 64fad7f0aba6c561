//! The staging directory of a backup or restore.
//!
//! A new target is staged beside its final place and renamed. An existing, empty target is staged
//! inside itself and filled file by file, because it may be a mount point or a symbolic link, and
//! must keep its owner and mode.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use verge_runtime::private::Readers;

use super::manifest::MANIFEST;
use super::{BackupError, io_error};

/// The name of the staging directory inside an existing target.
const INSIDE: &str = "verge.partial";

/// Entries that do not count as content: staging directories of ours and of RocksDB, and the
/// directory at the root of every ext4 file system.
const IGNORED: [&str; 3] = [INSIDE, "verge.partial.tmp", "lost+found"];

/// A staging directory. Dropping it removes it.
#[derive(Debug)]
pub struct Partial {
    pub(super) dir: PathBuf,
    target: PathBuf,
    /// Whether `dir` is inside `target`.
    is_inside: bool,
}

impl Partial {
    /// Chooses the staging directory for `target`, which must be absent or empty, and removes what
    /// an earlier attempt left there. The caller creates the directory.
    ///
    /// # Errors
    /// `target` is not empty, or cannot be listed.
    pub fn new(target: &Path) -> Result<Self, BackupError> {
        let is_inside = fs::exists(target).map_err(io_error(target))?;
        let dir = if is_inside {
            refuse_content(target)?;
            target.join(INSIDE)
        } else {
            let mut name = target.file_name().unwrap_or_default().to_owned();
            name.push(".partial");
            target.with_file_name(name)
        };
        match fs::remove_dir_all(&dir) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io_error(&dir)(error)),
        }
        if let Some(parent) = dir.parent() {
            fs::create_dir_all(parent).map_err(io_error(parent))?;
        }
        Ok(Self { dir, target: target.to_owned(), is_inside })
    }

    /// The staging directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Moves the staged files, which the caller has synced, to the target.
    ///
    /// # Errors
    /// The disk failed, or the target is no longer empty.
    pub fn finish(self) -> Result<(), BackupError> {
        Readers::Owner.restrict_tree(&self.dir).map_err(io_error(&self.dir))?;
        sync_dir(&self.dir)?;
        if !self.is_inside {
            fs::rename(&self.dir, &self.target).map_err(io_error(&self.target))?;
            return self.target.parent().map_or(Ok(()), sync_dir);
        }
        refuse_content(&self.target)?;
        let mut names = names_in(&self.dir)?;
        names.sort_by_key(|name| rank(name));
        for stage in names.chunk_by(|a, b| rank(a) == rank(b)) {
            for name in stage {
                let to = self.target.join(name);
                fs::rename(self.dir.join(name), &to).map_err(io_error(&to))?;
            }
            sync_dir(&self.target)?;
        }
        Ok(())
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        // After `finish` it is absent or empty.
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Orders files so that a half-filled target is never used. RocksDB refuses a directory that has a
/// write-ahead log and no `CURRENT`, and restore refuses one without a manifest.
fn rank(name: &OsStr) -> u8 {
    match name.to_str() {
        Some(MANIFEST) => 3,
        Some("CURRENT") => 2,
        Some(name) if name.ends_with(".log") => 0,
        Some(_) | None => 1,
    }
}

fn refuse_content(target: &Path) -> Result<(), BackupError> {
    let is_ignored = |name: &OsString| name.to_str().is_some_and(|name| IGNORED.contains(&name));
    if names_in(target)?.iter().all(is_ignored) {
        Ok(())
    } else {
        Err(BackupError::Exists(target.to_owned()))
    }
}

fn names_in(dir: &Path) -> Result<Vec<OsString>, BackupError> {
    let entries = fs::read_dir(dir).map_err(io_error(dir))?;
    let names: io::Result<_> = entries.map(|entry| entry.map(|entry| entry.file_name())).collect();
    names.map_err(io_error(dir))
}

fn sync_dir(dir: &Path) -> Result<(), BackupError> {
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(io_error(dir))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn an_empty_volume_behind_a_symbolic_link_is_filled_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, link) = (dir.path().join("my volume"), dir.path().join("data"));
        fs::create_dir_all(volume.join("lost+found")).unwrap();
        symlink(&volume, &link).unwrap();
        let inode = fs::metadata(&volume).unwrap().ino();

        let partial = Partial::new(&link).unwrap();
        fs::create_dir(partial.dir()).unwrap();
        for name in ["CURRENT", "000004.log"] {
            fs::write(partial.dir().join(name), name).unwrap();
        }
        partial.finish().unwrap();

        let mut names = names_in(&volume).unwrap();
        names.sort();
        assert_eq!(names, ["000004.log", "CURRENT", "lost+found"]);
        assert_eq!(fs::metadata(&link).unwrap().ino(), inode);
        assert!(matches!(Partial::new(&link), Err(BackupError::Exists(_))));
    }
}
