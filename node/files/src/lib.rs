//! Files for updates: an operator adds a file once, and every node can serve it.
//!
//! A file is cut into *chunks*. Its *index*, itself in chunks, has their hashes, and its signed
//! [`Manifest`] has those of the index. A node can therefore take any chunk from any peer. The node at
//! which a file was added keeps the *original*; others keep chunks in a bounded cache.
//!
//! ```text
//!   vehicle ── HTTP ──▶ roadside unit ── Get ──▶ regional node ── Get ──▶ the original's node
//! ```
//!
//! | file | responsibility |
//! |---|---|
//! | `manifest` | a file's description, its chunks and their checks |
//! | `node` | gets each chunk once for all who wait for it |
//! | `cache` | which chunks are on the disk, and which go first |
//! | `sources` | which peer is asked, and for how much at once |
//! | `job` | disk work for the driver |
//! | [`range`] | HTTP's `Range` header |

mod cache;
mod job;
mod manifest;
mod node;
pub mod range;
mod sources;
#[cfg(test)]
mod tests;

pub use self::job::{Disk, Done, Job, MemoryDisk};
pub use self::manifest::{
    CHUNK_BYTES, Chunk, Digest, FILE_BYTES_MAX, FILES_MAX, Indexer, Manifest, ManifestError,
    SETTING_PREFIX,
};
pub use self::node::{Counts, Files, Output, Status};
