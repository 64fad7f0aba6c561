//! Counts what a shard's clients need [beyond the unit's range](crate::places::coverage), and which of them
//! lack the position for their `$near` subscriptions.

use rustc_hash::{FxHashMap, FxHashSet};
use verge_broker_types::ids::SessionNo;
use verge_model::{Circle, Now, Point};
use verge_mqtt_proto::TopicFilter;

use crate::mail::HubMail;
use crate::places::Places;
use crate::places::coverage::{Covered, cell_of, encloses};
use crate::router::narrow::Narrow;
use crate::router::parts::FilterParts;
use crate::shard::Shard;
use crate::shard::api::{ConnId, Output};

#[derive(Debug, Default)]
pub(in crate::shard) struct Needs {
    /// Only the connections that need something.
    clients: FxHashMap<ConnId, Need>,
    /// Those whose subscriptions with a circle have changed in this turn.
    changed: FxHashSet<ConnId>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Need {
    /// The greatest distance of its `$near` subscriptions to V2X topics.
    near_m: u32,
    /// The circles for its position and for that distance.
    around: [Option<Covered>; 2],
    /// Those of its `$geo` subscriptions to V2X topics.
    fixed: Vec<Covered>,
    /// Its session, while that has a `$near` subscription and no position.
    unlocated: Option<SessionNo>,
    /// One of its filters that [needs V2X](needs_v2x) on topics that are not read.
    unread: Option<TopicFilter>,
}

/// Whether a circle is useless unless payloads are read: it has no size, or its topics are named after a message.
fn needs_v2x(parts: &FilterParts<'_>) -> bool {
    let is_message = |level: &str| {
        ["denm", "ivim", "mapem", "spatem"].iter().any(|it| level.eq_ignore_ascii_case(it))
    };
    match parts.narrow {
        Narrow::Near(metres) => metres == 0 || parts.filter.split('/').any(is_message),
        Narrow::Circle(_) | Narrow::Anywhere | Narrow::Node | Narrow::Region => false,
    }
}

/// Whether a filter has a circle.
pub(super) fn is_encircled(filter: &TopicFilter) -> bool {
    matches!(filter.as_str().as_bytes(), [b'$', ..])
        && matches!(FilterParts::of(filter.as_str()).narrow, Narrow::Circle(_) | Narrow::Near(_))
}

/// What a client at a position needs beyond a unit's range.
fn around(at: Point, near_m: u32, range: Circle) -> [Option<Covered>; 2] {
    let reaches_out = near_m > 0 && !encloses(range, Circle::around(at, near_m));
    [
        (!range.holds(at)).then(|| Covered::Clients(cell_of(at))),
        reaches_out.then(|| Covered::Warnings(cell_of(at).widened(near_m))),
    ]
}

/// Returns whether the hub must hear of it.
fn exchange(
    old: impl IntoIterator<Item = Covered>,
    new: impl IntoIterator<Item = Covered>,
    places: &Places,
) -> bool {
    let firsts = new.into_iter().filter(|circle| places.need(*circle)).count();
    old.into_iter().for_each(|circle| places.release(circle));
    firsts > 0
}

impl Needs {
    /// A client has connected with a position or a circle, or has changed such a subscription.
    pub(super) fn note_change(&mut self, id: ConnId) {
        self.changed.insert(id);
    }

    /// A connection has ended.
    pub(in crate::shard) fn forget(&mut self, id: ConnId, places: &Places) {
        if !self.clients.is_empty()
            && let Some(Need { around, fixed, unlocated, unread, .. }) = self.clients.remove(&id)
        {
            places.exchange_unread(unread.as_ref(), None);
            exchange(around.into_iter().flatten().chain(fixed), [], places);
            unlocated.into_iter().for_each(|no| places.set_unlocated(no, None));
        }
    }

    fn keep(&mut self, id: ConnId, need: Need) {
        if need != Need::default() {
            self.clients.insert(id, need);
        }
    }
}

/// The range that a node's peers assume, if it has any peers.
fn range_of(shard: &Shard) -> Option<Circle> {
    shard.config.mesh.then(|| shard.shared.places.own_range()).flatten()
}

/// A client has reported its position.
pub(super) fn moved(shard: &mut Shard, id: ConnId, at: Point) {
    let (range, places) = (range_of(shard), &shard.shared.places);
    if !shard.needs.clients.contains_key(&id) && range.is_none_or(|range| range.holds(at)) {
        return;
    }
    let mut need = shard.needs.clients.remove(&id).unwrap_or_default();
    need.unlocated.take().into_iter().for_each(|no| places.set_unlocated(no, None));
    let next = range.map(|range| around(at, need.near_m, range)).unwrap_or_default();
    let before = std::mem::replace(&mut need.around, next);
    if before != next && exchange(before.into_iter().flatten(), next.into_iter().flatten(), places)
    {
        shard.turn.outputs.push_back(Output::Hub(HubMail::Coverage));
    }
    shard.needs.keep(id, need);
}

/// Looks at the clients whose subscriptions have changed.
#[inline]
pub(in crate::shard) fn end_turn(shard: &mut Shard, now: Now) {
    if !shard.needs.changed.is_empty() {
        std::mem::take(&mut shard.needs.changed).into_iter().for_each(|id| review(shard, id, now));
    }
}

#[inline(never)]
fn review(shard: &mut Shard, id: ConnId, now: Now) {
    let Some(session) = shard.session_of(id).and_then(|no| shard.sessions.get(&no)) else { return };
    let (range, places, at) = (range_of(shard), &shard.shared.places, shard.positions.of(id));
    let mut need = Need::default();
    for filter in session.wanted() {
        let parts = FilterParts::of(filter.as_str());
        let wants_warnings = || shard.shared.extensions.v2x.may_read(parts.filter);
        if needs_v2x(&parts) && !wants_warnings() {
            need.unread = Some(filter.clone());
        }
        match parts.narrow {
            Narrow::Near(metres) => {
                need.unlocated = at.is_none().then_some(session.no);
                need.near_m = need.near_m.max(if wants_warnings() { metres } else { 0 });
            }
            Narrow::Circle(circle) if range.is_some_and(|it| !encloses(it, circle)) => {
                need.fixed.extend(wants_warnings().then_some(Covered::Warnings(circle)));
            }
            Narrow::Circle(_) | Narrow::Anywhere | Narrow::Node | Narrow::Region => {}
        }
    }
    need.around =
        at.zip(range).map(|(at, range)| around(at, need.near_m, range)).unwrap_or_default();
    let before = shard.needs.clients.remove(&id).unwrap_or_default();
    places.exchange_unread(before.unread.as_ref(), need.unread.as_ref());
    if before.unlocated != need.unlocated {
        places.set_unlocated(session.no, need.unlocated.map(|_| now.wall));
    }
    let circles = |it: &Need| Vec::from_iter(it.around.iter().flatten().chain(&it.fixed).copied());
    if exchange(circles(&before), circles(&need), places) {
        shard.turn.outputs.push_back(Output::Hub(HubMail::Coverage));
    }
    shard.needs.keep(id, need);
}
