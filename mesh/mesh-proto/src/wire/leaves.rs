//! Frames between [leaves](crate::leaves) and their servers, and between servers about leaves.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{NodeId, NodeKey};

use super::frame::{
    ADMIN, BEGUN, HANDOVER, LOOKUP_ASK, LOOKUP_REPLY, REGISTRY_ACK, REGISTRY_PUT, SUPERSEDED,
    TAKEN_OVER, TRAIL, WEBHOOKS,
};
use crate::config::NodeInfo;
use crate::leaves::choice::{Stance, Verdict};
use crate::output::Lane;

/// How well a node is reached. Better is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Reach {
    /// No link leads there.
    Unlinked,
    /// A link does, but its packets are not acknowledged.
    Silent,
    Linked,
}

/// What a server says of one node in a roster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Listing {
    pub(crate) node: NodeKey,
    /// `None` if the server does not know the node.
    pub(crate) info: Option<NodeInfo>,
    pub(crate) is_leaf: bool,
    /// The version of that.
    pub(crate) version: u64,
    /// How many neighbours it takes, if it is a leaf that has said so.
    pub(crate) neighbours_max: Option<u8>,
    /// Whether it was decommissioned.
    pub(crate) has_departed: bool,
    /// Whether it has announced a change between leaf and peer.
    pub(crate) is_changing: bool,
    pub(crate) reach: Reach,
    /// For how long the node has not been [`Reach::Linked`].
    pub(crate) silent_ms: u64,
}

/// How a leaf comes by its neighbours.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Neighbours {
    /// To a server, on each new link: the leaf takes so many.
    Wanted(u8),
    /// To the leaf, on each new link and when they change.
    Chosen(Vec<Listing>),
}

/// A node whose grant a leaf holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldGrant {
    pub(crate) node: NodeId,
    /// That of the settings which make it up.
    pub(crate) hash: u64,
}

/// How units become leaves, and peers again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopologyFrame {
    /// On each new link, and when the verdict changes. Only a server's verdict counts.
    State {
        /// The topology that the sender chooses.
        stance: Stance,
        /// Whether the sender is a leaf.
        is_leaf: bool,
        /// The version of `is_leaf`.
        version: u64,
        /// The topology that the sender finds for the mesh.
        verdict: Verdict,
    },
    /// To a server, on each new link: the sender takes these units for leaves if it is none, and for peers if
    /// it is one. The server lists those of which it knows better.
    Unlike(Vec<NodeKey>),
    /// To every peer: a unit is about to close its links for a change. A leaf's server answers when the leaf's
    /// messages have reached their nodes.
    Drain(u64),
    /// The answer to `Drain`.
    Drained(u64),
    /// To a server: a former leaf holds its messages for this leaf. It answers when the leaf has taken its own.
    PassOn(NodeKey),
    /// The answer to `PassOn`.
    PassedOn(NodeKey),
    /// On every lane, after the drain: hold this lane's QoS 0 messages for the next link. The answer takes the same lane.
    Pause(u64),
    /// The answer to `Pause`.
    Paused(u64),
}

/// A frame that servers carry between two nodes without a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routed {
    pub(crate) from: NodeKey,
    pub(crate) to: NodeKey,
    /// How many servers have passed it on.
    pub(crate) hops: u8,
    /// A reading of the sender's clocks, if the frame holds times.
    pub(crate) clock: Bytes,
    pub(crate) frame: Bytes,
}

impl Routed {
    /// An admin frame may be large, and must not hold up handovers.
    pub(crate) fn lane(&self) -> Lane {
        if self.frame.first() == Some(&ADMIN) { Lane::Bulk } else { Lane::Control }
    }

    /// The frame that an encoded one carries.
    pub(super) fn frame_in(bytes: &[u8]) -> Option<&[u8]> {
        let (.., frame) =
            postcard::from_bytes::<(NodeKey, NodeKey, u8, &[u8], &[u8])>(bytes).ok()?;
        Some(frame)
    }
}

/// The first byte of an admin frame whose two ends authenticate each other. Servers carry no other, because they
/// could name any sender.
pub const TUNNELLED_ADMIN: u8 = 0x7f;

/// Whether an encoded frame may be [`Routed`]: it needs no state of a link.
pub(crate) fn may_be_routed(frame: &[u8]) -> bool {
    matches!(
        frame,
        [ADMIN, TUNNELLED_ADMIN, ..]
            | [
                HANDOVER
                    | TRAIL
                    | LOOKUP_ASK
                    | LOOKUP_REPLY
                    | REGISTRY_PUT
                    | REGISTRY_ACK
                    | SUPERSEDED
                    | BEGUN
                    | TAKEN_OVER
                    | WEBHOOKS,
                ..
            ]
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Frame, is_of_a_connect};

    #[test]
    fn a_full_stream_treats_a_routed_frame_like_the_one_inside() {
        let routed = |kind| {
            let (clock, frame) = (Bytes::from_static(b"clock"), Bytes::from(vec![kind]));
            let routed = Routed { from: NodeKey(1), to: NodeKey(u64::MAX), hops: 1, clock, frame };
            is_of_a_connect(&Frame::Routed(routed).encode())
        };
        assert_eq!([LOOKUP_ASK, REGISTRY_PUT].map(routed), [true, false]);
    }
}
