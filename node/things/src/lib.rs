//! Shadows and jobs, with the topics and documents of AWS IoT. It reads the store, and does no other I/O.
//!
//! A *document* is a shadow, or one thing's execution of one job. Any node changes its own copy, and
//! copies merge in any order. *Replicas*, which are the regional nodes, keep all documents. A roadside
//! unit *watches* the things that use it, and keeps their documents as a cache.
//!
//! ```text
//!   request ─▶ unit ─── Watch ──────────────▶ replica ◀─ change feeds ─▶ replica
//!                   ◀── documents, changes ──
//!                   ─── its change feed ────▶
//! ```
//!
//! | file | responsibility |
//! |---|---|
//! | `topic` | names, and what a topic asks for |
//! | `request` | requests and their answers |
//! | `shadow` | a shadow's merge, and its requests |
//! | `jobs` | job definitions, executions, and their requests |
//! | `table` | stored rows and counts |
//! | `frame` | frames between nodes |
//! | `peer` | what is sent to one peer, and its pace |
//! | `exchange` | the questions to and from one peer |
//! | `node` | all things of a node: inputs, steps and outputs |
//! | `outdated` | deltas and notifications that were overtaken |
//! | `view` | lists and counts for the operator |

mod exchange;
mod frame;
mod jobs;
mod node;
mod outdated;
mod peer;
mod request;
mod shadow;
mod table;
#[cfg(test)]
mod tests;
mod topic;
pub mod view;

pub use self::jobs::execution::Status;
pub use self::jobs::spec::{Amendment, JOBS_MAX, Job, SETTING_PREFIX, Spec, SpecError};
pub use self::node::{Commit, Members, Output, Things};
pub use self::outdated::Order;
pub use self::request::{Answer, Publication, Request};
pub use self::topic::{Operation, Reserved, grant_topic, is_name, is_thing};
