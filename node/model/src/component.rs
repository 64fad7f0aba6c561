//! What every replicated component reports.

/// The state of one component at one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// How many items this node holds for others: no other node is known to keep them.
    pub held: u64,
    /// Whether it has loaded its own rows, and has all that its linked peers have offered.
    pub is_caught_up: bool,
}

impl Status {
    /// That of a component which is turned off.
    pub const UNUSED: Self = Self { held: 0, is_caught_up: true };
}
