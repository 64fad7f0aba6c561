//! The geographic positions of nodes and publications.
//!
//! A publication's position is the first that exists of: the user property [`POSITION`] of its
//! PUBLISH, the last position its client gave that way, and the position of the node it was
//! published at. Otherwise it has none.

pub mod advertised;
pub mod coverage;
pub mod destinations;
mod nearby;
mod next;
mod strangers;
pub mod surroundings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::RwLock;
use verge_broker_types::message::RELEVANCE;
pub(crate) use verge_broker_types::message::property;
use verge_model::wire::POSITION;
use verge_model::{Circle, NodeKey, Point};
use verge_mqtt_proto::message::Message;

use self::destinations::Destination;
use self::nearby::Nearby;
pub use self::next::Next;
pub(crate) use self::next::Target;

/// Where a node is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Place {
    pub region: Arc<str>,
    /// Where it stands, if it was told.
    pub position: Option<Point>,
    /// Where its clients connect, if it takes any now.
    pub doors: Vec<String>,
}

/// Where this node and those it knows are. Read for messages that a scope asks about only.
#[derive(Debug, Default)]
pub struct Places {
    known: RwLock<Arc<Known>>,
    forgotten: RwLock<Arc<BTreeSet<NodeKey>>>,
    nearby: Nearby,
    strangers: strangers::Strangers,
    coverage: coverage::Coverage,
    destinations: destinations::Destinations,
    surroundings: surroundings::Surroundings,
}

#[derive(Debug, Clone, Default)]
struct Known {
    own: Option<NodeKey>,
    nodes: BTreeMap<NodeKey, Place>,
}

impl Places {
    /// Replaces what is known of nodes, this one among them.
    pub fn set(&self, own: NodeKey, nodes: BTreeMap<NodeKey, Place>) {
        let others = nodes.iter().filter(|(node, _)| **node != own);
        self.set_destinations(
            others.filter_map(|(node, place)| Destination::of_place(*node, place)),
        );
        self.set_places(own, nodes);
    }

    /// The same, without a word on which of them take clients.
    pub(crate) fn set_places(&self, own: NodeKey, nodes: BTreeMap<NodeKey, Place>) {
        *self.known.write() = Arc::new(Known { own: Some(own), nodes });
    }

    pub(crate) fn set_one(&self, node: NodeKey, place: Place) {
        if self.known.read().nodes.get(&node) != Some(&place) {
            Arc::make_mut(&mut self.known.write()).nodes.insert(node, place);
        }
    }

    /// Replaces the nodes that will not come back.
    pub(crate) fn set_forgotten(&self, nodes: BTreeSet<NodeKey>) {
        *self.forgotten.write() = Arc::new(nodes);
    }

    /// Whether a node will not come back, as an operator said.
    #[must_use]
    pub fn is_forgotten(&self, node: NodeKey) -> bool {
        self.forgotten.read().contains(&node)
    }

    /// Whether a node is of this node's region. One that is not known is of another, except at a leaf.
    #[must_use]
    pub fn in_region(&self, node: NodeKey) -> bool {
        let known = self.known.read();
        known.own == Some(node) || {
            let region = |node| known.nodes.get(&node).map(|place: &Place| &place.region);
            region(node).map_or_else(
                || self.strangers.is_near(node),
                |of| known.own.and_then(region) == Some(of),
            )
        }
    }

    /// Whether a node is known to be of another region.
    #[must_use]
    pub fn is_abroad(&self, node: NodeKey) -> bool {
        let is_known = self.known.read().nodes.contains_key(&node);
        (is_known || self.strangers.are_placed()) && !self.in_region(node)
    }

    /// Whether a node of another region stands within a circle.
    #[must_use]
    pub(crate) fn is_any_beyond(&self, circle: &Circle) -> bool {
        let known = self.known.read();
        let own = known.own.and_then(|own| known.nodes.get(&own)).map(|place| &place.region);
        let mut others = known.nodes.values().filter(|place| Some(&place.region) != own);
        others.any(|place| place.position.is_some_and(|place| circle.holds(place)))
    }

    /// Where a node stands.
    #[must_use]
    pub fn position_of(&self, node: NodeKey) -> Option<Point> {
        self.known.read().nodes.get(&node)?.position
    }

    pub(crate) fn own_position(&self) -> Option<Point> {
        let known = self.known.read();
        known.nodes.get(&known.own?)?.position
    }

    /// Where a message was published; `client` is where its client last was.
    #[must_use]
    pub(crate) fn position_of_message(
        &self,
        message: &Message,
        client: Option<Point>,
    ) -> Option<Point> {
        said_in(message).or(client).or_else(|| self.position_of(message.id.node))
    }

    /// The area that a message concerns: that of a warning, or else only its position.
    pub(crate) fn area_of_message(
        &self,
        message: &Message,
        client: Option<Point>,
    ) -> Option<Circle> {
        let point = || self.position_of_message(message, client).map(|at| Circle::around(at, 0));
        warning_area(message).or_else(point)
    }
}

/// The area of a message that is a warning.
#[inline]
pub(crate) fn warning_area(message: &Message) -> Option<Circle> {
    let metres = property(message, RELEVANCE)?.parse().ok()?;
    Some(Circle::around(said_in(message)?, metres))
}

/// What a message says of where it was published.
fn said_in(message: &Message) -> Option<Point> {
    property(message, POSITION)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_of_one_region_are_told_from_others_and_from_strangers() {
        let places = Places::default();
        assert!(!places.in_region(NodeKey(1)));
        let place = |region: &str| Place { region: region.into(), ..Place::default() };
        let nodes = [(1, "a"), (2, "a"), (3, "b")];
        let nodes = nodes.into_iter().map(|(node, region)| (NodeKey(node), place(region)));
        places.set(NodeKey(1), nodes.collect());
        let found: Vec<bool> = (1..=4).map(|node| places.in_region(NodeKey(node))).collect();
        assert_eq!(found, [true, true, false, false]);
    }
}
