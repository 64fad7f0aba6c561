//! The areas beyond `v2x.node_range_m` in which a unit has clients, or their subscriptions.
//!
//! Shards count the circles that their clients need. The hub tells them to its peers, which then send the unit
//! the warnings and the `$near` messages of those circles too.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use verge_broker_types::ids::SessionNo;
use verge_model::{Circle, LatLon, NodeKey, Point, UnixMillis};
use verge_mqtt_proto::TopicFilter;

use super::Places;

/// Most circles of a node. More become one of each kind around it.
pub(crate) const COVERED_CIRCLES_MAX: usize = 32;

/// Clients in one cell of this grid share a circle, which reaches at least 200 m beyond the cell.
const CELLS_PER_DEGREE: f64 = 100.0;
const CELL_RADIUS_M: u32 = 1_000;

/// For how long a `$near` subscriber may have no position before an alarm is raised.
const UNLOCATED_MAX: Duration = Duration::from_secs(10);

/// An area beyond a unit's range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Covered {
    /// Clients are there.
    Clients(Circle),
    /// Subscriptions want only the warnings there.
    Warnings(Circle),
}

/// What a node cannot serve.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unserved {
    /// Clients with a `$near` subscription that have given no position for some seconds.
    pub unlocated: usize,
    /// A filter of a connected client that needs V2X messages to be read, on topics that are not.
    pub unread: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Coverage {
    /// What nodes have announced, this one included. The flag spares most meshes the lock.
    announced: RwLock<FxHashMap<NodeKey, Vec<Covered>>>,
    is_any_announced: AtomicBool,
    /// How many of this node's clients need each circle.
    needed: Mutex<BTreeMap<Covered, usize>>,
    /// Since when connected `$near` subscribers have had no position.
    unlocated: Mutex<FxHashMap<SessionNo, UnixMillis>>,
    /// How many connected clients have each such filter.
    unread: Mutex<BTreeMap<TopicFilter, usize>>,
}

/// The circle that all clients near `at` share.
pub(crate) fn cell_of(at: Point) -> Circle {
    let LatLon { lat, lon } = at.degrees();
    let snap = |degrees: f64| (degrees * CELLS_PER_DEGREE).round() / CELLS_PER_DEGREE;
    Circle::around(LatLon { lat: snap(lat), lon: snap(lon) }.into(), CELL_RADIUS_M)
}

/// How far a circle reaches from a point, in metres.
fn reach_m(circle: Circle, from: Point) -> f64 {
    from.degrees().distance_m(circle.centre().degrees()) + f64::from(circle.metres())
}

pub(crate) fn encloses(outer: Circle, inner: Circle) -> bool {
    reach_m(inner, outer.centre()) <= f64::from(outer.metres())
}

impl Covered {
    pub(crate) fn circle(self) -> Circle {
        let (Self::Clients(circle) | Self::Warnings(circle)) = self;
        circle
    }

    fn has_clients(self) -> bool {
        matches!(self, Self::Clients(_))
    }

    pub(crate) fn includes(self, other: Self) -> bool {
        self == other
            || (self.has_clients() || !other.has_clients())
                && encloses(self.circle(), other.circle())
    }

    /// One circle of each kind around a node that includes all these. Their radii change seldom.
    pub(crate) fn merged(all: &[Self], node: Point) -> Vec<Self> {
        let around = |has_clients: bool| {
            let circles = all.iter().filter(|it| it.has_clients() == has_clients);
            let metres = circles.map(|it| reach_m(it.circle(), node)).reduce(f64::max)?;
            Some(Circle::around(node, (metres.ceil() as u32).next_power_of_two()))
        };
        around(true)
            .map(Self::Clients)
            .into_iter()
            .chain(around(false).map(Self::Warnings))
            .collect()
    }
}

impl Coverage {
    /// Whether a node has announced a circle that touches an area.
    #[inline]
    pub(super) fn reaches(&self, node: NodeKey, area: Circle, needs_clients: bool) -> bool {
        let touches =
            |it: &Covered| (it.has_clients() || !needs_clients) && it.circle().touches(&area);
        self.is_any_announced.load(Ordering::Acquire)
            && self.announced.read().get(&node).is_some_and(|all| all.iter().any(touches))
    }
}

impl Places {
    /// Replaces what a node has announced, and returns the circles that are new.
    pub(crate) fn set_coverage(&self, node: NodeKey, mut circles: Vec<Covered>) -> Vec<Circle> {
        circles.truncate(COVERED_CIRCLES_MAX);
        let mut announced = self.coverage.announced.write();
        let before = announced.remove(&node).unwrap_or_default();
        let is_new = |it: &&Covered| !before.iter().any(|old| old.includes(**it));
        let added = circles.iter().filter(is_new).map(|it| it.circle()).collect();
        if !circles.is_empty() {
            announced.insert(node, circles);
        }
        self.coverage.is_any_announced.store(!announced.is_empty(), Ordering::Release);
        added
    }

    pub(crate) fn coverage_of(&self, node: NodeKey) -> Vec<Covered> {
        self.coverage.announced.read().get(&node).cloned().unwrap_or_default()
    }

    /// A client needs a circle. Returns whether it is the first, of which the hub must be told.
    pub(crate) fn need(&self, circle: Covered) -> bool {
        let mut needed = self.coverage.needed.lock();
        let count = needed.entry(circle).or_default();
        *count += 1;
        *count == 1
    }

    pub(crate) fn release(&self, circle: Covered) {
        let mut needed = self.coverage.needed.lock();
        if let Some(count) = needed.remove(&circle).filter(|count| *count > 1) {
            needed.insert(circle, count - 1);
        }
    }

    pub(crate) fn needed(&self) -> Vec<Covered> {
        self.coverage.needed.lock().keys().copied().collect()
    }

    /// A `$near` subscriber has had no position since then, or is none any more.
    pub(crate) fn set_unlocated(&self, session: SessionNo, since: Option<UnixMillis>) {
        let mut unlocated = self.coverage.unlocated.lock();
        match since {
            Some(since) => unlocated.insert(session, since),
            None => unlocated.remove(&session),
        };
    }

    /// A client's [unread](Unserved::unread) filter has changed.
    pub(crate) fn exchange_unread(&self, old: Option<&TopicFilter>, new: Option<&TopicFilter>) {
        if old != new {
            let mut unread = self.coverage.unread.lock();
            new.into_iter().for_each(|it| *unread.entry(it.clone()).or_default() += 1);
            if let Some((filter, count @ 2..)) = old.and_then(|it| unread.remove_entry(it)) {
                unread.insert(filter, count - 1);
            }
        }
    }

    /// The clients that miss messages for their position.
    #[must_use]
    pub fn unserved(&self, now: UnixMillis) -> Unserved {
        let Coverage { unlocated, unread, .. } = &self.coverage;
        let is_overdue = |since: &&UnixMillis| now.since(**since) >= UNLOCATED_MAX;
        Unserved {
            unlocated: unlocated.lock().values().filter(is_overdue).count(),
            unread: unread.lock().keys().next().map(|it| it.as_str().to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::places::Place;

    const UNIT: NodeKey = NodeKey(1);

    fn at(lat: f64, lon: f64) -> Point {
        LatLon { lat, lon }.into()
    }

    #[test]
    fn a_cell_reaches_beyond_each_of_its_clients_anywhere_on_earth() {
        for client in [at(0.005, 0.005), at(48.1349, -11.5751), at(-89.999, 179.999)] {
            assert!(encloses(cell_of(client), Circle::around(client, 200)), "{client:?}");
        }
    }

    #[test]
    fn a_subscription_draws_the_warnings_of_its_circle_and_a_client_also_what_is_near_it() {
        let (places, far) = (Places::default(), Circle::around(at(48.2, 11.0), 10));
        let unit = Place { position: Some(at(48.0, 11.0)), ..Place::default() };
        places.set(NodeKey(2), [(UNIT, unit)].into());
        let served = |circles: &[Covered]| {
            let added = places.set_coverage(UNIT, circles.to_vec()).len();
            (added, places.serves(UNIT, far), places.has_clients_in(UNIT, far))
        };
        assert_eq!(served(&[Covered::Warnings(far)]), (1, true, false));
        assert_eq!(served(&[Covered::Clients(far)]), (1, true, true));
        assert_eq!(served(&[Covered::Warnings(far)]), (0, true, false));
        assert_eq!(served(&[]), (0, false, false));
    }

    #[test]
    fn a_circle_is_needed_until_its_last_client_leaves() {
        let (places, cell) = (Places::default(), Covered::Clients(cell_of(at(48.0, 11.0))));
        assert!(places.need(cell) && !places.need(cell));
        places.release(cell);
        assert_eq!(places.needed(), [cell]);
        places.release(cell);
        assert_eq!(places.needed(), []);
    }
}
