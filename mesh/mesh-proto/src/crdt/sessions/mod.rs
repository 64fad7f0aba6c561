//! The session registry: each session's owner, subscriptions and log segments.
//!
//! The owner writes an entry to the session's registry replicas (*homes* in the code), which are
//! [`HOMES`](crate::HOMES) nodes of the region. Entries are merged, never replaced, so replicas
//! need no coordinator: they agree after any exchange, and the greatest ownership epoch (*claim*)
//! owns the session.
//!
//! | file | purpose |
//! |---|---|
//! | `abroad` | replicas in other regions |
//! | `begun` | transient sessions, and clients that moved to another node |
//! | `entry` | the CRDT of one session, its merge and its canonical bytes |
//! | `homes` | choosing an entry's replicas |
//! | `table` | entries in hash order, with digests by bucket and group |
//! | `rows` | packed storage for a table |
//! | `stored` | loading entries at startup |
//! | `registry` | putting, acknowledging, superseding |
//! | `backlog` | sending missing entries in chunks |
//! | `ended` | removing the entries of ended sessions |
//! | `lag` | how far replicas lag |
//! | `lookup` | asking all replicas |
//! | `first` | answering while the first entry is in transit |
//! | `remind` | telling a node with a replaced disk which sessions it had |
//! | `repair` | comparing two replicas' tables and exchanging the differences |
//! | `tags` | a more compact repair for large differences |
//! | `untold` | notifying owners that lost a session while unreachable |

mod abroad;
mod backlog;
mod begun;
mod ended;
pub(crate) mod entry;
mod first;
mod homes;
mod lag;
mod leaf;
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
