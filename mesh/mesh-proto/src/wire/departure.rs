//! Notices that a node was decommissioned, or has rejoined.

use serde::{Deserialize, Serialize};
use verge_model::NodeId;

/// What is known of a node's departure. Of two words about one node the greater counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    pub node: NodeId,
    /// Odd: an operator said that it will not come back. Even: it came back all the same.
    pub turn: u32,
}
