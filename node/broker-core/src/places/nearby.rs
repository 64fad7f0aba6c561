//! Which nodes serve an area, and where the subscribers of `$near` are.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::options::NODE_RANGE_M;
use verge_model::{Circle, NodeKey, Point};

use super::Places;
use crate::shard::api::ConnId;

/// A subscriber's circle moves in steps of this many metres.
const STEP_M: u32 = 5;

#[derive(Debug)]
pub(super) struct Nearby {
    node_range_m: AtomicU32,
    regional: RwLock<BTreeSet<NodeKey>>,
    /// Connected clients with a `$near` subscription and a position.
    followers: RwLock<FxHashMap<SessionNo, (ConnId, Point)>>,
}

impl Default for Nearby {
    fn default() -> Self {
        Self {
            node_range_m: NODE_RANGE_M.into(),
            regional: <_>::default(),
            followers: <_>::default(),
        }
    }
}

impl Places {
    /// Sets how far from a roadside unit its vehicles can be.
    pub fn set_node_range(&self, metres: u32) {
        self.nearby.node_range_m.store(metres, Ordering::Relaxed);
    }

    /// Replaces the regional nodes, whose clients can be anywhere.
    pub(crate) fn set_regional(&self, nodes: BTreeSet<NodeKey>) {
        *self.nearby.regional.write() = nodes;
    }

    /// Whether a node wants the warnings of an area.
    pub(crate) fn serves(&self, node: NodeKey, area: Circle) -> bool {
        self.is_in_range(node, area) || self.coverage.reaches(node, area, false)
    }

    /// Whether a node's clients can be in an area.
    pub(crate) fn has_clients_in(&self, node: NodeKey, area: Circle) -> bool {
        self.is_in_range(node, area) || self.coverage.reaches(node, area, true)
    }

    /// Every area is in range of a regional node, and of one without a position.
    fn is_in_range(&self, node: NodeKey, area: Circle) -> bool {
        self.position_of(node).is_none_or(|at| area.widened(self.node_range_m()).holds(at))
            || self.nearby.regional.read().contains(&node)
    }

    pub(crate) fn node_range_m(&self) -> u32 {
        self.nearby.node_range_m.load(Ordering::Relaxed)
    }

    /// Where peers assume this node's clients to be, unless that is anywhere.
    pub(crate) fn own_range(&self) -> Option<Circle> {
        let own = self.known.read().own.filter(|own| !self.nearby.regional.read().contains(own));
        Some(Circle::around(self.position_of(own?)?, self.node_range_m()))
    }

    /// Whether a node's clients can be anywhere.
    pub(crate) fn serves_all(&self, node: NodeKey) -> bool {
        self.position_of(node).is_none() || self.nearby.regional.read().contains(&node)
    }

    /// The centre of a session's `$near` circles.
    pub(crate) fn of_follower(&self, session: SessionNo) -> Option<Point> {
        self.nearby.followers.read().get(&session).map(|(_, at)| *at)
    }

    /// Moves that centre, unless the step is too small. Returns whether it moved.
    pub(crate) fn follow(&self, session: SessionNo, conn: ConnId, to: Point) -> bool {
        let is_there =
            |(by, at): &(ConnId, Point)| *by == conn && Circle::around(*at, STEP_M).holds(to);
        let moves = !self.nearby.followers.read().get(&session).is_some_and(is_there);
        if moves {
            self.nearby.followers.write().insert(session, (conn, to));
        }
        moves
    }

    /// Forgets that centre, unless a newer connection has set it.
    pub(crate) fn unfollow(&self, session: SessionNo, conn: ConnId) {
        let mut followers = self.nearby.followers.write();
        if followers.get(&session).is_some_and(|(by, _)| *by == conn) {
            followers.remove(&session);
        }
    }
}
