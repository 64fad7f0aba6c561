//! Keeps other accounts out of stores, backups and lakes, whatever the umask.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::fs::Mode;

/// The mode bit of a directory that all accounts share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Who may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    /// Only the owner.
    Owner,
    /// Also the group.
    Group,
}

impl Readers {
    /// Applies to every file and directory that this process creates from now on.
    pub fn for_new_files(self) {
        let mask = match self {
            Self::Owner => 0o077,
            Self::Group => 0o027,
        };
        rustix::process::umask(Mode::from_raw_mode(mask));
    }

    /// Closes an existing file or directory to all others. One that belongs to another account, as a
    /// mounted volume may, stays as its owner has set it.
    pub fn restrict(self, path: &Path) {
        let others = match self {
            Self::Owner => 0o077,
            Self::Group => 0o007,
        };
        let changed = fs::metadata(path).and_then(|about| match about.permissions().mode() {
            mode if mode & others == 0 || mode & STICKY != 0 => Ok(()),
            mode => fs::set_permissions(path, Permissions::from_mode(mode & !others)),
        });
        if let Err(error) = changed {
            tracing::debug!(path = %path.display(), %error, "the mode was not changed");
        }
    }

    /// The same for a directory and all that it holds.
    ///
    /// # Errors
    /// It cannot be listed.
    pub fn restrict_tree(self, dir: &Path) -> io::Result<()> {
        self.restrict(dir);
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => self.restrict_tree(&entry.path())?,
                false => self.restrict(&entry.path()),
            }
        }
        Ok(())
    }
}
