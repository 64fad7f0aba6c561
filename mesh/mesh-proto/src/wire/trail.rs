//! Frames of the publish barrier (`trail` in the code), which waits for messages that a client
//! published at earlier nodes and that are still in transit.

use serde::{Deserialize, Serialize};
use verge_model::{ClientKey, NodeKey};

/// A word between the new owner of a session and a node that may hold messages of its client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrailFrame {
    /// Who published.
    pub client: ClientKey,
    /// How many links lie between the node that accepted the messages and the one that holds them.
    pub hops: u8,
    /// What is said.
    pub word: TrailWord,
}

/// What is said of a trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrailWord {
    /// Old → new, before `Sealed`: some of it is here; [`Passed`](Self::Passed) follows.
    Open,
    /// Old → new, before `Sealed`: owners before this one may hold some; hear them first.
    Earlier,
    /// New → a node that carries between regions: say when none of it is with you.
    Ask,
    /// → new: every node in reach has custody of what was here.
    Passed {
        /// Those among them that pass it on to others.
        carriers: Vec<NodeKey>,
    },
}
