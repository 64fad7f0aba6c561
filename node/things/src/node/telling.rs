//! What a connected thing may have missed, and when it is told again. No I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use verge_model::Millis;

use crate::Operation;

/// Time for a client to subscribe, or to ask by itself. An SDK that is told sooner asks for its job
/// before it listens for the answer.
const DELAY: Duration = Duration::from_secs(1);

/// More shadows than a thing can have.
const NAMES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Telling {
    jobs: Jobs,
    /// The jobs whose executions were withheld when it was last told.
    withheld: Vec<String>,
    /// The shadows that it could not read.
    unread: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Jobs {
    #[default]
    Known,
    InDoubt,
    ToldAt(Millis),
}

impl Telling {
    /// It has connected, or its node has a replica again.
    pub(super) fn doubt(&mut self) {
        self.jobs = Jobs::InDoubt;
    }

    /// A request of the thing was answered with an HTTP status.
    pub(super) fn note_answer(&mut self, operation: &Operation, status: u16) {
        match (operation, status) {
            (_, 200) if operation.asks_for_next() => self.jobs = Jobs::Known,
            (_, 429 | 500) if operation.asks_for_next() => self.doubt(),
            (Operation::Report(_), 500) => self.doubt(),
            (Operation::Get(name), 500) if self.unread.len() < NAMES_MAX => {
                self.unread.insert(name.clone());
            }
            _ => {}
        }
    }

    /// Returns the time of a new timer.
    pub(super) fn arm(&mut self, has_jobs: bool, now: Millis) -> Option<Millis> {
        if self.jobs != Jobs::InDoubt {
            return None;
        }
        self.jobs = if has_jobs { Jobs::ToldAt(now + DELAY) } else { Jobs::Known };
        has_jobs.then_some(now + DELAY)
    }

    /// True once, when the pending executions are to be published again.
    pub(super) fn take_due(&mut self, now: Millis) -> bool {
        let is_due = matches!(self.jobs, Jobs::ToldAt(at) if at <= now);
        if is_due {
            self.jobs = Jobs::Known;
        }
        is_due
    }

    /// Whether a stop or a role has changed what the thing may start.
    pub(super) fn note_withheld(&mut self, withheld: Vec<String>) -> bool {
        std::mem::replace(&mut self.withheld, withheld) != self.withheld
    }

    pub(super) fn take_unread(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.unread)
    }
}
