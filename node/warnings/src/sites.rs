//! Which record a MAPEM, SPATEM or IVIM belongs to, and whether it replaces the stored version.

use verge_model::{Circle, NodeKey, Point, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_v2x::{Decoded, Site};

use super::accept::Draft;
use super::record::{Authority, Key, Namespace, Rank, Record, Subject, Version, cover, hash};
use super::table::{DAY, Table};
use crate::Host;
use crate::v2x::V2x;

/// Towns number their intersections alike, so an id is unique only within a cell of this size.
const CELL_DEGREES: f64 = 0.047;

/// How far the reference points of one intersection may differ between its MAPEMs.
const SAME_PLACE_M: u32 = 1_000;

/// How far the sender of a SPATEM may be from its intersections.
const SENDER_WITHIN_M: u32 = 3_000;

/// How far ahead a time stamp is at most from a right clock, and at least from a wrong one.
const RIGHT_MS: u64 = 1_000;
const WRONG_MS: u64 = 60_000;

/// A SPATEM belongs to the MAPEM of its own station, or else to the only one with its id.
pub(super) fn names(intersection: u64, decoded: &Decoded) -> [u64; 2] {
    [hash(&(intersection, decoded.summary.station_id)), intersection]
}

fn cell_of(at: Point) -> [i32; 2] {
    [at.degrees().lat, at.degrees().lon].map(|it| (it / CELL_DEGREES) as i32)
}

impl Draft {
    /// Its publisher says where it is. A SPATEM far from its MAPEM is of another town's intersection.
    pub fn publish_at(&mut self, at: Point) {
        if self.key.subject == Subject::Signal && !self.is_near(at) {
            self.key.number = hash(&(self.key.number, cell_of(at)));
            (self.id, self.area, self.concerned) = (self.key.id(), None, None);
        }
        self.area.get_or_insert(Circle::around(at, 0));
    }

    pub(crate) fn is_near(&self, sender: Point) -> bool {
        self.area.is_some_and(|it| it.widened(SENDER_WITHIN_M).holds(sender))
    }
}

/// Where a site belongs.
pub(super) struct Located {
    pub(super) key: Key,
    pub(super) area: Option<Circle>,
    /// Of a SPATEM, the node that accepted its first MAPEM.
    pub(super) map_origin: Option<NodeKey>,
}

pub(super) fn locate(
    table: &Table,
    (namespace, subject): (Namespace, Subject),
    site: &Site,
    decoded: &Decoded,
) -> Located {
    let key = |cell: Option<[i32; 2]>| Key {
        namespace: namespace.clone(),
        subject,
        number: hash(&(site.id, cell)),
    };
    if subject == Subject::Signal {
        let places = Vec::from_iter(site.intersections.iter().filter_map(|(it, _)| {
            let [own, any] = names(*it, decoded).map(|name| table.maps_with(&namespace, name));
            place(own, true).or_else(|| place(any, false))
        }));
        let area = places.iter().map(|(at, _)| Some(Circle::around(*at, 0))).fold(None, cover);
        let (cell, map_origin) = places.first().map(|(at, origin)| (cell_of(*at), *origin)).unzip();
        return Located { key: key(cell), area, map_origin };
    }
    let Some(at) = decoded.summary.position.map(Point::from).filter(|_| subject == Subject::Map)
    else {
        return Located { key: key(None), area: decoded.extent(), map_origin: None };
    };
    // A corrected reference point can lie in the next cell.
    let [row, column] = cell_of(at);
    let cells = [0, -1, 1].into_iter().flat_map(|up| [0, -1, 1].map(|it| [row + up, column + it]));
    let known = cells.map(|it| key(Some(it))).find(|key| {
        let area = table.get(key.id()).and_then(|it| it.record.current.area);
        area.is_some_and(|it| it.widened(SAME_PLACE_M).holds(at))
    });
    let key = known.unwrap_or_else(|| key(Some([row, column])));
    Located { key, area: decoded.extent(), map_origin: None }
}

/// The place and the origin of the latest MAPEM, a signed one if there is any. `None` if several senders disagree.
fn place<'a>(
    mut maps: impl Iterator<Item = (Point, &'a Version)> + Clone,
    of_one_station: bool,
) -> Option<(Point, NodeKey)> {
    let is_signed = |it: &Version| it.authority != Authority::Anyone;
    let (at, latest) = maps.clone().max_by_key(|(_, it)| (is_signed(it), it.rank))?;
    let sender = |it: &'a Version| (&it.message.publisher, &it.message.topic);
    let yields = |(other, it)| {
        is_signed(it) != is_signed(latest)
            || Circle::around(at, SAME_PLACE_M).holds(other)
            || of_one_station && sender(it) == sender(latest)
    };
    maps.all(yields).then_some((at, latest.message.id.node))
}

/// Whether the stored version stands for its repetition: until half of its time has passed.
pub(super) fn is_covered(version: &Version, stored: &Version, now: UnixMillis) -> bool {
    version.message.retain == stored.message.retain
        && version.valid_until.since(now) <= stored.valid_until.since(now) * 2
}

/// Whether what a radio has overheard is stored: only where this node would know another's version,
/// and knows none.
pub(super) fn takes_overheard(
    version: &Version,
    known: Option<&Record>,
    host: &dyn Host,
    now: UnixMillis,
) -> bool {
    version.area.is_some_and(|area| host.serves(host.node(), area))
        && known.is_none_or(|it| it.until <= now || it.current.account.is_overheard())
}

/// A repetition that is covered has the rank of the stored version.
/// An IVIM without a time stamp counts from when it was signed or accepted. An overheard one ranks
/// below all others, whatever it states.
pub(super) fn rank(
    (version, subject): (&Version, Subject),
    stored: Option<&Version>,
    now: UnixMillis,
) -> Rank {
    let is_overheard = version.account.is_overheard();
    let has_time = subject == Subject::Sign && !is_overheard;
    let [stated, unstamped] =
        if has_time { [version.rank.time, version.rank.renewed] } else { [0, 0] };
    let Some(stored) = stored else {
        return Rank { time: if stated == 0 { unstamped } else { stated }, ..version.rank };
    };
    let is_same =
        version.content == stored.content && is_overheard == stored.account.is_overheard();
    if is_same && is_covered(version, stored, now) {
        return stored.rank;
    }
    let is_corrected = |stated| {
        stored.rank.time > now.0 + WRONG_MS
            && (stored.accepted.0..=now.0 + RIGHT_MS).contains(&stated)
    };
    let time = match stated {
        _ if is_same => stored.rank.time,
        0 => unstamped.max(stored.rank.time + u64::from(stored.rank.is_end)),
        stated if is_corrected(stated) => stored.rank.time + 1,
        stated => stated,
    };
    Rank { time, renewed: version.rank.renewed.max(stored.rank.renewed + 1), ..version.rank }
}

/// Whether a retained message is a MAPEM or IVIM that was replaced, or an IVIM that is over.
pub fn is_outdated(v2x: &V2x, message: &Message, now: UnixMillis) -> bool {
    let is_site =
        [Subject::Sign, Subject::Map].iter().any(|it| v2x.stores(message.topic.as_str(), *it));
    let Some(draft) = is_site.then(|| v2x.draft_of(message, now)).flatten() else { return false };
    let until = draft.valid_until.or(message.expires_at).unwrap_or(message.stamp.wall() + DAY);
    let is_replaced = v2x.warnings.table.read().record(draft.id).is_some_and(|it| {
        it.current.content != draft.content && it.current.rank.time >= draft.rank.time
    });
    is_replaced || draft.key.subject == Subject::Sign && until <= now
}
