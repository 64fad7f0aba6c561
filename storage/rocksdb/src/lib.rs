//! The store traits on RocksDB, and the single writer thread.
//!
//! There is one column family per [`Family`](verge_storage::Family), and one write-ahead log. A
//! commit is one write batch. When it returns, the batch is in the log and held by the operating
//! system, so it survives a kill of the process. With `sync` it is on disk.
//!
//! [`Writer`] commits in groups: all batches that are waiting when the disk becomes free share one
//! commit, and one fsync if any of them asks for more than `buffered`.

mod backup;
mod column_family;
mod courtesy;
mod damage;
mod damaged_log;
mod details;
mod error;
mod group;
mod hang;
mod medium;
mod open;
mod priority;
mod profile;
mod reads;
mod recover;
mod references;
mod rest;
mod room;
mod salvage;
mod settling;
mod standstill;
mod store;
mod wal;
mod watch;
mod watermark;
mod writer;

pub use backup::renew;
pub use courtesy::Courtesy;
pub use details::{FamilyDetails, StoreDetails};
pub use open::Config;
pub use profile::Profile;
pub use store::RocksStore;
pub use watch::DiskUse;
pub use writer::{Backlog, Completion, Refused, RefusedReason, Writer, WriterCounts, WriterHandle};
