//! Which node wants which filter.
//!
//! Each node writes its own routes only: an *origin's* operations are numbered 1, 2, 3 … in each of
//! its lives, and an operation's dot is (life, number). A removal names the dot it takes back.
//! Operations are pushed to every peer of the region, and acknowledged when durable there. A peer
//! that missed more than the log holds gets a snapshot, in chunks.
//!
//! ```text
//! own::OwnRoutes  ──RouteOps / RouteChunk──▶  replica::Replicas  ──▶ Output::RemoteRoutes
//!                 ◀──RouteAck / RouteResync──
//! ```
//!
//! A snapshot may be made while operations go on: every row carries its dot, and the operations
//! after the snapshot's head, which follow it, put right what changed while it was made.
//!
//! A replica is kept, in memory and on disk, while its origin is down: what is published meanwhile
//! waits for it in the forward log. A route says since when it is wanted, so that a node that hears of
//! it late can make up for that ([`clocks`]).

mod clocks;
mod overflow;
mod own;
mod packed;
mod replica;
mod staged;

pub(crate) use own::OwnRoutes;
pub(crate) use replica::Replicas;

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
