//! The SPATEM of protocol version 1, in the manner of [`version1`](super::version1).

#![allow(non_snake_case, reason = "the names are those of the standard")]

use c_its_parser::standards::cdd_2_2_1::etsi_its_cdd::ItsPduHeader;
use c_its_parser::standards::dsrc_2_2_1::etsi_its_dsrc as dsrc;
use rasn::prelude::*;

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Spatem {
    pub(super) header: ItsPduHeader,
    pub(super) spat: Spat,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct Spat {
    timeStamp: Option<dsrc::MinuteOfTheYear>,
    name: Option<dsrc::DescriptiveName>,
    #[rasn(size("1..=32"))]
    pub(super) intersections: Vec<Intersection>,
    regional: Option<dsrc::SPATRegional>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct Intersection {
    name: Option<dsrc::DescriptiveName>,
    pub(super) id: dsrc::IntersectionReferenceID,
    revision: dsrc::MsgCount,
    status: dsrc::IntersectionStatusObject,
    moy: Option<dsrc::MinuteOfTheYear>,
    timeStamp: Option<dsrc::DSecond>,
    enabledLanes: Option<dsrc::EnabledLaneList>,
    #[rasn(size("1..=255"))]
    states: Vec<Movement>,
    maneuverAssistList: Option<dsrc::ManeuverAssistList>,
    regional: Option<dsrc::IntersectionStateRegional>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct Movement {
    movementName: Option<dsrc::DescriptiveName>,
    signalGroup: dsrc::SignalGroupID,
    #[rasn(size("1..=16"), identifier = "state-time-speed")]
    events: Vec<Event>,
    maneuverAssistList: Option<dsrc::ManeuverAssistList>,
    regional: Option<dsrc::MovementStateRegional>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct Event {
    eventState: dsrc::MovementPhaseState,
    timing: Option<dsrc::TimeChangeDetails>,
    #[rasn(size("1..=16"))]
    speeds: Option<Vec<AdvisorySpeed>>,
    regional: Option<dsrc::MovementEventRegional>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct AdvisorySpeed {
    #[rasn(identifier = "type")]
    kind: dsrc::AdvisorySpeedType,
    speed: Option<dsrc::SpeedAdvice>,
    #[rasn(value("1..=127"))]
    confidence: Option<u8>,
    distance: Option<dsrc::ZoneLength>,
    class: Option<dsrc::RestrictionClassID>,
    regional: Option<dsrc::AdvisorySpeedRegional>,
}
