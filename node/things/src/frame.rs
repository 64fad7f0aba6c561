//! Frames between nodes, in postcard. They arrive in order, or the link ends.
//!
//! Those after [`Frame::Stored`] go only to a peer whose `Hello` is followed by [`REVISION`].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use verge_model::NodeKey;

use crate::table::{Cursor, Document, Key};

/// Follows a `Hello`, where earlier releases ignore it.
pub(crate) const REVISION: u8 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Frame {
    /// The first frame, and repeated when it changes.
    Hello(Hello),
    /// A replica asks for the change feed after this place.
    Follow(Cursor),
    /// Begins or ends watches. A watch gets the thing's documents, a [`Coverage`], and then each change.
    Watch(Vec<(String, bool)>),
    /// Acknowledges the oldest `Watch`.
    Watching,
    Page(Page),
    /// The oldest `Page` is durable.
    Stored,
    /// These things have changed since their watches ended.
    Outdated(Vec<String>),
    /// Each gets one `Reply` with its number.
    Ask(u64, Question),
    /// It follows the pages with all changes that its sender had.
    Reply(Reply),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// A replica wants the changes of things, each with the node that need not be asked for them.
    Changes(Vec<(String, NodeKey)>),
    /// A unit wants a replica to gather the changes of a thing, and then to pass on its claim.
    Check(String, Option<Claim>),
    /// A replica asks the thing's arbiter.
    Claim(String, Claim),
}

/// The wish to be the only node that changes one state of a shadow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) name: String,
    /// See [`Shadow::position`](crate::shadow::Shadow::position).
    pub(crate) position: u64,
    pub(crate) by: NodeKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) id: u64,
    /// Another node has the claim.
    pub(crate) is_denied: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) run: u64,
    pub(crate) knows_regional: bool,
    /// It knows a regional node that is not linked, and that a new one may never have met.
    pub(crate) misses_regional: bool,
    pub(crate) is_replica: bool,
    pub(crate) is_filled: bool,
    /// The [stops](crate::jobs::stop) of jobs.
    pub(crate) stopped: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) documents: Vec<(Key, Document)>,
    /// The watched things whose documents have all been sent.
    pub(crate) things: Vec<(String, Coverage)>,
    /// How far the feed has been sent, and whether that is its end.
    pub(crate) feed: Option<(Cursor, bool)>,
}

/// What a node's documents of a thing are worth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Coverage {
    /// There may be any others.
    Partial,
    /// They were complete once.
    Cached,
    /// It is a replica, and has caught up with all linked ones.
    Current,
}

impl Frame {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_stdvec(self).expect("a vector can grow");
        bytes.extend(matches!(self, Self::Hello(_)).then_some(REVISION));
        bytes
    }
}
