//! Copies of downloads in the data directory, with which a node starts while its backhaul is down.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};

/// Where the copy of a URL is kept. `kind` begins the file's name.
#[must_use]
pub fn path_of(data_dir: &Path, kind: &str, url: &str) -> PathBuf {
    data_dir.join(format!("{kind}-{}", hex::encode(&digest(&SHA256, url.as_bytes()).as_ref()[..8])))
}

/// Replaces a copy atomically, unless it is the same.
///
/// # Errors
/// The disk's.
pub fn keep(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|kept| kept == bytes) {
        return Ok(());
    }
    let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(Path::new(".")))?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path).map(drop).map_err(|error| error.error)
}
