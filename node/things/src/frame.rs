//! Frames between nodes, in postcard. They arrive in order, or the link ends.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::table::{Cursor, Document, Key};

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
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) run: u64,
    pub(crate) knows_regional: bool,
    /// It knows a regional node that is not linked, and that a new one may never have met.
    pub(crate) misses_regional: bool,
    pub(crate) is_replica: bool,
    pub(crate) is_filled: bool,
    /// The jobs that have failed too often.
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
        postcard::to_stdvec(self).expect("a vector can grow")
    }
}
