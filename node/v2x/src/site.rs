//! What a MAPEM, SPATEM or IVIM describes, and the zones of messages.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use verge_model::{Circle, LatLon, Point};

/// Most intersections of a message, as in the standard.
const INTERSECTIONS_MAX: usize = 32;

/// The largest offset of a point from the one before, in degrees. ETSI's "unavailable" is above it.
const OFFSET_MAX: f64 = 0.013_107_15;

/// Sets the id of a road segment apart from that of an intersection.
pub(crate) const ROAD_SEGMENT: u64 = 1 << 33;

/// An intersection, a road segment or a road sign.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Site {
    /// Messages of one type and id replace each other.
    pub id: u64,
    /// A hash of the message without headers or envelope, which its repetitions share.
    pub content: u64,
    /// The ids of its intersections, and for a MAPEM their positions.
    pub intersections: Vec<(u64, Option<Point>)>,
    /// When an IVIM was generated, in milliseconds since 1970.
    pub stamp: Option<u64>,
    /// When an IVIM ends.
    pub valid_to: Option<u64>,
    /// Whether an IVIM is a cancellation or a negation.
    pub is_end: bool,
}

impl Site {
    /// A large MAPEM comes in several layers.
    pub(crate) fn of_intersections(
        all: impl Iterator<Item = (u64, Option<LatLon>)>,
        layer: Option<u8>,
    ) -> Option<Self> {
        let all = all.take(INTERSECTIONS_MAX).map(|(id, at)| (id, at.map(Point::from)));
        let intersections = Vec::from_iter(all);
        // A message replaces only one with the same intersections, in any order.
        let ids = BTreeSet::from_iter(intersections.iter().map(|it| it.0));
        let id = ids.into_iter().reduce(|all, it| all.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ it)?;
        let id = id ^ u64::from(layer.unwrap_or(0)) << 40;
        Some(Self { id, intersections, ..Self::default() })
    }

    pub(crate) fn of_sign(country: u16, provider: u16, number: u32, status: u8) -> Self {
        let id = u64::from(country) << 48 | u64::from(provider) << 32 | u64::from(number);
        Self { id, is_end: matches!(status, 2 | 3), ..Self::default() }
    }

    /// The service provider of a road sign as a certificate has it: 10 bits of country, and 14 of issuer.
    #[must_use]
    pub fn provider(&self) -> u32 {
        ((self.id >> 48) as u32) << 14 | u32::from((self.id >> 32) as u16)
    }

    pub(crate) fn with_content(self, message: &(impl Hash + ?Sized)) -> Self {
        let mut hasher = DefaultHasher::new();
        message.hash(&mut hasher);
        Self { content: hasher.finish(), ..self }
    }
}

/// An id is unique within a region.
pub(crate) fn intersection_id(region: Option<u16>, id: u16) -> u64 {
    u64::from(region.unwrap_or(0)) << 16 | u64::from(id)
}

/// The points of a line, each given as its offset in degrees from the one before.
pub(crate) fn line(
    start: Option<LatLon>,
    offsets: impl Iterator<Item = (f64, f64)>,
) -> Vec<LatLon> {
    let known = offsets.filter(|(lat, lon)| lat.abs().max(lon.abs()) < OFFSET_MAX);
    let next = |last: &mut Option<LatLon>, (lat, lon)| {
        *last = last.and_then(|it| LatLon::new(it.lat + lat, wrapped(it.lon + lon)).ok());
        *last
    };
    known.scan(start, next).collect()
}

/// An offset in degrees, from tenths of a microdegree.
pub(crate) fn offset(lat: i32, lon: i32) -> (f64, f64) {
    (f64::from(lat) / 1e7, f64::from(lon) / 1e7)
}

/// A circle around the middle of some points that holds them all.
pub(crate) fn enclosing(points: impl Iterator<Item = LatLon> + Clone) -> Option<Circle> {
    let first = points.clone().next()?;
    let middle = |offset: &dyn Fn(LatLon) -> f64| {
        let all = points.clone().map(offset);
        f64::midpoint(all.clone().fold(0.0, f64::min), all.fold(0.0, f64::max))
    };
    let centre = LatLon {
        lat: first.lat + middle(&|it| it.lat - first.lat),
        lon: wrapped(first.lon + middle(&|it| wrapped(it.lon - first.lon))),
    };
    let metres = points.map(|it| it.distance_m(centre)).fold(0.0, f64::max);
    Some(Circle::around(centre.into(), metres.ceil() as u32))
}

fn wrapped(lon: f64) -> f64 {
    if lon.abs() > 180.0 { lon - 360.0_f64.copysign(lon) } else { lon }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_across_the_date_line_is_as_small_as_elsewhere() {
        let radius = |lon| {
            let start = LatLon { lat: 0.0, lon };
            let offsets = [(0, 100_000), (131_072, 131_072), (0, 100_000)];
            let points = line(Some(start), offsets.into_iter().map(|(lat, lon)| offset(lat, lon)));
            let circle = enclosing(points.iter().copied().chain([start])).unwrap();
            assert!(points.iter().all(|it| circle.holds((*it).into())));
            circle.metres()
        };
        assert_eq!([radius(11.0), radius(179.995)], [1_112; 2]);
    }
}
