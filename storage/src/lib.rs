//! A node's persistent data: the catalogue of its rows, and the traits that a store implements.
//!
//! Rows are grouped into [families](Family) by lifetime. A row's key is a type in [`key`], and rows
//! are read in key byte order. Its value is a [`Record`] in [`record`]: one version byte, then
//! postcard. Callers use these types to fill a [`Batch`] and to read through [`StoreRows`]. Raw
//! bytes appear only between this crate and a store.
//!
//! A [`Store`] commits groups of batches atomically, reads rows and bounded pages, and keeps *logs*
//! (forward logs to peers, the outbox to the cloud). The store numbers a log's rows at commit, so a
//! log has no gaps however many threads fill batches.
//!
//! ```text
//! shard ──Batch──┐                      ┌── memory::MemoryStore   reference, simulation
//! shard ──Batch──┼─▶ one writer ─▶ Store┤
//! hub   ──Batch──┘   group commit       └── verge-storage-rocksdb  disk
//! ```
//!
//! Nothing here does I/O. [`contract`] is the test suite that every store must pass.

pub mod batch;
pub mod cancel;
pub mod contract;
pub mod error;
pub mod family;
pub mod health;
pub mod identity;
pub mod key;
pub mod log;
pub mod memory;
pub mod meta;
pub mod migrate;
pub mod numbering;
pub mod outbox_runs;
pub mod promise;
pub mod record;
pub mod references;
pub mod rows;
pub mod sent_rows;
pub mod space;
pub mod store;

pub use batch::{Batch, Op};
pub use error::StoreError;
pub use family::Family;
pub use health::{Health, Trouble};
pub use identity::Identity;
pub use key::{Key, KeyBuf, KeyRange};
pub use log::{LogBounds, LogKey};
pub use memory::MemoryStore;
pub use numbering::Numbering;
pub use promise::Promise;
pub use record::Record;
pub use rows::StoreRows;
pub use store::{Committed, FamilySize, ScanPage, Store};
