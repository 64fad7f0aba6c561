//! Scopes: how far a publication travels, and from how far away a subscription receives.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::geo::LatLon;

/// Units of a [`Point`] in a degree.
const PER_DEGREE: f64 = 1e7;

/// Decimetres in a metre.
const PER_METRE: f64 = 10.0;

/// Greatest distance between two points on Earth, rounded up, in metres.
pub const RADIUS_M_MAX: u32 = 20_040_000;

/// Metres in a degree of latitude, rounded down: a lower bound for the distance of two latitudes.
const METRES_PER_LATITUDE: f64 = 111_000.0;

/// A WGS84 position in units of 1e-7 degree, about a centimetre: it can be compared, and has the
/// same bytes everywhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Point {
    lat: i32,
    lon: i32,
}

impl Point {
    #[must_use]
    pub fn degrees(self) -> LatLon {
        LatLon { lat: f64::from(self.lat) / PER_DEGREE, lon: f64::from(self.lon) / PER_DEGREE }
    }
}

impl From<LatLon> for Point {
    fn from(degrees: LatLon) -> Self {
        let units = |degrees: f64| (degrees * PER_DEGREE).round() as i32;
        Self { lat: units(degrees.lat), lon: units(degrees.lon) }
    }
}

impl FromStr for Point {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse::<LatLon>().map(Self::from)
    }
}

/// The places within some distance of one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Circle {
    centre: Point,
    /// Decimetres.
    radius: u32,
}

impl Circle {
    /// The places within `metres` of `centre`.
    #[must_use]
    pub fn around(centre: Point, metres: u32) -> Self {
        Self { centre, radius: metres.saturating_mul(10) }
    }

    #[must_use]
    pub fn centre(&self) -> Point {
        self.centre
    }

    /// Its radius, rounded up.
    #[must_use]
    pub fn metres(&self) -> u32 {
        self.radius.div_ceil(10)
    }

    /// The same circle with a radius that is greater by `metres`.
    #[must_use]
    pub fn widened(self, metres: u32) -> Self {
        Self { radius: self.radius.saturating_add(metres.saturating_mul(10)), ..self }
    }

    /// Whether the two have a place in common.
    #[must_use]
    pub fn touches(&self, other: &Self) -> bool {
        Self { radius: self.radius.saturating_add(other.radius), ..*self }.holds(other.centre)
    }

    /// Whether it holds a place.
    #[must_use]
    pub fn holds(&self, place: Point) -> bool {
        let (centre, place) = (self.centre.degrees(), place.degrees());
        let radius = f64::from(self.radius) / PER_METRE;
        // Most are told apart without trigonometry.
        (centre.lat - place.lat).abs() * METRES_PER_LATITUDE <= radius
            && centre.distance_m(place) <= radius
    }
}

/// `LAT,LON,METRES`.
impl FromStr for Circle {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wanted = || format!("'{text}' is not a circle; write LAT,LON,METRES");
        let (centre, metres) = text.rsplit_once(',').ok_or_else(wanted)?;
        let metres: f64 = metres.parse().map_err(|_| wanted())?;
        if !(metres > 0.0 && metres <= f64::from(RADIUS_M_MAX)) {
            return Err(format!("a radius of {metres} m is not above 0 and up to {RADIUS_M_MAX}"));
        }
        let radius = (metres * PER_METRE).ceil() as u32;
        Ok(Self { centre: centre.parse().map_err(|_| wanted())?, radius })
    }
}

/// How far a publication goes.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize,
)]
pub enum Reach {
    /// To the whole mesh.
    #[default]
    Mesh,
    /// To nodes of the region it was published in.
    Region,
    /// To the node it was published at.
    Node,
    /// To nodes within so many metres of where it was published, and the node it was published at.
    Radius(u32),
}

/// How far a publication goes, and from where, as far as the message itself does not say.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize,
)]
pub struct Extent {
    /// How far.
    pub reach: Reach,
    /// Where its client was, if it did not say so with the message.
    pub position: Option<Point>,
}

impl Extent {
    /// Whether it says nothing that is not so without it.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_circle_holds_what_is_within_its_radius() {
        let circle: Circle = "48.0,11.5,1000".parse().unwrap();
        let holds = |text: &str| circle.holds(text.parse().unwrap());
        assert!(holds("48.0,11.5") && holds("48.0089,11.5") && holds("48.0,11.5134"));
        assert!(!holds("48.0091,11.5") && !holds("48.0,11.5136") && !holds("-48.0,11.5"));
        // Over the date line.
        let circle: Circle = "0,179.999,1000".parse().unwrap();
        assert!(circle.holds("0,-179.999".parse().unwrap()));
        let all: Circle = format!("90,0,{RADIUS_M_MAX}").parse().unwrap();
        assert!(all.holds("-90,0".parse().unwrap()));
        let same = Circle::around("48.0,11.5".parse().unwrap(), 1_000);
        assert_eq!(same, "48,11.5,1000.0".parse().unwrap());
    }

    #[test]
    fn what_is_no_circle_is_refused() {
        for text in [
            "",
            ",",
            "1,2",
            "1,2,",
            "1,2,x",
            "1,2,0",
            "1,2,-1",
            "1,2,NaN",
            "1,2,inf",
            "91,2,3",
            "1,181,3",
            "1,2,3,4",
            "1,2,20040001",
            "x,2,3",
        ] {
            assert!(text.parse::<Circle>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_point_keeps_its_degrees() {
        let point: Point = "48.1234567,-11.5".parse().unwrap();
        let degrees = point.degrees();
        assert!((degrees.lat - 48.123_456_7).abs() < 1e-7 && (degrees.lon + 11.5).abs() < 1e-7);
        assert_eq!(Point::from(degrees), point);
    }
}
