//! A file's description, its chunks and their checks.
//!
//! The index has a SHA-256 and a CRC-32 for each chunk. The first is checked when a chunk arrives. The
//! second, which is many times faster, is checked whenever it is read from the disk.
//!
//! The chunks of the index are numbered after those of the content. An original is both in that order.

use std::fmt;
use std::io::{self, Read};
use std::ops::Range;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use verge_model::{NodeId, UnixMillis};

/// The key of a file's setting is this and its SHA-256. The value is its [`Manifest`] in JSON.
pub const SETTING_PREFIX: &str = "file/";
/// The size of a chunk.
pub const CHUNK_BYTES: u64 = 256 << 10;
/// The largest file.
pub const FILE_BYTES_MAX: u64 = 64 << 30;
/// Most files that an issuer adds.
pub const FILES_MAX: usize = 500;

const NAME_BYTES_MAX: usize = 200;
const NAMES_MAX: usize = 64;
const REGIONS_MAX: usize = 64;
const ENTRY_BYTES: u64 = 36;
/// The entries in a chunk of the index.
const ENTRIES: u64 = 4_096;

/// A SHA-256, written in hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest([u8; 32]);

/// A file, and the number of one of its chunks.
pub type Chunk = (Digest, u32);

/// What an issuer signs about a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Permissions refer to it.
    pub name: String,
    /// And to each of these, such as the names that other tenants know it by.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_names: Vec<String>,
    /// Its size.
    pub bytes: u64,
    /// The node that keeps the original.
    pub origin: NodeId,
    /// When it was added.
    pub added_at: UnixMillis,
    /// The regions whose roadside units fetch it ahead; `*` is all.
    pub prefetch: Vec<String>,
    index: Vec<Digest>,
}

/// Why a description is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// A hash.
    #[error("expected a SHA-256 in 64 hexadecimal digits")]
    Digest,
    #[error("name: expected 1 to {NAME_BYTES_MAX} bytes without '+', '#' or control characters")]
    Name,
    /// The size, or an index that does not fit it.
    #[error("a file has at most 64 GiB")]
    Size,
    /// The regions.
    #[error("prefetch: expected up to {REGIONS_MAX} regions, or *")]
    Prefetch,
    /// The number of names.
    #[error("a file has at most {NAMES_MAX} names")]
    Names,
}

/// What a chunk must be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Check {
    sha256: Digest,
    /// Chunks of the index have none.
    crc32: Option<u32>,
}

/// Hashes a file as it is added.
#[derive(Debug, Default)]
pub struct Indexer {
    whole: Sha256,
    chunk: (Sha256, crc32fast::Hasher),
    bytes: u64,
    index: Vec<u8>,
}

impl Digest {
    /// The hash of some bytes.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    /// Whether so many bytes are this file's original, with its index.
    ///
    /// # Errors
    /// The reader's.
    pub fn is_hash_of_original(self, mut original: impl Read, bytes: u64) -> io::Result<bool> {
        let content = bytes.saturating_sub(bytes.div_ceil(CHUNK_BYTES + ENTRY_BYTES) * ENTRY_BYTES);
        let (mut indexer, mut part) = (Indexer::default(), Vec::new());
        while (&mut original)
            .take(CHUNK_BYTES.min(content - indexer.bytes))
            .read_to_end(&mut part)?
            > 0
        {
            indexer.update(&part);
            part.clear();
        }
        original.read_to_end(&mut part)?;
        Ok(indexer.end() == (self, part))
    }
}

impl Manifest {
    /// That of an empty file, for an [`Indexer`] to complete.
    #[must_use]
    pub fn new(name: String, origin: NodeId, added_at: UnixMillis) -> Self {
        let (other_names, prefetch, index) = <_>::default();
        Self { name, other_names, bytes: 0, origin, added_at, prefetch, index }
    }

    /// All its names.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.name).chain(&self.other_names)
    }

    /// The file was added again, so its name is one more after those that it had.
    pub fn keep_names_of(&mut self, known: &Self) {
        let new = std::mem::replace(&mut self.name, known.name.clone());
        self.other_names.clone_from(&known.other_names);
        self.other_names.extend(known.names().all(|it| *it != new).then_some(new));
    }

    /// # Errors
    /// The first field that is invalid.
    pub fn check(&self) -> Result<(), ManifestError> {
        let is_name = |it: &String| {
            (1..=NAME_BYTES_MAX).contains(&it.len())
                && !it.contains(|it: char| it.is_control() || "+#".contains(it))
        };
        if !self.names().all(is_name) {
            Err(ManifestError::Name)
        } else if self.names().count() > NAMES_MAX {
            Err(ManifestError::Names)
        } else if self.bytes > FILE_BYTES_MAX
            || self.index.len() as u64 != self.content().div_ceil(ENTRIES)
        {
            Err(ManifestError::Size)
        } else if self.prefetch.len() > REGIONS_MAX || !self.prefetch.iter().all(is_name) {
            Err(ManifestError::Prefetch)
        } else {
            Ok(())
        }
    }

    /// The number of chunks without the index.
    pub(crate) fn content(&self) -> u64 {
        self.bytes.div_ceil(CHUNK_BYTES)
    }

    /// The number of chunks with the index.
    pub(crate) fn chunks(&self) -> u32 {
        (self.content() + self.index.len() as u64) as u32
    }

    /// The size with the index.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.bytes + self.content() * ENTRY_BYTES
    }

    /// Where a chunk lies in the original; `None` if there is no such chunk.
    pub(crate) fn span(&self, number: u32) -> Option<Range<u64>> {
        let (start, size, end) = match u64::from(number).checked_sub(self.content()) {
            None => (u64::from(number) * CHUNK_BYTES, CHUNK_BYTES, self.bytes),
            Some(it) => (
                self.bytes + it * ENTRIES * ENTRY_BYTES,
                ENTRIES * ENTRY_BYTES,
                self.stored_bytes(),
            ),
        };
        (start < end).then(|| start..end.min(start + size))
    }

    /// The check of a chunk of the index. For any other, the chunk of the index that has it.
    pub(crate) fn check_of(&self, number: u32) -> Result<Check, u32> {
        let place = u64::from(number).checked_sub(self.content());
        let sha256 = place.and_then(|it| self.index.get(it as usize).copied());
        let within = (self.content() + u64::from(number) / ENTRIES) as u32;
        sha256.map(|sha256| Check { sha256, crc32: None }).ok_or(within)
    }
}

impl Check {
    /// A chunk's entry in its chunk of the index.
    pub(crate) fn in_index(index: &[u8], number: u32) -> Option<Self> {
        let entry = index.get((u64::from(number) % ENTRIES * ENTRY_BYTES) as usize..)?;
        let (sha256, rest) = entry.split_first_chunk()?;
        Some(Self {
            sha256: Digest(*sha256),
            crc32: Some(u32::from_be_bytes(*rest.first_chunk()?)),
        })
    }

    pub(crate) fn is_genuine(&self, bytes: &[u8]) -> bool {
        Digest::of(bytes) == self.sha256
    }

    pub(crate) fn is_undamaged(&self, bytes: &[u8]) -> bool {
        self.crc32.map_or_else(|| self.is_genuine(bytes), |it| crc32fast::hash(bytes) == it)
    }
}

impl Indexer {
    /// Takes the next bytes.
    pub fn update(&mut self, mut bytes: &[u8]) {
        self.whole.update(bytes);
        while !bytes.is_empty() {
            let room = (CHUNK_BYTES - self.bytes % CHUNK_BYTES) as usize;
            let (part, rest) = bytes.split_at(room.min(bytes.len()));
            self.chunk.0.update(part);
            self.chunk.1.update(part);
            (self.bytes, bytes) = (self.bytes + part.len() as u64, rest);
            if part.len() == room {
                self.end_chunk();
            }
        }
    }

    /// Completes the manifest. Returns the file's hash, and the index, with which its original ends.
    pub fn finish(self, manifest: &mut Manifest) -> (Digest, Vec<u8>) {
        manifest.bytes = self.bytes;
        let (id, index) = self.end();
        manifest.index = index.chunks((ENTRIES * ENTRY_BYTES) as usize).map(Digest::of).collect();
        (id, index)
    }

    fn end(mut self) -> (Digest, Vec<u8>) {
        if !self.bytes.is_multiple_of(CHUNK_BYTES) {
            self.end_chunk();
        }
        (Digest(self.whole.finalize().into()), self.index)
    }

    fn end_chunk(&mut self) {
        let (sha256, crc32) = std::mem::take(&mut self.chunk);
        self.index.extend(sha256.finalize().into_iter().chain(crc32.finalize().to_be_bytes()));
    }
}

impl FromStr for Digest {
    type Err = ManifestError;

    fn from_str(text: &str) -> Result<Self, ManifestError> {
        hex::FromHex::from_hex(text).map(Self).map_err(|_| ManifestError::Digest)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl TryFrom<String> for Digest {
    type Error = ManifestError;

    fn try_from(text: String) -> Result<Self, ManifestError> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_keeps_its_format_and_a_large_file_has_several_chunks_of_it() {
        let mut manifest = Manifest::new("a".into(), "n".parse().unwrap(), UnixMillis(0));
        let mut indexer = Indexer::default();
        indexer.update(b"abc");
        let (id, index) = indexer.finish(&mut manifest);
        assert!(id.to_string().starts_with("ba7816bf"));
        assert_eq!(hex::encode(index), format!("{id}352441c2"));

        let end = (1 << 30) + 1;
        manifest.bytes = end;
        assert_eq!(manifest.check(), Err(ManifestError::Size));
        manifest.index.push(id);
        assert_eq!(
            [4_095, 4_096, 4_098].map(|it| manifest.check_of(it).err()),
            [Some(4_097), Some(4_098), None]
        );
        let spans = [4_096, 4_098, 4_099].map(|it| manifest.span(it));
        assert_eq!(spans, [Some(end - 1..end), Some(end + 147_456..end + 147_492), None]);
    }
}
