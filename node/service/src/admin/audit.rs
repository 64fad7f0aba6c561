//! The audit log: one JSON line for each request that changes something, or was refused that.

use std::fs::{self, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::http::StatusCode;
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use serde::Serialize;
use verge_config::security::AdminRole;

use super::page::ApiError;

/// Size at which the file is renamed to `NAME.1`, which replaces the previous one.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// How much of the log's end the API shows.
const SHOWN_BYTES_MAX: u64 = 512 << 10;

/// Disk space that is set aside for later lines, so that a node with a full disk can be repaired.
const RESERVE_BYTES: u64 = 256 << 10;

/// Space that a change needs for its line.
const LINE_BYTES: u64 = 4 << 10;

/// What a change was about, if the path does not say. A handler adds it to its response.
#[derive(Debug, Clone)]
pub struct Subject(pub(crate) String);

impl From<String> for Subject {
    fn from(text: String) -> Self {
        Self(text)
    }
}

/// One line. It never holds a request's body, which may have a password.
#[derive(Debug, Serialize)]
pub(crate) struct Entry {
    pub(crate) at: String,
    pub(crate) caller: String,
    pub(crate) role: AdminRole,
    pub(crate) peer: String,
    pub(crate) method: String,
    pub(crate) path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<String>,
    pub(crate) status: u16,
}

/// The file, if there is one. The lock orders appending and rotation.
#[derive(Debug, Default)]
pub(crate) struct Audit(pub(crate) Mutex<Option<PathBuf>>);

impl Audit {
    /// The entries at the end of the log, the latest first. It blocks.
    pub(crate) fn latest(&self) -> Vec<serde_json::Value> {
        let Some(path) = self.0.lock().clone().filter(|it| it.is_file()) else { return Vec::new() };
        let newer = tail(&path, SHOWN_BYTES_MAX).unwrap_or_default();
        let older = tail(&path.with_added_extension("1"), SHOWN_BYTES_MAX - newer.len() as u64);
        let text = [older.unwrap_or_default(), newer].concat();
        text.rsplit(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice(line).ok())
            .collect()
    }

    /// Refuses a change whose line could not be written.
    pub(crate) async fn require_room(self: &Arc<Self>) -> Result<(), ApiError> {
        let this = Arc::clone(self);
        let made = tokio::task::spawn_blocking(move || this.make_room()).await;
        made.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            let why =
                format!("nothing was changed, since the audit log cannot be written: {error}");
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, why)
        })
    }

    /// Sets disk space aside for the next lines. It blocks.
    pub(crate) fn make_room(&self) -> io::Result<()> {
        let Some(path) = &*self.0.lock() else { return Ok(()) };
        if fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() >= FILE_BYTES_MAX) {
            fs::rename(path, path.with_added_extension("1"))?;
        }
        let mut file = open(path)?;
        let about = file.metadata()?;
        if !about.is_file() {
            return file.write(&[]).map(drop);
        }
        let reserve = |bytes| fallocate(&file, FallocateFlags::KEEP_SIZE, about.len(), bytes);
        match reserve(RESERVE_BYTES).or_else(|_| reserve(LINE_BYTES)) {
            Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes an entry to the file and to the node's log. It blocks.
    pub(crate) fn record(&self, entry: &Entry) {
        let Entry { caller, method, path, subject, status, .. } = entry;
        tracing::info!(caller, method, path, subject, status, "admin API change");
        if let Some(file) = &*self.0.lock()
            && let Err(error) = append(file, entry)
        {
            tracing::error!(file = %file.display(), %error, "the audit log was not written");
        }
    }
}

/// Opens the file for each entry, so that it may be rotated by other programs too.
fn append(path: &Path, entry: &Entry) -> io::Result<()> {
    open(path)?.write_all((serde_json::to_string(entry)? + "\n").as_bytes())
}

pub(crate) fn open(path: &Path) -> io::Result<fs::File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

fn tail(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (fs::File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(bytes_max)))?;
    file.take(bytes_max).read_to_end(&mut bytes).map(|_| bytes)
}
