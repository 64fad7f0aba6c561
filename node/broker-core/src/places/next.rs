//! Chooses the next node for a client that is to leave this one.

use std::collections::BTreeSet;
use std::sync::Arc;

use verge_model::hash::avalanche;
use verge_model::{ClientKey, LatLon, NodeKey, Point};

use super::Places;
use super::advertised::Entrance;
use super::destinations::{Destination, Way};

/// A node that takes a client.
#[derive(Debug, Clone, PartialEq)]
pub struct Next {
    pub node: NodeKey,
    /// Where it is reached, as a Server Reference (4.11).
    pub reference: Arc<str>,
    /// How far it is from the client, in metres, if both said where they are.
    pub distance_m: Option<f64>,
}

/// The node to which a client or a session goes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Target {
    pub(crate) node: NodeKey,
    /// Its Server Reference, if it has a listener that the client can use.
    pub(crate) reference: Option<Arc<str>>,
    pub(crate) distance_m: Option<f64>,
}

impl Places {
    /// The best other node for a client that came through `listener`: of this region, since sessions
    /// stay there; taking clients; with a listener of the same kind. The nearest to `at` is the best;
    /// where nobody says where they are, each client has another one, so that none gets them all.
    #[must_use]
    pub fn next_for(
        &self,
        client: &ClientKey,
        listener: &str,
        at: Option<Point>,
        not: &[NodeKey],
    ) -> Option<Next> {
        let entrance = self.entrance(listener, true)?;
        let Target { node, reference, distance_m } =
            self.drain_target(client, Some(&entrance), at, not)?;
        Some(Next { node, reference: reference?, distance_m })
    }

    /// The same, or else a node that takes only the session.
    pub(crate) fn drain_target(
        &self,
        client: &ClientKey,
        entrance: Option<&Entrance>,
        at: Option<Point>,
        not: &[NodeKey],
    ) -> Option<Target> {
        let (region, not) = (self.own_region()?, BTreeSet::from_iter(not));
        let all = self.destinations.nodes.read();
        let linked = all.values().filter(|it| it.way == Way::Linked && it.region == region);
        best(linked.map(Arc::as_ref).filter(|it| !not.contains(&it.node)), client, entrance, at)
    }

    /// The nearest other node of any region that a client can use. A leaf has been told of `more`.
    pub(crate) fn steering_target(
        &self,
        client: &ClientKey,
        entrance: &Entrance,
        at: Point,
        more: &[Destination],
    ) -> Option<Target> {
        let all = self.destinations.nodes.read();
        let reached = all.values().map(Arc::as_ref).filter(|it| it.way != Way::None);
        best(reached.chain(more), client, Some(entrance), Some(at))
            .filter(|it| it.reference.is_some() && it.distance_m.is_some())
    }

    /// Whether this node knows by itself that another takes clients.
    pub(crate) fn knows_destination(&self, node: NodeKey) -> bool {
        self.destinations.nodes.read().get(&node).is_some_and(|it| it.way != Way::None)
    }

    /// Whether any other node of the region takes clients.
    #[must_use]
    pub fn has_others(&self) -> bool {
        self.drain_target(&ClientKey::anonymous(""), None, None, &[]).is_some()
    }

    /// How far this node is from a place, if it says where it stands.
    #[must_use]
    pub(crate) fn distance_from_here(&self, at: LatLon) -> Option<f64> {
        Some(self.own_position()?.degrees().distance_m(at))
    }

    fn own_region(&self) -> Option<Arc<str>> {
        let known = self.known.read();
        Some(Arc::clone(&known.nodes.get(&known.own?)?.region))
    }
}

fn best<'a>(
    nodes: impl Iterator<Item = &'a Destination>,
    client: &ClientKey,
    entrance: Option<&Entrance>,
    at: Option<Point>,
) -> Option<Target> {
    let hash = client.stable_hash();
    let found = nodes.map(|it| {
        let both = it.position.zip(at);
        let distance_m = both.map(|(there, at)| there.degrees().distance_m(at.degrees()));
        (it.node, entrance.and_then(|entrance| it.reference_for(entrance)), distance_m)
    });
    let (node, reference, distance_m) = found.min_by_key(|(node, reference, distance_m)| {
        // The bits of distances, which are not negative, sort as those do.
        let distance = distance_m.unwrap_or(f64::INFINITY).to_bits();
        (reference.is_none(), distance, avalanche(hash ^ node.0))
    })?;
    Some(Target { node, reference: reference.map(Arc::from), distance_m })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::places::Place;

    const TCP: &str = "tcp://10.0.0.1:1883";

    fn place(region: &str, lon: f64, doors: &[&str]) -> Place {
        let position = Some(LatLon { lat: 48.0, lon }.into());
        let doors = doors.iter().map(|door| (*door).to_owned()).collect();
        Place { region: region.into(), position, doors }
    }

    fn places() -> Places {
        let places = Places::default();
        let tcp = ["wss://10.0.0.2:443/mqtt", "tcp://10.0.0.2:1883"];
        let nodes = [
            place("a", 11.0, &[]),
            place("a", 11.2, &tcp),
            place("a", 11.3, &["tcp://10.0.0.3:1883"]),
            place("a", 11.01, &[]),
            place("b", 11.01, &["tcp://10.0.0.5:1883"]),
            Place { position: None, ..place("a", 0.0, &["tcp://10.0.0.6:1883"]) },
        ];
        let nodes: BTreeMap<NodeKey, Place> = (1..).map(NodeKey).zip(nodes).collect();
        places.set(NodeKey(1), nodes);
        places
    }

    #[test]
    fn the_nearest_of_the_region_that_takes_such_clients_is_next() {
        let (places, client) = (places(), ClientKey::anonymous("v"));
        let at = Some(LatLon { lat: 48.0, lon: 11.1 }.into());
        let next = |listener, not: &[NodeKey]| {
            let next = places.next_for(&client, listener, at, not);
            next.map(|next| next.reference.to_string())
        };
        assert_eq!(next(TCP, &[]).as_deref(), Some("10.0.0.2:1883"));
        assert_eq!(next(TCP, &[NodeKey(2)]).as_deref(), Some("10.0.0.3:1883"));
        assert_eq!(next(TCP, &[NodeKey(2), NodeKey(3)]).as_deref(), Some("10.0.0.6:1883"));
        assert_eq!(next("wss://10.0.0.1:443/mqtt", &[]).as_deref(), Some("10.0.0.2:443"));
        assert_eq!(next("quic://10.0.0.1:14567", &[]), None);
        let without_listener = Target { node: NodeKey(2), reference: None, distance_m: None };
        let offline = places.drain_target(&client, None, at, &[]).unwrap();
        assert_eq!(Target { distance_m: None, ..offline }, without_listener);
    }

    #[test]
    fn clients_that_do_not_say_where_they_are_are_spread() {
        let places = places();
        let mut counts = BTreeMap::<NodeKey, usize>::new();
        for number in 0..300 {
            let client = ClientKey::anonymous(&format!("v{number}"));
            let next = places.next_for(&client, TCP, None, &[]).expect("some take clients");
            *counts.entry(next.node).or_default() += 1;
        }
        assert_eq!(counts.len(), 3);
        assert!(counts.values().all(|count| *count > 60), "{counts:?}");
    }
}
