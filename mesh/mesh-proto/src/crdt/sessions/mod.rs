//! The session registry: who owns a session, what it subscribes to, and which logs of it exist.
//!
//! An entry is put by the owner and kept by the session's *homes*, [`HOMES`](crate::HOMES) nodes of
//! the region. Entries are merged, never replaced, so homes need no coordinator: after any exchange
//! they agree, and the greatest claim owns the session.
//!
//! | file | idea |
//! |---|---|
//! | `abroad` | homes in other regions |
//! | `begun` | sessions that nobody keeps, and clients that went elsewhere |
//! | `entry` | the CRDT of one session, its merge and its canonical bytes |
//! | `homes` | which nodes keep it |
//! | `table` | entries in order of their hash, with digests by bucket and group |
//! | `rows` | what a table holds, packed |
//! | `stored` | what a node begins with |
//! | `registry` | putting, acknowledging, superseding |
//! | `backlog` | what a home lacks, in portions |
//! | `ended` | dropping the entries of sessions that have ended |
//! | `lag` | how far homes are behind |
//! | `lookup` | asking all homes |
//! | `first` | what a home answers while the first entry is on its way |
//! | `remind` | telling a node with another disk which sessions it had |
//! | `repair` | comparing two homes' tables and exchanging what differs |
//! | `tags` | the same in fewer bytes, where much differs |

mod abroad;
mod backlog;
mod begun;
mod ended;
mod entry;
mod first;
mod homes;
mod lag;
mod lookup;
mod registry;
mod remind;
mod repair;
mod rows;
mod stored;
mod table;
mod tags;
mod untold;

pub use entry::{EntryError, FragmentState, Owner, RegistryEntry, SubscriptionEntry};
pub(crate) use homes::{Candidate, buddies};
pub(crate) use registry::Registry;
pub use stored::StoredEntries;
