//! Changes the users file under a lock, keeping its owner, mode and links.
//!
//! The lock is `flock(2)` on the file itself. A writer normally replaces the file, so a writer that
//! waited for the lock checks that the path still names the file it locked.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use tempfile::NamedTempFile;
use verge_runtime::command::Failure;
use verge_runtime::files::read_text;

/// Most symbolic links followed, as in Linux.
const LINKS_MAX: usize = 40;

/// Most attempts. One fails only when another writer succeeds.
const ATTEMPTS_MAX: usize = 100_000;

/// Extended attributes that decide who may read the file.
const ACCESS_ATTRIBUTES: [&str; 2] = ["system.posix_acl_access", "security.selinux"];

/// Largest value of an extended attribute in Linux.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;

/// Replaces the file's text with what `edit` returns. A missing file has an empty text.
pub(super) fn update(
    path: &Path,
    edit: impl Fn(&str) -> Result<String, Failure>,
) -> Result<(), Failure> {
    let path = follow_links(path).map_err(Failure::setup)?;
    for _ in 0..ATTEMPTS_MAX {
        let file = match open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => match create(&path, &edit("")?) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
                created => return created.map_err(Failure::failed),
            },
            Err(error) => return Err(Failure::setup(error)),
        };
        file.lock().map_err(|error| Failure::failed(format!("cannot lock the file: {error}")))?;
        let locked = file.metadata().map_err(Failure::failed)?;
        let is_locked = |now: Metadata| (now.dev(), now.ino()) == (locked.dev(), locked.ino());
        if fs::metadata(&path).is_ok_and(is_locked) {
            let text = edit(&read_text(&file).map_err(Failure::setup)?)?;
            return write(&path, &file, &locked, &text).map_err(Failure::failed);
        }
    }
    Err(Failure::failed("the file keeps changing: try again"))
}

/// The path that a chain of symbolic links ends at, whether or not a file is there.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { return Ok(path) };
        path = parent(&path).join(target);
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

/// Opens the file for writing if possible. A file with mode 400 can still be replaced.
fn open(path: &Path) -> io::Result<File> {
    let file =
        OpenOptions::new().read(true).write(true).open(path).or_else(|_| File::open(path))?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
}

fn create(path: &Path, text: &str) -> io::Result<()> {
    let new = stage(path, text)?;
    new.as_file().sync_all()?;
    new.persist_noclobber(path)?;
    File::open(parent(path))?.sync_all()
}

/// Replaces the file atomically where that keeps its identity, and overwrites it otherwise: when
/// it has hard links, is a mount point, belongs to another user, or its directory is read-only.
fn write(path: &Path, old: &File, about: &Metadata, text: &str) -> io::Result<()> {
    const IRREPLACEABLE: [ErrorKind; 4] = [
        ErrorKind::PermissionDenied,
        ErrorKind::ResourceBusy,
        ErrorKind::ReadOnlyFilesystem,
        // An owner that this user namespace does not map.
        ErrorKind::InvalidInput,
    ];
    if about.nlink() == 1 {
        match replace(path, old, about, text) {
            Ok(()) => return File::open(parent(path))?.sync_all(),
            Err(error) if IRREPLACEABLE.contains(&error.kind()) => {}
            Err(error) => return Err(error),
        }
    }
    overwrite(path, about.len(), text.as_bytes())
}

fn replace(path: &Path, old: &File, about: &Metadata, text: &str) -> io::Result<()> {
    let new = stage(path, text)?;
    let file = new.as_file();
    fchown(file, Some(about.uid()), Some(about.gid()))?;
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    for name in ACCESS_ATTRIBUTES {
        if let Ok(size) = fgetxattr(old, name, &mut value[..]) {
            // `write` then overwrites the file, which keeps the attribute.
            fsetxattr(file, name, &value[..size], XattrFlags::empty())
                .map_err(|_| io::Error::from(ErrorKind::PermissionDenied))?;
        }
    }
    file.set_permissions(about.permissions())?;
    file.sync_all()?;
    new.persist(path)?;
    Ok(())
}

/// Writes in place. The file grows first, so that a full disk leaves the old text whole.
fn overwrite(path: &Path, old_len: u64, bytes: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let (within, beyond) = bytes.split_at(old_len.min(bytes.len() as u64) as usize);
    if let Err(error) = file.write_all_at(beyond, old_len) {
        file.set_len(old_len)?;
        return Err(error);
    }
    file.write_all_at(within, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()
}

/// A temporary file with mode 600 beside `path`.
fn stage(path: &Path, text: &str) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(parent(path))?;
    file.write_all(text.as_bytes())?;
    Ok(file)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn dangling_symbolic_links_and_hard_links_stay_links() {
        let dir = tempfile::tempdir().unwrap();
        let [real, soft, hard] = ["real", "soft", "hard"].map(|name| dir.path().join(name));
        symlink("real", &soft).unwrap();
        update(&soft, |_| Ok("first".to_owned())).unwrap();
        fs::hard_link(&real, &hard).unwrap();
        for text in ["a longer text", "short"] {
            update(&soft, |_| Ok(text.to_owned())).unwrap();
            assert_eq!(fs::read_to_string(&hard).unwrap(), text);
        }
        assert!(soft.is_symlink());
    }
}
