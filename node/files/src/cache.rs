//! Which chunks are on the disk, and which are evicted first.

use std::collections::BTreeMap;

use lru::LruCache;
use rustc_hash::FxBuildHasher;

use crate::manifest::{Chunk, Digest};

#[derive(Debug)]
pub(crate) struct Cache {
    /// With their sizes.
    chunks: LruCache<Chunk, u32, FxBuildHasher>,
    by_file: BTreeMap<Digest, u64>,
    pub(crate) bytes: u64,
    pub(crate) limit: u64,
}

impl Cache {
    pub(crate) fn new(limit: u64) -> Self {
        Self {
            chunks: LruCache::unbounded_with_hasher(FxBuildHasher),
            by_file: BTreeMap::new(),
            bytes: 0,
            limit,
        }
    }

    pub(crate) fn insert(&mut self, chunk: Chunk, bytes: u64) {
        if self.chunks.put(chunk, bytes as u32).is_none() {
            *self.by_file.entry(chunk.0).or_default() += bytes;
            self.bytes += bytes;
        }
    }

    pub(crate) fn remove(&mut self, chunk: Chunk) {
        let bytes = u64::from(self.chunks.pop(&chunk).unwrap_or(0));
        self.by_file.entry(chunk.0).and_modify(|it| *it -= bytes);
        self.bytes -= bytes;
    }

    /// Returns the chunks to delete.
    pub(crate) fn remove_file(&mut self, file: Digest) -> Vec<Chunk> {
        let all: Vec<_> = self.chunks.iter().map(|(it, _)| *it).filter(|it| it.0 == file).collect();
        all.iter().for_each(|it| self.remove(*it));
        self.by_file.remove(&file);
        all
    }

    /// Returns the chunks to delete, so that so many more bytes fit.
    pub(crate) fn make_room(&mut self, more: u64) -> Vec<Chunk> {
        let oldest = || {
            let chunk = *self.chunks.peek_lru().filter(|_| self.bytes + more > self.limit)?.0;
            self.remove(chunk);
            Some(chunk)
        };
        std::iter::from_fn(oldest).collect()
    }

    pub(crate) fn touch(&mut self, chunk: Chunk) {
        self.chunks.promote(&chunk);
    }

    pub(crate) fn has(&self, chunk: Chunk) -> bool {
        self.chunks.contains(&chunk)
    }

    pub(crate) fn bytes_of(&self, file: Digest) -> u64 {
        self.by_file.get(&file).copied().unwrap_or(0)
    }
}
