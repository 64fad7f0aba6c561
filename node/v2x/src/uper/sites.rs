//! The fields of the MAPEM, SPATEM and IVIM.

use c_its_parser::standards::cdd_2_2_1::etsi_its_cdd::{DeltaReferencePosition, ItsPduHeader};
use c_its_parser::standards::dsrc_2_2_1::etsi_its_dsrc::{
    IntersectionReferenceID, MapData, Position3D,
};
use c_its_parser::standards::ivim_2_2_1::ivi::{
    GeographicLocationContainer, IviContainer, PolygonalLine, Zone,
};
use verge_model::LatLon;

use super::fields::position_of;
use super::ivim::{Ivim, Management};
use super::ivim1;
use crate::site::{self, ROAD_SEGMENT, Site, intersection_id};
use crate::summary::{self, Decoded, Kind, Summary};

pub(super) fn of_spatem<'a>(
    header: Option<&ItsPduHeader>,
    ids: impl Iterator<Item = &'a IntersectionReferenceID>,
) -> Decoded {
    let site = Site::of_intersections(ids.map(|it| (id_of(it), None)), None);
    Decoded { site, ..Summary::new(Kind::Spatem, header.map(|it| it.station_id.0)).into() }
}

/// Its position is that of its first intersection or road segment.
pub(super) fn of_map(
    header: Option<&ItsPduHeader>,
    map: &MapData,
    longitude_shift: i32,
) -> Decoded {
    let at =
        |it: &Position3D| summary::position(it.lat.0, it.long.0.saturating_add(longitude_shift));
    let intersections = map.intersections.iter().flat_map(|all| &all.0);
    let segments = map.road_segments.iter().flat_map(|all| &all.0).map(|it| {
        let id = intersection_id(it.id.region.as_ref().map(|it| it.0), it.id.id.0);
        (id | ROAD_SEGMENT, at(&it.ref_point))
    });
    let all = intersections.map(|it| (id_of(&it.id), at(&it.ref_point))).chain(segments);
    let position = all.clone().next().and_then(|(_, at)| at);
    let summary =
        Summary { position, ..Summary::new(Kind::Mapem, header.map(|it| it.station_id.0)) };
    Decoded {
        site: Site::of_intersections(all, map.layer_id.as_ref().map(|it| it.0)),
        ..summary.into()
    }
}

pub(super) fn of_ivim(Ivim { header, ivi }: &Ivim) -> Decoded {
    let all = ivi.optional.iter().flat_map(|all| &all.0);
    let locations =
        all.filter_map(|it| if let IviContainer::glc(it) = it { Some(it) } else { None });
    of_sign(header, &ivi.mandatory, locations)
}

pub(super) fn of_ivim_v1(ivim1::Ivim { header, ivi }: &ivim1::Ivim) -> Decoded {
    let all = ivi.optional.iter().flatten();
    let locations =
        all.filter_map(|it| if let ivim1::Container::glc(it) = it { Some(it) } else { None });
    of_sign(header, &ivi.mandatory, locations)
}

pub(super) fn offset(it: &DeltaReferencePosition) -> (f64, f64) {
    site::offset(it.delta_latitude.0, it.delta_longitude.0)
}

fn id_of(it: &IntersectionReferenceID) -> u64 {
    intersection_id(it.region.as_ref().map(|it| it.0), it.id.0)
}

/// Its position is that of its first location container.
fn of_sign<'a>(
    header: &ItsPduHeader,
    management: &Management,
    locations: impl Iterator<Item = &'a GeographicLocationContainer>,
) -> Decoded {
    let mut zone = Vec::new();
    for location in locations {
        let start = position_of(&location.reference_position);
        let zones = location.parts.0.iter().flat_map(|it| &it.zone);
        zone.extend(start.into_iter().chain(zones.flat_map(|it| points(start, it))));
    }
    let [stamp, valid_to] = [&management.time_stamp, &management.valid_to]
        .map(|it| Some(summary::unix_time(it.as_ref()?.0)));
    let provider = &management.service_provider_id;
    let country =
        provider.country_code.0.iter().take(10).fold(0, |code, bit| code << 1 | u16::from(*bit));
    let site = u32::try_from(&management.ivi_identification_number.0).ok().map(|number| {
        let sign =
            Site::of_sign(country, provider.provider_identifier.0, number, management.ivi_status.0);
        Site { stamp, valid_to, ..sign }
    });
    let summary = Summary {
        time: stamp,
        position: zone.first().copied(),
        ..Summary::new(Kind::Ivim, Some(header.station_id.0))
    };
    Decoded { site, zone, ..summary.into() }
}

fn points(start: Option<LatLon>, zone: &Zone) -> Vec<LatLon> {
    let line = match zone {
        Zone::segment_carriagewayOrLane(it) => &it.line,
        Zone::segment_setOfLanes(it) => &it.line,
        Zone::area(line) => line,
        // It lies beside another zone.
        Zone::computedSegment(_) | _ => return Vec::new(),
    };
    match line {
        PolygonalLine::deltaPositions(all) => site::line(
            start,
            all.0.iter().map(|it| site::offset(it.delta_latitude.0, it.delta_longitude.0)),
        ),
        PolygonalLine::deltaPositionsWithAltitude(all) => {
            site::line(start, all.0.iter().map(offset))
        }
        PolygonalLine::absolutePositions(all) => {
            all.0.iter().filter_map(|it| summary::position(it.latitude.0, it.longitude.0)).collect()
        }
        PolygonalLine::absolutePositionsWithAltitude(all) => {
            all.0.iter().filter_map(|it| summary::position(it.latitude.0, it.longitude.0)).collect()
        }
        _ => Vec::new(),
    }
}
