//! Finds records by place. Areas are boxes in space, which has no seam at the poles or the date line.

use rstar::primitives::{GeomWithData, Rectangle};
use rstar::{AABB, RTree};
use verge_model::Circle;
use verge_model::geo::EARTH_RADIUS_M;

use super::record::Id;

#[derive(Debug, Default)]
pub(super) struct PlaceIndex(RTree<GeomWithData<Rectangle<[f64; 3]>, Id>>);

impl PlaceIndex {
    pub(super) fn insert(&mut self, id: Id, area: Circle) {
        self.0.insert(GeomWithData::new(bounds(area).into(), id));
    }

    pub(super) fn remove(&mut self, id: Id, area: Circle) {
        self.0.remove(&GeomWithData::new(bounds(area).into(), id));
    }

    /// Every record that touches an area, and some near it.
    pub(super) fn around(&self, area: Circle) -> impl Iterator<Item = Id> {
        self.0.locate_in_envelope_intersecting(bounds(area)).map(|it| it.data)
    }
}

fn bounds(area: Circle) -> AABB<[f64; 3]> {
    let at = area.centre().degrees();
    let ((up, out), (east, front)) = (at.lat.to_radians().sin_cos(), at.lon.to_radians().sin_cos());
    let centre = [out * front, out * east, up].map(|it| it * EARTH_RADIUS_M);
    let radius = f64::from(area.metres()) + 1.0;
    AABB::from_corners(centre.map(|it| it - radius), centre.map(|it| it + radius))
}
