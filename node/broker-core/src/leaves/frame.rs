//! The frames between the hubs of a leaf and its server.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use verge_mesh_proto::RouteHead;
use verge_mesh_proto::crdt::retained::{SentValue, Version};

use super::Advice;

/// Variants are only added, at the end. A node skips those that it cannot read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeafFrame {
    Advised(Advice),
    Withdrawn(Advice),
    /// A leaf has one open with each server at most.
    Fetch(Fetch),
    Fetched(Fetched),
    /// Retained values that concern the leaf, and that it may not be sent as messages.
    Changed(Vec<Key>),
    /// The leaf's [pins](super::pins), before its first request on a link.
    Pinned(Vec<Arc<str>>),
    /// The leaf waits for any frame of the server, such as `Alive`.
    Probe,
    Alive,
    Lease(crate::leases::frame::LeaseFrame),
}

/// Which retained value of a topic the sender has, if any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) topic: Box<str>,
    pub(crate) version: Option<Version>,
}

/// A leaf's request for retained values. The server works through `compare`, and then through `list`, until
/// its answer is full.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fetch {
    /// The server answers when it has the leaf's routes up to here.
    pub(crate) routes: RouteHead,
    /// Values that the server lacks.
    pub(crate) values: Vec<SentValue>,
    pub(crate) compare: Vec<Key>,
    pub(crate) list: Vec<Listed>,
}

/// A filter whose values a leaf asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub(crate) filter: Arc<str>,
    /// Where the last answer ended.
    pub(crate) after: Option<String>,
    /// Otherwise only their keys.
    pub(crate) wants_values: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fetched {
    /// How many keys and filters of the request are done, and how far the next filter is.
    pub(crate) compared: usize,
    pub(crate) listed: usize,
    pub(crate) after: Option<String>,
    pub(crate) values: Vec<SentValue>,
    /// Those that were listed, and those of which the leaf has a later value.
    pub(crate) keys: Vec<Key>,
}

impl LeafFrame {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("a vector can grow")
    }
}
