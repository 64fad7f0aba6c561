//! The last position that each client reported.

use rustc_hash::FxHashMap;
use verge_model::Point;
use verge_mqtt_proto::{InboundPublish, UserProperties};

use crate::places::POSITION;
use crate::shard::api::ConnId;

/// Positions by connection: of clients that ever said one, while they are connected, so at most as
/// many as there are connections.
#[derive(Debug, Default)]
pub(in crate::shard) struct Positions(FxHashMap<ConnId, Point>);

impl Positions {
    /// A client's CONNECT or PUBLISH has these properties; whether they say where it is.
    pub(in crate::shard) fn note(&mut self, id: ConnId, properties: &UserProperties<'_>) -> bool {
        let said = said(properties);
        if let Some(point) = said {
            self.0.insert(id, point);
        }
        said.is_some()
    }

    /// Where a PUBLISH is made: what it says, or what its client last said.
    pub(in crate::shard) fn of_publish(
        &self,
        id: ConnId,
        publish: &InboundPublish<'_>,
    ) -> Option<Point> {
        let properties = publish.properties.as_deref();
        let said = properties.and_then(|properties| said(&properties.user_properties));
        said.or_else(|| self.0.get(&id).copied())
    }

    /// Where the client of a PUBLISH last was, if it does not say itself.
    pub(in crate::shard) fn beside(
        &self,
        id: ConnId,
        publish: &InboundPublish<'_>,
    ) -> Option<Point> {
        let properties = publish.properties.as_deref();
        let says = properties.is_some_and(|properties| said(&properties.user_properties).is_some());
        if says { None } else { self.0.get(&id).copied() }
    }

    /// Where a client last said it is.
    pub(in crate::shard) fn of(&self, id: ConnId) -> Option<Point> {
        self.0.get(&id).copied()
    }

    /// The connections that have a position, in an order that changes little.
    pub(in crate::shard) fn connections(&self) -> impl ExactSizeIterator<Item = ConnId> {
        self.0.keys().copied()
    }

    /// A connection ended.
    pub(super) fn forget(&mut self, id: ConnId) {
        self.0.remove(&id);
    }
}

fn said(properties: &UserProperties<'_>) -> Option<Point> {
    properties.get(POSITION)?.parse().ok()
}
