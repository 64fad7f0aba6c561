//! The region in which a certificate is valid.

use verge_model::{Circle, LatLon};

use crate::oer::Reader;

#[derive(Debug, Clone)]
pub(crate) enum Region {
    Circle(Circle),
    /// The north-western and the south-eastern corner of each.
    Rectangles(Vec<(LatLon, LatLon)>),
    Polygon(Vec<LatLon>),
}

impl Region {
    /// The inner `None` stands for a list of countries, whose borders a node does not know.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Option<Self>> {
        Some(Some(match reader.choice()? {
            0 => Self::Circle(Circle::around(location(reader)?.into(), reader.fixed(2)? as u32)),
            1 => Self::Rectangles(reader.list(|it| location(it).zip(location(it)))?),
            2 => Self::Polygon(reader.list(location)?),
            3 => return reader.list(country).map(|_| None),
            _ => return None,
        }))
    }

    pub(crate) fn holds(&self, at: LatLon) -> bool {
        match self {
            Self::Circle(circle) => circle.holds(at.into()),
            Self::Rectangles(all) => all.iter().any(|(from, to)| {
                let east = |it: &LatLon| (it.lon - from.lon).rem_euclid(360.0);
                (to.lat..=from.lat).contains(&at.lat) && east(&at) <= east(to)
            }),
            Self::Polygon(corners) => {
                let is_crossed = |(a, b): &(&LatLon, &LatLon)| {
                    (a.lat > at.lat) != (b.lat > at.lat)
                        && at.lon < a.lon + (at.lat - a.lat) / (b.lat - a.lat) * (b.lon - a.lon)
                };
                corners.iter().zip(corners.iter().cycle().skip(1)).filter(is_crossed).count() % 2
                    == 1
            }
        }
    }
}

/// "Unknown" lies outside the range of degrees.
pub(crate) fn location(reader: &mut Reader<'_>) -> Option<LatLon> {
    let mut degrees = || reader.array().map(|it| f64::from(i32::from_be_bytes(it)) / 1e7);
    Some(LatLon { lat: degrees()?, lon: degrees()? })
}

fn country(reader: &mut Reader<'_>) -> Option<()> {
    match (reader.choice()?, reader.take(2)?) {
        (0, _) => Some(()),
        (1, _) => reader.list(Reader::byte).map(drop),
        (2, _) => reader.list(|it| it.byte().and(it.list(|it| it.take(2)))).map(drop),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shapes_hold_their_insides() {
        let at = |(lat, lon): (i16, i16)| LatLon { lat: lat.into(), lon: lon.into() };
        let triangle = Region::Polygon([(0, 0), (10, 0), (0, 10)].map(at).into());
        assert_eq!(
            [(2, 2), (6, 6), (2, -1)].map(|it| triangle.holds(at(it))),
            [true, false, false]
        );
        let pacific = Region::Rectangles(vec![(at((10, 170)), at((0, -170)))]);
        assert_eq!(
            [(5, -175), (5, 0), (11, 175)].map(|it| pacific.holds(at(it))),
            [true, false, false]
        );
    }
}
