//! The IVIM of protocol version 1, in the manner of [`version1`](super::version1).

#![allow(non_snake_case, non_camel_case_types, reason = "the names are those of the standard")]

use c_its_parser::standards::cdd_2_2_1::etsi_its_cdd as cdd;
use c_its_parser::standards::ivim_2_2_1::{gdd, ivi};
use rasn::prelude::*;

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Ivim {
    pub(super) header: cdd::ItsPduHeader,
    pub(super) ivi: Structure,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Structure {
    pub(super) mandatory: super::ivim::Management,
    #[rasn(size("1..=8", extensible))]
    pub(super) optional: Option<Vec<Container>>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(choice, automatic_tags)]
#[non_exhaustive]
pub(super) enum Container {
    glc(ivi::GeographicLocationContainer),
    #[rasn(size("1..=16", extensible))]
    giv(Vec<Part>),
    rcc(ivi::RoadConfigurationContainer),
    tc(ivi::TextContainer),
    lac(ivi::LayoutContainer),
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct Part {
    detectionZoneIds: Option<ivi::ZoneIds>,
    #[rasn(identifier = "its-Rrid")]
    rrid: Option<Rrid>,
    relevanceZoneIds: Option<ivi::ZoneIds>,
    direction: Option<cdd::Direction>,
    driverAwarenessZoneIds: Option<ivi::ZoneIds>,
    minimumAwarenessTime: Option<u8>,
    applicableLanes: Option<ivi::LanePositions>,
    iviType: ivi::IviType,
    iviPurpose: Option<ivi::IviPurpose>,
    laneStatus: Option<ivi::LaneStatus>,
    vehicleCharacteristics: Option<ivi::VehicleCharacteristicsList>,
    driverCharacteristics: Option<ivi::DriverCharacteristics>,
    #[rasn(value("1..=4", extensible))]
    layoutId: Option<Integer>,
    #[rasn(value("1..=64", extensible))]
    preStoredlayoutId: Option<Integer>,
    #[rasn(size("1..=4", extensible))]
    roadSignCodes: Vec<RoadSign>,
    extraText: Option<ivi::ConstraintTextLines1>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(choice, automatic_tags)]
pub(super) enum Rrid {
    #[rasn(value("0..=127"))]
    content(u8),
    extension(Rrid2),
}

#[derive(AsnType, Decode, Encode)]
#[rasn(choice, automatic_tags)]
pub(super) enum Rrid2 {
    #[rasn(value("128..=16511"))]
    content(u16),
    extension(Rrid3),
}

#[derive(AsnType, Decode, Encode)]
#[rasn(choice, automatic_tags)]
pub(super) enum Rrid3 {
    #[rasn(value("16512..=2113663"))]
    content(u32),
    #[rasn(value("211664..=270549119", extensible))]
    extension(Integer),
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct RoadSign {
    #[rasn(value("1..=4", extensible))]
    layoutComponentId: Option<Integer>,
    code: Code,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(choice, automatic_tags)]
#[non_exhaustive]
pub(super) enum Code {
    viennaConvention(ivi::VcCode),
    iso14823(Pictogram),
    itisCodes(u16),
    anyCatalogue(Catalogue),
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Pictogram {
    pictogramCode: ivi::ISO14823CodePictogramCode,
    #[rasn(size("1..=8", extensible))]
    attributes: Option<Vec<Attribute>>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Catalogue {
    owner: cdd::Provider,
    version: u8,
    pictogramCode: u16,
    value: Option<u16>,
    unit: Option<ivi::RSCUnit>,
    #[rasn(size("1..=8", extensible))]
    attributes: Option<Vec<Attribute>>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(choice, automatic_tags)]
pub(super) enum Attribute {
    dtm(gdd::InternationalSignApplicablePeriod),
    edt(gdd::InternationalSignExemptedApplicablePeriod),
    dfl(gdd::InternationalSignDirectionalFlowOfLane),
    ved(gdd::InternationalSignApplicableVehicleDimensions),
    spe(gdd::InternationalSignSpeedLimits),
    roi(gdd::InternationalSignRateOfIncline),
    dbv(gdd::InternationalSignDistanceBetweenVehicles),
    ddd(Destinations),
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Destinations {
    #[rasn(value("1..=128"))]
    dcj: Option<u8>,
    #[rasn(value("1..=128"))]
    dcr: Option<u8>,
    #[rasn(value("1..=128"))]
    tpl: Option<u8>,
    #[rasn(size("1..=8", extensible))]
    ioList: Vec<Destination>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Destination {
    #[rasn(value("0..=7"))]
    drn: u8,
    #[rasn(size("1..=4", extensible))]
    dp: Option<Vec<Place>>,
    #[rasn(size("1..=4", extensible))]
    dr: Option<Vec<gdd::DestinationRoad>>,
    #[rasn(value("1..=999"))]
    rne: Option<u16>,
    #[rasn(value("1..=999"))]
    stnId: Option<u16>,
    stnText: Option<Utf8String>,
    dcp: Option<gdd::DistanceOrDuration>,
    ddp: Option<gdd::DistanceOrDuration>,
}

/// Its sign can have destinations again. `rasn` limits the depth.
#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Place {
    depType: gdd::DestinationType,
    depRSCode: Option<Pictogram>,
    depBlob: Option<OctetString>,
    #[rasn(value("1..=999"))]
    plnId: Option<u16>,
    plnText: Option<Utf8String>,
}
