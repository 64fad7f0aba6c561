//! Work queues: each message of a declared filter goes to one worker at any node, at least once.
//!
//! The node that accepts a message stores it in its own *backlog* of the queue. A node with workers
//! *leases* messages from any backlog, as many as its workers have room for. The backlog keeps a leased
//! message until it hears the outcome, so a worker's node stores nothing and may fail at any time.
//!
//! ```text
//!   PUBLISH ─▶ backlog ── Ready ──▶ dispatcher ── Offer ──▶ worker
//!                │     ◀── Pull ───     │
//!                │     ─── Page ──▶     │      ◀─ PUBACK ──
//!                │     ◀─ Settled ─
//!                └─ Store ─▶ the backlog of a regional node, if no worker takes it
//! ```
//!
//! | file | responsibility |
//! |---|---|
//! | `spec` | the declaration of a queue, and its limits |
//! | `declared` | a queue as all threads see it; collects messages |
//! | `row` | stored rows, and the clock of a backlog |
//! | `backlog` | the messages that one node holds: leases, retries, retention, dead letters |
//! | `dispatcher` | the workers of one node, and what it pulls for them |
//! | `transfer` | moves a backlog to another node |
//! | `behind` | finds the workers at the leaves of other regions |
//! | `frame` | frames between nodes |
//! | `node` | all queues of a node: inputs and their routing |
//! | `output` | what the driver does |
//! | `view` | counts and dead letters for the operator |

mod backlog;
mod behind;
mod declared;
mod dispatcher;
mod frame;
mod node;
mod output;
mod row;
mod spec;
#[cfg(test)]
mod tests;
mod transfer;
mod view;

pub use self::declared::{Collected, Declared};
pub use self::dispatcher::{Lease, Offer, WorkerId};
pub use self::frame::{Failure, Outcome};
pub use self::node::{Queues, Received};
pub use self::output::{Entry, Io, Output, StoredTimes};
pub use self::spec::{
    GROUP_PREFIX, Overflow, QUEUES_MAX, RETENTION_MS_MAX, SETTING_PREFIX, Spec, SpecError,
    check_name,
};
pub use self::view::{Counts, DeadLetter, Status};
