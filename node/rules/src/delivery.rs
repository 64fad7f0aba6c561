//! Decides what is sent again, and what becomes a dead letter. A destination only writes, and says how
//! that went.
//!
//! An error's code cannot tell a bad row from a broken destination, so the evidence is that other rows
//! succeed. [`Lanes`] serves destinations that take one row a request, and [`Sieve`] those that take
//! batches, with a [`Rehearsal`] where rows can depend on each other.

mod lanes;
mod rehearsal;
mod sieve;

use std::time::Duration;

pub use self::lanes::{Lanes, Reading};
pub use self::rehearsal::Rehearsal;
pub use self::sieve::{Faults, Sieve};

/// How one attempt ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The destination has the rows.
    Delivered,
    /// The content of some row can never be stored.
    Rejected(String),
    /// The destination refused or timed out, and a row may be the cause.
    Failed(String),
    /// The destination cannot be reached, or asks for a pause.
    Unavailable(String),
}

/// A row that is given up, and why.
pub type DeadLetter<Id> = (Id, String);

/// Failures after which a row is given up, if others succeed meanwhile.
const ATTEMPTS: u32 = 5;

/// The longest `Retry-After` that is obeyed.
pub const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// First and longest pause after a failure.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(15));

/// The pause after so many failures in a row.
#[must_use]
pub fn pause_after(failures: u32) -> Duration {
    PAUSES.0.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(PAUSES.1)
}
