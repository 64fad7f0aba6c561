//! The CAM and DENM of protocol version 1: EN 302 637-2 V1.3.2 and EN 302 637-3 V1.2.2.
//!
//! Here are the types that differ from version 2, and those that contain them. `non_exhaustive` is
//! ASN.1's extension marker, and the names are ASN.1's, since JSON shows them.

#![allow(non_snake_case, non_camel_case_types, reason = "the names are those of the standard")]

use c_its_parser::standards::cam_1_4_1::cam_pdu_descriptions as cam;
use c_its_parser::standards::cdd_1_3_1_1::its_container as cdd;
use c_its_parser::standards::denm_1_3_1::denm_pdu_descriptions as denm;
use rasn::prelude::*;

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Cam {
    pub(super) header: cdd::ItsPduHeader,
    pub(super) cam: CoopAwareness,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct CoopAwareness {
    pub(super) generationDeltaTime: u16,
    pub(super) camParameters: CamParameters,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct CamParameters {
    pub(super) basicContainer: cam::BasicContainer,
    pub(super) highFrequencyContainer: HighFrequency,
    lowFrequencyContainer: Option<cam::LowFrequencyContainer>,
    specialVehicleContainer: Option<SpecialVehicle>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(choice, automatic_tags)]
#[non_exhaustive]
pub(super) enum HighFrequency {
    basicVehicleContainerHighFrequency(Vehicle),
    rsuContainerHighFrequency(RoadsideUnit),
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Vehicle {
    pub(super) heading: cdd::Heading,
    pub(super) speed: cdd::Speed,
    driveDirection: cdd::DriveDirection,
    vehicleLength: cdd::VehicleLength,
    vehicleWidth: cdd::VehicleWidth,
    longitudinalAcceleration: cdd::LongitudinalAcceleration,
    curvature: Curvature,
    curvatureCalculationMode: cdd::CurvatureCalculationMode,
    yawRate: cdd::YawRate,
    accelerationControl: Option<cdd::AccelerationControl>,
    lanePosition: Option<cdd::LanePosition>,
    steeringWheelAngle: Option<cdd::SteeringWheelAngle>,
    lateralAcceleration: Option<cdd::LateralAcceleration>,
    verticalAcceleration: Option<cdd::VerticalAcceleration>,
    performanceClass: Option<cdd::PerformanceClass>,
    cenDsrcTollingZone: Option<TollingZone>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Curvature {
    #[rasn(value("-30000..=30001"))]
    curvatureValue: i32,
    curvatureConfidence: cdd::CurvatureConfidence,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct TollingZone {
    protectedZoneLatitude: cdd::Latitude,
    protectedZoneLongitude: cdd::Longitude,
    cenDsrcTollingZoneID: Option<cdd::CenDsrcTollingZoneID>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct RoadsideUnit {
    #[rasn(size("1..=16"))]
    protectedCommunicationZonesRSU: Option<Vec<ProtectedZone>>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct ProtectedZone {
    protectedZoneType: cdd::ProtectedZoneType,
    expiryTime: Option<cdd::TimestampIts>,
    protectedZoneLatitude: cdd::Latitude,
    protectedZoneLongitude: cdd::Longitude,
    protectedZoneRadius: Option<cdd::ProtectedZoneRadius>,
    protectedZoneID: Option<cdd::ProtectedZoneID>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(choice, automatic_tags)]
#[non_exhaustive]
pub(super) enum SpecialVehicle {
    publicTransportContainer(cam::PublicTransportContainer),
    specialTransportContainer(cam::SpecialTransportContainer),
    dangerousGoodsContainer(cam::DangerousGoodsContainer),
    roadWorksContainerBasic(RoadWorksBasic),
    rescueContainer(cam::RescueContainer),
    emergencyContainer(Emergency),
    safetyCarContainer(SafetyCar),
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct RoadWorksBasic {
    roadworksSubCauseCode: Option<u8>,
    lightBarSirenInUse: cdd::LightBarSirenInUse,
    closedLanes: Option<ClosedLanes>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct ClosedLanes {
    hardShoulderStatus: Option<cdd::HardShoulderStatus>,
    #[rasn(size("1..=14"))]
    drivingLaneStatus: BitString,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Emergency {
    lightBarSirenInUse: cdd::LightBarSirenInUse,
    incidentIndication: Option<CauseCode>,
    emergencyPriority: Option<cdd::EmergencyPriority>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct SafetyCar {
    lightBarSirenInUse: cdd::LightBarSirenInUse,
    incidentIndication: Option<CauseCode>,
    trafficRule: Option<cdd::TrafficRule>,
    speedLimit: Option<cdd::SpeedLimit>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct CauseCode {
    pub(super) causeCode: u8,
    pub(super) subCauseCode: u8,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Denm {
    pub(super) header: cdd::ItsPduHeader,
    pub(super) denm: Notification,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Notification {
    pub(super) management: denm::ManagementContainer,
    pub(super) situation: Option<Situation>,
    pub(super) location: Option<denm::LocationContainer>,
    alacarte: Option<Alacarte>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct Situation {
    informationQuality: cdd::InformationQuality,
    pub(super) eventType: CauseCode,
    linkedCause: Option<CauseCode>,
    pub(super) eventHistory: Option<cdd::EventHistory>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct Alacarte {
    lanePosition: Option<cdd::LanePosition>,
    impactReduction: Option<denm::ImpactReductionContainer>,
    externalTemperature: Option<cdd::Temperature>,
    roadWorks: Option<RoadWorks>,
    positioningSolution: Option<cdd::PositioningSolutionType>,
    stationaryVehicle: Option<StationaryVehicle>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct RoadWorks {
    lightBarSirenInUse: Option<cdd::LightBarSirenInUse>,
    closedLanes: Option<ClosedLanes>,
    restriction: Option<cdd::RestrictedTypes>,
    speedLimit: Option<cdd::SpeedLimit>,
    incidentIndication: Option<CauseCode>,
    recommendedPath: Option<cdd::ItineraryPath>,
    startingPointSpeedLimit: Option<cdd::DeltaReferencePosition>,
    trafficFlowRule: Option<cdd::TrafficRule>,
    referenceDenms: Option<denm::ReferenceDenms>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct StationaryVehicle {
    stationarySince: Option<cdd::StationarySince>,
    stationaryCause: Option<CauseCode>,
    carryingDangerousGoods: Option<DangerousGoods>,
    numberOfOccupants: Option<cdd::NumberOfOccupants>,
    vehicleIdentification: Option<cdd::VehicleIdentification>,
    energyStorageType: Option<cdd::EnergyStorageType>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct DangerousGoods {
    dangerousGoodsType: cdd::DangerousGoodsBasic,
    #[rasn(value("0..=9999"))]
    unNumber: u16,
    elevatedTemperature: bool,
    tunnelsRestricted: bool,
    limitedQuantity: bool,
    #[rasn(size("1..=24"))]
    emergencyActionCode: Option<Ia5String>,
    #[rasn(size("1..=24"))]
    phoneNumber: Option<Ia5String>,
    companyName: Option<Utf8String>,
}
