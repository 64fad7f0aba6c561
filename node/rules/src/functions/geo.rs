//! Positions, as latitude and longitude in degrees.

use verge_model::LatLon;

use super::{Call, Function, function as f};
use crate::Result;
use crate::value::Value;

pub(super) const TABLE: &[Function] = &[
    f("geo_distance", 4..=4, |a| {
        Value::finite(position(&a[0], &a[1])?.distance_m(position(&a[2], &a[3])?))
    }),
    f("geo_within", 3..=3, within),
    f("geo_quadkey", 3..=3, |a| {
        let depth = u8::try_from(a[2].int()?).ok().filter(|depth| (1..=23).contains(depth));
        let depth = depth.ok_or("the depth is 1 to 23")?;
        let digits = position(&a[0], &a[1])?.quadkey(depth);
        Ok(digits.map(|digit| b'0' + digit).collect::<Vec<u8>>().into())
    }),
];

fn position(lat: &Value, lon: &Value) -> Result<LatLon> {
    LatLon::new(lat.float()?, lon.float()?)
}

/// Whether a position lies in a polygon of `[lat, lon]` corners. Edges are straight in degrees,
/// and must not cross the 180th meridian.
fn within(call: &Call<'_>) -> Result<Value> {
    let corner = |corner: &Value| match corner.array()? {
        [lat, lon] => position(lat, lon),
        _ => Err("a corner is [lat, lon]".to_owned()),
    };
    let corners: Vec<LatLon> = call[2].array()?.iter().map(corner).collect::<Result<_>>()?;
    if corners.len() < 3 {
        return Err("a polygon has at least three corners".to_owned());
    }
    let point = position(&call[0], &call[1])?;
    // A ray from a point inside crosses an odd number of edges.
    let crosses = |(a, b): &(&LatLon, &LatLon)| {
        (a.lat > point.lat) != (b.lat > point.lat)
            && point.lon < a.lon + (point.lat - a.lat) / (b.lat - a.lat) * (b.lon - a.lon)
    };
    Ok((corners.iter().zip(corners.iter().cycle().skip(1)).filter(crosses).count() % 2 == 1).into())
}
