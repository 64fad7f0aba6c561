//! What warnings need to know of the node that holds them.

use std::sync::Arc;

use verge_broker_types::ids::SessionNo;
use verge_model::{Circle, Hlc, NodeKey, Now, Point, Reach, UnixMillis};
use verge_mqtt_proto::message::Message;

use crate::Warnings;
use crate::v2x::V2x;

/// The node: its place in the mesh, its grants, clocks and retained messages.
pub trait Host {
    /// This node.
    fn node(&self) -> NodeKey;
    /// Its V2X settings and state.
    fn v2x(&self) -> &V2x;
    /// The first queue position of this incarnation.
    fn first_queue_seq(&self) -> u64;
    /// Whether messages are forwarded to a node.
    fn is_peer(&self, node: NodeKey) -> bool;
    /// Whether a node is in this node's region.
    fn in_region(&self, node: NodeKey) -> bool;
    /// Whether a node's vehicles can be in an area.
    fn serves(&self, node: NodeKey, area: Circle) -> bool;
    /// Whether this node serves every area.
    fn serves_all(&self) -> bool;
    /// Where a node is.
    fn position_of(&self, node: NodeKey) -> Option<Point>;
    /// Where a `$near` subscriber is.
    fn position_of_session(&self, session: SessionNo) -> Option<Point>;
    /// How far a topic's messages go.
    fn reach_of(&self, topic: &str) -> Reach;
    /// A topic's retained value.
    fn retained(&self, topic: &str) -> Option<Retained>;
    /// Where that value was published.
    fn retained_area(&self, topic: &str) -> Option<Circle>;
    /// Whether this node's grant covers a warning.
    fn may_warn(&self, area: Circle) -> bool;
    /// A stored time, corrected for steps of this node's clock.
    fn adjust(&self, time: UnixMillis) -> UnixMillis;
    /// A peer's time by this node's clock.
    fn translate(&self, time: UnixMillis, peer: NodeKey, now: Now) -> Option<UnixMillis>;

    /// Its records.
    fn warnings(&self) -> &Warnings {
        &self.v2x().warnings
    }
}

/// The last change of a retained value.
pub struct Retained {
    /// When it was made.
    pub stamp: Hlc,
    /// `None` for a removal.
    pub message: Option<Arc<Message>>,
}
