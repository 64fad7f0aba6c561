//! Reads security files and secrets, and notices when a file changes.

pub mod events;

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use encoding_rs::{Encoding, WINDOWS_1252};
use parking_lot::Mutex;
use verge_access::RuleSet;

use crate::idle::Pace;

/// How often watched files are looked at. A change counts once two looks agree, so that a file is
/// not read while it is being written.
pub const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Inode, length and change time.
type Stamp = Option<(u64, u64, i64, i64)>;

/// Notices changes of one file.
#[derive(Debug)]
pub struct FileWatch {
    path: PathBuf,
    /// The stamps of the version in use and of the last look.
    stamps: Mutex<(Stamp, Stamp)>,
}

impl FileWatch {
    /// Starts watching. Call it before the file is read, so that no change is missed.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        events::subscribe(path);
        let stamp = stamp(path);
        Self { path: path.to_owned(), stamps: Mutex::new((stamp, stamp)) }
    }

    /// The file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Looks at the file. True once for each change, when it has settled.
    pub fn has_changed(&self) -> bool {
        let (in_use, last) = &mut *self.stamps.lock();
        let now = stamp(&self.path);
        if now != *last {
            events::subscribe(&self.path);
            // The change settles at a later look.
            crate::idle::note_input();
        }
        std::mem::replace(last, now) == now && std::mem::replace(in_use, now) != now
    }
}

/// Times the looks at watched files.
#[derive(Debug)]
pub struct Looks(Pace);

impl Default for Looks {
    fn default() -> Self {
        Self(Pace::new(LOOK_EVERY))
    }
}

impl Looks {
    /// Waits until a file may have changed.
    pub async fn next(&mut self) {
        let Self(pace) = self;
        pace.stay_awake_if(events::are_missed());
        pace.tick().await;
    }
}

fn stamp(path: &Path) -> Stamp {
    let about = fs::metadata(path).ok()?;
    Some((about.ino(), about.len(), about.ctime(), about.ctime_nsec()))
}

/// The text of a file, in any encoding that editors save.
///
/// # Errors
/// One line that names the key, the file and the cause.
pub fn read(key: &str, path: &Path) -> Result<String, String> {
    File::open(path).and_then(read_text).map_err(|error| format!("{key} = {path:?}: {error}"))
}

/// The rules of an ACL file.
///
/// # Errors
/// One line that names the key, the file, the line and the cause.
pub fn read_acl(key: &str, path: &Path) -> Result<RuleSet, String> {
    verge_access::file::parse(&read(key, path)?)
        .map_err(|error| format!("{key} = {path:?}: {error}"))
}

/// A secret. Its `Debug` form hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// The secret of the entry `key`: the first line of a file, or an environment variable.
    ///
    /// # Errors
    /// It is configured, but unreadable or empty.
    pub fn load(key: &str, file: Option<&Path>, env: Option<&str>) -> Result<Option<Self>, String> {
        let (place, text) = match (file, env) {
            (Some(path), _) => {
                let key = format!("{key}.secret_file");
                (format!("{key} = {path:?}"), read(&key, path)?)
            }
            (None, Some(name)) => {
                (format!("{key}.secret_env = {name:?}"), std::env::var(name).unwrap_or_default())
            }
            (None, None) => return Ok(None),
        };
        match text.split(['\r', '\n']).next().unwrap_or_default() {
            line if line.trim().is_empty() => {
                Err(format!("{place}: the secret is empty or not set"))
            }
            line => Ok(Some(Self(line.to_owned()))),
        }
    }

    /// The text.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Largest text file: a million users of two hundred bytes.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The text of a file: UTF-8 or UTF-16, or else Windows-1252.
pub fn read_text(file: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    match verge_model::text::decode(&bytes) {
        Ok(text) => Ok(text.into_owned()),
        Err(error) if Encoding::for_bom(&bytes).is_some() => Err(io::Error::other(error)),
        // Line by line, so that one legacy line does not change the UTF-8 names of the others.
        Err(_) => Ok(bytes.split_inclusive(|byte| *byte == b'\n').map(decode_legacy).collect()),
    }
}

fn decode_legacy(line: &[u8]) -> String {
    match std::str::from_utf8(line) {
        Ok(line) => line.to_owned(),
        Err(_) => WINDOWS_1252.decode_without_bom_handling(line).0.into_owned(),
    }
}
