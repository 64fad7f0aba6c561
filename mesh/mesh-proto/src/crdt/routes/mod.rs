//! Replicated routes: which node wants which filter.
//!
//! Each node writes only its own routes. An *origin* numbers its operations 1, 2, 3 … in each
//! incarnation, and an operation's dot is (incarnation, number). A removal names the dot it
//! cancels. Operations are pushed to every peer of the region, which applies them in order and
//! acknowledges them once durable. A peer that missed more than the log holds gets a snapshot, in
//! chunks.
//!
//! ```text
//! own::OwnRoutes  ──RouteOps / RouteChunk──▶  replica::Replicas  ──▶ Output::RemoteRoutes
//!                 ◀──RouteAck / RouteResync──
//! ```
//!
//! A snapshot may be taken while operations continue. Every row carries its dot, and the operations
//! after the snapshot's head follow it and correct whatever changed meanwhile.
//!
//! A replica stays in memory and on disk while its origin is down, so messages published meanwhile
//! wait in the forward log. A route records since when it is wanted, so a node that learns of it
//! late can backfill ([`clocks`]).

mod clocks;
mod overflow;
mod own;
mod packed;
mod replica;
mod staged;

pub(crate) use own::OwnRoutes;
pub(crate) use replica::{Position, Replicas};

use verge_model::NodeKey;

use crate::regions::BEYOND;
use crate::wire::Frame;

/// For whom routes are told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Speaks {
    /// A node, for itself.
    #[default]
    Node,
    /// A regional node, for a region ([`regions`](crate::regions)).
    Region,
}

impl Speaks {
    fn frame(self, frame: Frame) -> Frame {
        match self {
            Self::Node => frame,
            Self::Region => Frame::Region(Box::new(frame)),
        }
    }

    /// Under what name what an origin says is stored.
    pub(crate) fn stored_as(self, origin: NodeKey) -> NodeKey {
        match self {
            Self::Node => origin,
            Self::Region => NodeKey(origin.0.rotate_left(17) ^ BEYOND.0),
        }
    }
}
