//! Frames of a sweep, which waits for everything in transit between regions to arrive. See
//! `docs/internals/sessions.md#between-regions`.

use serde::{Deserialize, Serialize};

/// A question for a sweep, or its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SweepFrame {
    /// Sweep so much, beginning now or later.
    Ask(Sweep, SweepStep),
    /// That is done.
    Done(SweepStep),
}

/// What is swept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Sweep {
    /// One node: others have the routes that it tells, and its carriers what it has planned.
    Node,
    /// Each node of a regional node's region.
    Region,
    /// All regions, often enough for routes to go out and messages to come back.
    Mesh,
    /// The same for a node's own logs, by a regional node. No other node asks for it.
    Logs,
}

/// The step of the asker that waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepStep {
    /// Of which sweep.
    pub of: Sweep,
    /// Counted up by the asker.
    pub number: u64,
}
