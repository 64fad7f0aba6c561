//! Chooses the next node for a client that is to leave this one.

use std::collections::BTreeSet;
use std::sync::Arc;

use verge_model::internal::hash::avalanche;
use verge_model::{ClientKey, LatLon, NodeKey, Point};

use super::{Known, Place, Places};

/// The listener of an offline session, which can move to a node with any listener.
pub(crate) const ANY_LISTENER: &str = "*://";

const ANY_SCHEME: &str = "*";

/// A node that takes a client.
#[derive(Debug, Clone, PartialEq)]
pub struct Next {
    /// The node.
    pub node: NodeKey,
    /// Where it is reached, as a Server Reference (4.11).
    pub reference: Arc<str>,
    /// How far it is from the client, in metres, if both said where they are.
    pub distance_m: Option<f64>,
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
        let known = self.0.read().clone();
        let scheme = listener.split_once("://").map_or("tcp", |(scheme, _)| scheme);
        let region = &known.nodes.get(&known.own?)?.region;
        let not = BTreeSet::from_iter(not);
        let others = known.nodes.iter().filter(|(node, place)| {
            Some(**node) != known.own && !not.contains(node) && place.region == *region
        });
        let hash = client.stable_hash();
        let found = others.filter_map(|(node, place)| {
            let both = place.position.zip(at);
            let distance_m = both.map(|(there, at)| there.degrees().distance_m(at.degrees()));
            Some((distance_m, *node, place.reference(scheme)?))
        });
        let rank = |distance: Option<f64>| distance.unwrap_or(f64::INFINITY);
        let best = found.min_by(|(a, one, _), (b, other, _)| {
            let share = |node: &NodeKey| avalanche(hash ^ node.0);
            rank(*a).total_cmp(&rank(*b)).then_with(|| share(one).cmp(&share(other)))
        });
        let (distance_m, node, reference) = best?;
        Some(Next { node, reference, distance_m })
    }

    /// Whether any other node of the region takes clients.
    #[must_use]
    pub fn has_others(&self) -> bool {
        let known = self.0.read().clone();
        let own = known.own.and_then(|own| known.nodes.get(&own));
        let others = known.nodes.iter().filter(|(node, _)| Some(**node) != known.own);
        let mut near =
            others.filter(|(_, place)| own.is_some_and(|own| own.region == place.region));
        near.any(|(_, place)| !place.doors.is_empty())
    }

    /// How far this node is from a place, if it says where it stands.
    #[must_use]
    pub fn distance_from_here(&self, at: LatLon) -> Option<f64> {
        let known: Arc<Known> = self.0.read().clone();
        Some(known.nodes.get(&known.own?)?.position?.degrees().distance_m(at))
    }
}

impl Place {
    /// Its first listener of a kind, if it takes clients.
    fn reference(&self, scheme: &str) -> Option<Arc<str>> {
        let of = |url: &String| {
            let (kind, rest) = url.split_once("://")?;
            let authority = rest.split('/').next()?;
            (kind == scheme || scheme == ANY_SCHEME).then(|| authority.into())
        };
        self.doors.iter().find_map(of)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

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
        assert_eq!(next(ANY_LISTENER, &[]).as_deref(), Some("10.0.0.2:443"));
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
