//! V2X warnings and sites. `verge-warnings` has their logic, and this module its view of the node.

#[cfg(test)]
mod tests;

use verge_broker_types::ids::SessionNo;
use verge_model::{Circle, NodeKey, Now, Point, Reach, UnixMillis};
use verge_warnings::v2x::V2x;
use verge_warnings::{Host, Retained};

use crate::shared::NodeShared;

impl Host for NodeShared {
    fn node(&self) -> NodeKey {
        self.node
    }

    fn v2x(&self) -> &V2x {
        &self.extensions.v2x
    }

    fn first_queue_seq(&self) -> u64 {
        Self::first_queue_seq(self)
    }

    fn is_peer(&self, node: NodeKey) -> bool {
        self.peers().contains(&node) || self.leaves.neighbours.read().contains(&node)
    }

    fn in_region(&self, node: NodeKey) -> bool {
        self.places.in_region(node)
    }

    fn serves(&self, node: NodeKey, area: Circle) -> bool {
        self.places.serves(node, area)
    }

    fn serves_all(&self) -> bool {
        self.places.serves_all(self.node)
    }

    fn position_of(&self, node: NodeKey) -> Option<Point> {
        self.places.position_of(node)
    }

    fn position_of_session(&self, session: SessionNo) -> Option<Point> {
        self.places.of_follower(session)
    }

    fn reach_of(&self, topic: &str) -> Reach {
        self.rules.for_topic(topic).scope.into()
    }

    fn retained(&self, topic: &str) -> Option<Retained> {
        self.retained.get(topic).map(|kept| Retained { stamp: kept.stamp, message: kept.message })
    }

    fn retained_area(&self, topic: &str) -> Option<Circle> {
        let kept = self.retained.get(topic)?;
        self.places.area_of_message(kept.message.as_deref()?, kept.extent.position)
    }

    fn may_warn(&self, area: Circle) -> bool {
        !self.grants.is_enforced() || self.grants.may_warn(self.node, area.centre().degrees())
    }

    fn adjust(&self, time: UnixMillis) -> UnixMillis {
        self.own_clock.adjust(time)
    }

    fn translate(&self, time: UnixMillis, peer: NodeKey, now: Now) -> Option<UnixMillis> {
        let mut here = Some(time);
        self.peer_clocks.translate(&mut here, peer, now);
        here
    }
}
