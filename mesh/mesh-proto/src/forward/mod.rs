//! Forwards messages between nodes, exactly once and in order, with one log per peer and class.
//!
//! ```text
//! accepting node                                  node that wants the message
//!   commit appends row n ──forward_appended
//!   │ window ──────────────Forward n────────────▶ n is new? pass it on  ──Output::Forwarded
//!   │                                             commit(rows it caused, link_in = n)
//!   trim rows ≤ n ◀────────ForwardAck n────────── custody(n)
//! ```
//!
//! The sender's log and the receiver's `link_in` row are on disk; all state in this module can be
//! lost. On each new link the receiver's handshake gives its durable position, and the sender
//! resumes after it. The receiver passes nothing on twice within one incarnation ([`receiver`]);
//! after a crash, messages it had passed on but not committed are sent again. The sender keeps
//! little in memory ([`sender`]) and reads the rest from the log when needed.

pub(crate) mod carry;
pub(crate) mod flush;
pub(crate) mod receiver;
pub(crate) mod sender;
pub(crate) mod sweep;

pub(crate) use carry::Carries;
pub(crate) use flush::Flushes;
pub(crate) use receiver::Receivers;
pub(crate) use sender::{Hold, Senders};
pub(crate) use sweep::Sweeps;

use verge_model::{Class, NodeKey};
use verge_storage::{LogBounds, Numbering};

/// Which rows a forward log has, after a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardBounds {
    /// The log's peer.
    pub peer: NodeKey,
    /// The log's class.
    pub class: Class,
    pub rows: LogBounds,
    /// What the peer calls them.
    pub numbering: Numbering,
}

/// Messages that this node keeps for another, which has not taken custody of them: for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CustodySnapshot {
    /// The node they are for.
    pub peer: NodeKey,
    pub class: Class,
    /// The last sequence of the log that is the peer's.
    pub acked: u64,
    /// How many there are, as far as sequences tell.
    pub messages: u64,
}
