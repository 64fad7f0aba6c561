//! Frames about the Wills of connected clients.

use serde::{Deserialize, Serialize};
use verge_model::{Claim, ClientKey, MessageId};
use verge_storage::record::WillRecord;

/// What owners and keepers of Wills say.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WillsFrame {
    /// Owner → keeper: keep these until I say otherwise.
    Keep {
        /// Forget what you keep of mine; this is the first of all.
        begin: bool,
        /// Names the frame in its answer.
        serial: u64,
        /// Clients and their Wills; `None`: over.
        wills: Vec<(ClientKey, Option<KeptWill>)>,
    },
    /// Keeper → owner: done.
    Kept {
        /// The frame.
        serial: u64,
    },
    /// Keeper → all: is one of these clients with you? Its node is dead, and its Will is due.
    Ask { clients: Vec<ClientKey> },
    /// All → keeper: these are.
    Held { clients: Vec<ClientKey> },
    /// Publisher → all: these Wills were published for nodes that are dead.
    Published {
        /// Their names.
        ids: Vec<MessageId>,
    },
}

/// The Will of a client that is connected elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptWill {
    /// The name under which it is published, whoever does.
    pub id: MessageId,
    /// The claim by which its node owns the session.
    pub claim: Claim,
    /// How long after the death of its node it is published: the Will Delay Interval, or the end of
    /// the session if that is sooner.
    pub delay_secs: u32,
    pub will: WillRecord,
}
