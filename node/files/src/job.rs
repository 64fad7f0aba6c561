//! Disk work and hashing, which the driver runs on threads that may block.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use verge_model::NodeKey;

use crate::manifest::{Check, Chunk, Digest};

/// Where originals and cached chunks are. Chunks need not be synced, since each read is checked.
pub trait Disk {
    /// Reads so many bytes of a cached chunk, or with an offset of its file's original.
    ///
    /// # Errors
    /// They are not there.
    fn read(&mut self, chunk: Chunk, offset: Option<u64>, bytes: usize) -> io::Result<Bytes>;

    /// Writes a chunk there.
    ///
    /// # Errors
    /// The disk's.
    fn write(&mut self, chunk: Chunk, offset: Option<u64>, bytes: &[u8]) -> io::Result<()>;

    /// Deletes a cached chunk.
    fn evict(&mut self, chunk: Chunk);
}

/// [Run](Self::run) it, and give the result to [`Files::handle_done`](crate::Files::handle_done).
#[derive(Debug)]
pub struct Job {
    pub(crate) evicted: Vec<Chunk>,
    pub(crate) task: Option<Task>,
}

/// Reads a chunk, or verifies and stores one that has arrived.
#[derive(Debug)]
pub(crate) struct Task {
    pub(crate) chunk: Chunk,
    pub(crate) span: Range<u64>,
    pub(crate) check: Check,
    pub(crate) place: Place,
    pub(crate) arrived: Option<(NodeKey, Bytes)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Original,
    Cache,
    /// The cache has no room.
    Nowhere,
}

/// The result of a [`Job`].
#[derive(Debug)]
pub struct Done {
    pub(crate) chunk: Chunk,
    pub(crate) from: Option<NodeKey>,
    /// `None` if it failed its check.
    pub(crate) bytes: Option<Bytes>,
    pub(crate) is_stored: bool,
}

/// A disk for tests and the simulation.
#[derive(Debug, Default)]
pub struct MemoryDisk {
    pub originals: BTreeMap<Digest, Vec<u8>>,
    /// The cache.
    pub chunks: BTreeMap<Chunk, Vec<u8>>,
}

impl Job {
    /// If all it does is read a chunk: the arguments of [`Disk::read`].
    #[must_use]
    pub fn as_read(&self) -> Option<(Chunk, Option<u64>, u64)> {
        let task =
            self.task.as_ref().filter(|it| it.arrived.is_none() && self.evicted.is_empty())?;
        Some((
            task.chunk,
            (task.place == Place::Original).then_some(task.span.start),
            task.span.end - task.span.start,
        ))
    }

    /// Does the work.
    pub fn run(self, disk: &mut dyn Disk) -> Option<Done> {
        self.evicted.into_iter().for_each(|it| disk.evict(it));
        let Task { chunk, span, check, place, arrived } = self.task?;
        let (offset, (from, arrived)) =
            ((place == Place::Original).then_some(span.start), arrived.unzip());
        let bytes = match arrived {
            Some(bytes) => Some(bytes).filter(|it| check.is_genuine(it)),
            None => disk
                .read(chunk, offset, (span.end - span.start) as usize)
                .ok()
                .filter(|it| check.is_undamaged(it)),
        };
        let is_stored = bytes.as_ref().is_some_and(|bytes| {
            let warn =
                |error: &io::Error| tracing::warn!(%error, "a chunk of a file was not stored");
            from.is_none()
                || place != Place::Nowhere
                    && disk.write(chunk, offset, bytes).inspect_err(warn).is_ok()
        });
        if !is_stored && place == Place::Cache {
            disk.evict(chunk);
        }
        Some(Done { chunk, from, bytes, is_stored })
    }
}

impl MemoryDisk {
    fn at(&mut self, chunk: Chunk, offset: Option<u64>, bytes: usize) -> io::Result<&mut [u8]> {
        let all = if offset.is_some() {
            self.originals.get_mut(&chunk.0)
        } else {
            self.chunks.get_mut(&chunk)
        };
        let start = offset.unwrap_or(0) as usize;
        all.and_then(|it| it.get_mut(start..start + bytes)).ok_or(io::ErrorKind::NotFound.into())
    }
}

impl Disk for MemoryDisk {
    fn read(&mut self, chunk: Chunk, offset: Option<u64>, bytes: usize) -> io::Result<Bytes> {
        self.at(chunk, offset, bytes).map(|it| Bytes::copy_from_slice(it))
    }

    fn write(&mut self, chunk: Chunk, offset: Option<u64>, bytes: &[u8]) -> io::Result<()> {
        self.chunks.extend(offset.is_none().then(|| (chunk, bytes.to_vec())));
        self.at(chunk, offset, bytes.len()).map(|it| it.copy_from_slice(bytes))
    }

    fn evict(&mut self, chunk: Chunk) {
        self.chunks.remove(&chunk);
    }
}
