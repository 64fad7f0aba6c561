//! The last position that each client reported.

use rustc_hash::{FxHashMap, FxHashSet};
use verge_broker_types::ids::SessionNo;
use verge_model::wire::POSITION;
use verge_model::{Circle, Point};
use verge_mqtt_proto::{InboundPublish, UserProperties};

use crate::places::Places;
use crate::shard::api::ConnId;

/// Positions by connection: of clients that ever said one, while they are connected, so at most as
/// many as there are connections.
#[derive(Debug, Default)]
pub(in crate::shard) struct Positions {
    last: FxHashMap<ConnId, Point>,
    /// The connections whose sessions have a `$near` subscription.
    pub(in crate::shard) followed: FxHashMap<ConnId, SessionNo>,
    /// Where those were when they were last sent the retained messages around them.
    pub(in crate::shard) searched: FxHashMap<ConnId, Point>,
    /// On a node that reads V2X messages, the connections that have resumed subscriptions.
    pub(in crate::shard) resumed: FxHashSet<ConnId>,
}

impl Positions {
    /// A client's CONNECT or PUBLISH has these properties; whether they say where it is.
    pub(in crate::shard) fn note(&mut self, id: ConnId, properties: &UserProperties<'_>) -> bool {
        let said = said(properties);
        if let Some(point) = said {
            self.last.insert(id, point);
        }
        said.is_some()
    }

    /// A client's CAM says where it is.
    pub(in crate::shard) fn set(&mut self, id: ConnId, at: Point) {
        self.last.insert(id, at);
    }

    /// Where a PUBLISH is made: what it says, or what its client last said.
    pub(in crate::shard) fn of_publish(
        &self,
        id: ConnId,
        publish: &InboundPublish<'_>,
    ) -> Option<Circle> {
        let properties = publish.properties.as_deref();
        let said = properties.and_then(|properties| said(&properties.user_properties));
        said.or_else(|| self.last.get(&id).copied()).map(|at| Circle::around(at, 0))
    }

    /// Where the client of a PUBLISH last was, if it does not say itself.
    pub(in crate::shard) fn beside(
        &self,
        id: ConnId,
        publish: &InboundPublish<'_>,
    ) -> Option<Point> {
        let properties = publish.properties.as_deref();
        let says = properties.is_some_and(|properties| said(&properties.user_properties).is_some());
        if says { None } else { self.last.get(&id).copied() }
    }

    /// Where a client last said it is.
    pub(in crate::shard) fn of(&self, id: ConnId) -> Option<Point> {
        self.last.get(&id).copied()
    }

    /// The connections that have a position, in an order that changes little.
    pub(in crate::shard) fn connections(&self) -> impl ExactSizeIterator<Item = ConnId> {
        self.last.keys().copied()
    }

    /// A connection ended.
    pub(super) fn forget(&mut self, id: ConnId, places: &Places) {
        self.last.remove(&id);
        if !self.resumed.is_empty() {
            self.resumed.remove(&id);
        }
        if !self.followed.is_empty()
            && let Some(session) = self.followed.remove(&id)
        {
            self.searched.remove(&id);
            places.unfollow(session, id);
        }
    }
}

fn said(properties: &UserProperties<'_>) -> Option<Point> {
    properties.get(POSITION)?.parse().ok()
}
