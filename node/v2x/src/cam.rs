//! Encodes the CAM of a simulated vehicle.

use c_its_parser::standards::cam_1_4_1::cam_pdu_descriptions::{
    BasicContainer, BasicVehicleContainerHighFrequency, CAM, CamParameters, CoopAwareness,
    GenerationDeltaTime, HighFrequencyContainer,
};
use c_its_parser::standards::cdd_1_3_1_1::its_container as cdd;

use crate::Result;
use crate::summary::{ITS_EPOCH_MS, Kind, Summary};

const PROTOCOL_VERSION: u8 = 2;

pub(crate) fn encode(summary: &Summary) -> Result<Vec<u8>> {
    let units = |degrees: f64| (degrees * 1e7).round() as i32;
    let (lat, lon) =
        summary.position.map_or((900_000_001, 1_800_000_001), |it| (units(it.lat), units(it.lon)));
    let position = reference_position(lat, lon);
    let parameters = CamParameters::new(
        BasicContainer::new(cdd::StationType(summary.station_type.unwrap_or(0)), position),
        HighFrequencyContainer::basicVehicleContainerHighFrequency(motion(summary)),
        None,
        None,
    );
    let time = GenerationDeltaTime(summary.time.unwrap_or(0).wrapping_sub(ITS_EPOCH_MS) as u16);
    let station = cdd::StationID(summary.station_id.unwrap_or(0));
    let header = cdd::ItsPduHeader::new(PROTOCOL_VERSION, Kind::Cam as u8, station);
    rasn::uper::encode(&CAM::new(header, CoopAwareness::new(time, parameters)))
        .map_err(|error| error.kind.to_string())
}

pub(crate) fn reference_position(lat: i32, lon: i32) -> cdd::ReferencePosition {
    let unknown_axis = || cdd::SemiAxisLength(4_095);
    cdd::ReferencePosition::new(
        cdd::Latitude(lat),
        cdd::Longitude(lon),
        cdd::PosConfidenceEllipse::new(unknown_axis(), unknown_axis(), cdd::HeadingValue(3_601)),
        cdd::Altitude::new(cdd::AltitudeValue(800_001), cdd::AltitudeConfidence::unavailable),
    )
}

fn motion(summary: &Summary) -> BasicVehicleContainerHighFrequency {
    let heading = summary.heading.map_or(3_601, |it| (it.rem_euclid(360.0) * 10.0) as u16);
    let speed = summary.speed.map_or(16_383, |it| ((it * 100.0).round() as u16).min(16_382));
    BasicVehicleContainerHighFrequency::new(
        cdd::Heading::new(cdd::HeadingValue(heading), cdd::HeadingConfidence(127)),
        cdd::Speed::new(cdd::SpeedValue(speed), cdd::SpeedConfidence(127)),
        cdd::DriveDirection::unavailable,
        cdd::VehicleLength::new(
            cdd::VehicleLengthValue(1_023),
            cdd::VehicleLengthConfidenceIndication::unavailable,
        ),
        cdd::VehicleWidth(62),
        cdd::LongitudinalAcceleration::new(
            cdd::LongitudinalAccelerationValue(161),
            cdd::AccelerationConfidence(102),
        ),
        cdd::Curvature::new(cdd::CurvatureValue(1_023), cdd::CurvatureConfidence::unavailable),
        cdd::CurvatureCalculationMode::unavailable,
        cdd::YawRate::new(cdd::YawRateValue(32_767), cdd::YawRateConfidence::unavailable),
        None,
        None,
        None,
        None,
        None,
        None,
        None,
    )
}
