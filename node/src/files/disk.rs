//! Originals and cached chunks in the data directory.
//!
//! ```text
//! files/original-SHA256     the file, then its index
//! files/cache/SHA256/N      a chunk
//! files/uploads/            files that are being added
//! ```

use std::fs::{self, File};
use std::io::{self, IoSliceMut, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rustix::io::{ReadWriteFlags, preadv2};
use tempfile::NamedTempFile;
use verge_config::Config;
use verge_files::{Chunk, Digest, Disk, FILE_BYTES_MAX, Indexer, Manifest, ManifestError};
use verge_service::backup::{FILES_DIR, ORIGINAL_PREFIX};

/// Files leave the store a tenth of the disk above its reserve, up to this much, to grow into while the
/// cache shrinks.
const HEADROOM_MAX: u64 = 1 << 30;

#[derive(Debug, Clone)]
pub(crate) struct Directory {
    data_dir: PathBuf,
    root: PathBuf,
    reserve_bytes: u64,
}

/// A file that is being added. Dropping it deletes what was written.
pub(crate) struct Upload {
    directory: Directory,
    file: NamedTempFile,
    indexer: Indexer,
    bytes: u64,
    _running: Arc<()>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UploadError {
    #[error(transparent)]
    Invalid(#[from] ManifestError),
    #[error("sha256: the file has the hash {0}")]
    Differs(Digest),
    #[error("the file would leave too little disk space above storage.reserve_bytes")]
    NoRoom,
    #[error("the file was not stored: {0}")]
    Disk(#[from] io::Error),
}

impl Directory {
    pub(super) fn new(config: &Config) -> Self {
        let data_dir = config.node.data_dir.clone();
        Self {
            root: data_dir.join(FILES_DIR),
            data_dir,
            reserve_bytes: config.storage.reserve_bytes,
        }
    }

    /// Lists the cached chunks, and deletes interrupted uploads.
    pub(super) fn scan(&self) -> Vec<Chunk> {
        let _ = fs::remove_dir_all(self.root.join("uploads"));
        let of = |id| named(&self.cache(id)).into_iter().map(move |number| (id, number));
        named::<Digest>(&self.root.join("cache")).into_iter().flat_map(of).collect()
    }

    /// By how much files may grow, or must shrink.
    pub(super) fn room(&self) -> i64 {
        rustix::fs::statvfs(&self.data_dir).map_or(0, |it| {
            let headroom = (it.f_blocks * it.f_frsize / 10).min(HEADROOM_MAX);
            // The store resumes at 1.25 times its reserve.
            let floor = self.reserve_bytes.saturating_add(self.reserve_bytes / 4 + headroom);
            (it.f_bavail * it.f_frsize).cast_signed().saturating_sub_unsigned(floor)
        })
    }

    pub(super) fn original(&self, id: Digest) -> PathBuf {
        self.root.join(format!("{ORIGINAL_PREFIX}{id}"))
    }

    /// An earlier release restores originals beside the store's files. They are moved from there.
    pub(super) fn has_original(&self, id: Digest) -> io::Result<bool> {
        let stray = self.data_dir.join(format!("{ORIGINAL_PREFIX}{id}"));
        if stray.is_file() {
            fs::create_dir_all(&self.root).and_then(|()| fs::rename(stray, self.original(id)))?;
        }
        Ok(self.original(id).is_file())
    }

    /// Returns a handle of the original, if it was here.
    pub(crate) fn unlink_original(&self, id: Digest) -> io::Result<Option<File>> {
        let file = File::open(self.original(id)).ok();
        file.map(|it| fs::remove_file(self.original(id)).map(|()| it)).transpose()
    }

    /// Begins to add a file that has at least so many bytes, for which the `cached` ones can be evicted.
    pub(super) fn upload(
        &self,
        (bytes, cached): (u64, u64),
        running: Arc<()>,
    ) -> Result<Upload, UploadError> {
        self.check_room(bytes, bytes.cast_signed().saturating_sub_unsigned(cached))?;
        let uploads = self.root.join("uploads");
        fs::create_dir_all(&uploads)?;
        let file = NamedTempFile::new_in(uploads)?;
        Ok(Upload {
            directory: self.clone(),
            file,
            indexer: Indexer::default(),
            bytes: 0,
            _running: running,
        })
    }

    /// Whether the page cache has a chunk's last byte, and so probably all of it.
    pub(super) fn is_in_memory(&self, (chunk, offset, bytes): (Chunk, Option<u64>, u64)) -> bool {
        let (last, flags) = (offset.unwrap_or(0) + bytes - 1, ReadWriteFlags::NOWAIT);
        self.open(chunk, offset)
            .is_ok_and(|it| preadv2(it, &mut [IoSliceMut::new(&mut [0])], last, flags) == Ok(1))
    }

    fn open(&self, chunk: Chunk, offset: Option<u64>) -> io::Result<File> {
        File::open(offset.map_or_else(|| self.cached(chunk), |_| self.original(chunk.0)))
    }

    fn check_room(&self, total: u64, more: i64) -> Result<(), UploadError> {
        if total > FILE_BYTES_MAX {
            return Err(ManifestError::Size.into());
        }
        if self.room() < more { Err(UploadError::NoRoom) } else { Ok(()) }
    }

    fn cache(&self, id: Digest) -> PathBuf {
        self.root.join(format!("cache/{id}"))
    }

    fn cached(&self, (id, number): Chunk) -> PathBuf {
        self.cache(id).join(number.to_string())
    }
}

impl Disk for &Directory {
    fn read(&mut self, chunk: Chunk, offset: Option<u64>, bytes: usize) -> io::Result<Bytes> {
        let mut file = self.open(chunk, offset)?;
        offset.map(|it| file.seek(SeekFrom::Start(it))).transpose()?;
        // Unlike `read_exact`, this needs no zeroed buffer.
        let mut read = Vec::with_capacity(bytes);
        let is_whole = file.take(bytes as u64).read_to_end(&mut read)? == bytes;
        is_whole.then(|| read.into()).ok_or(io::ErrorKind::UnexpectedEof.into())
    }

    fn write(&mut self, chunk: Chunk, offset: Option<u64>, bytes: &[u8]) -> io::Result<()> {
        match offset {
            Some(at) => {
                // Repairing a file without holes takes no room.
                let is_allocated = |it: fs::Metadata| {
                    (at + bytes.len() as u64..=it.blocks() * 512).contains(&it.len())
                };
                if !fs::metadata(self.original(chunk.0)).is_ok_and(is_allocated) {
                    self.check_room(0, bytes.len() as i64).map_err(io::Error::other)?;
                }
                fs::create_dir_all(&self.root)?;
                let file = File::options()
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .open(self.original(chunk.0))?;
                file.write_all_at(bytes, at)
            }
            None => fs::create_dir_all(self.cache(chunk.0))
                .and_then(|()| fs::write(self.cached(chunk), bytes)),
        }
    }

    fn evict(&mut self, chunk: Chunk) {
        // The directory goes with its last chunk. What cannot be deleted is found again at the next start.
        let _ =
            fs::remove_file(self.cached(chunk)).and_then(|()| fs::remove_dir(self.cache(chunk.0)));
    }
}

impl Upload {
    pub(crate) fn write(mut self, bytes: &[u8]) -> Result<Self, UploadError> {
        self.bytes += bytes.len() as u64;
        self.directory.check_room(self.bytes, bytes.len() as i64)?;
        self.indexer.update(bytes);
        self.file.write_all(bytes)?;
        Ok(self)
    }

    /// Completes the manifest, and makes the file a durable original.
    pub(crate) fn finish(
        mut self,
        manifest: &mut Manifest,
        expected: Option<Digest>,
    ) -> Result<Digest, UploadError> {
        let (id, index) = self.indexer.finish(manifest);
        if expected.is_some_and(|it| it != id) {
            return Err(UploadError::Differs(id));
        }
        self.file.write_all(&index)?;
        self.file.as_file().sync_all()?;
        self.file.persist(self.directory.original(id)).map_err(|it| it.error)?;
        for directory in [&self.directory.root, &self.directory.data_dir] {
            File::open(directory)?.sync_all()?;
        }
        Ok(id)
    }
}

/// The entries of a directory whose names are a `T`.
fn named<T: std::str::FromStr>(directory: &Path) -> Vec<T> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect()
}
