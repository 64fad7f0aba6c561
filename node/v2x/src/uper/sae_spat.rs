//! The SPaT of SAE J2735. It is ETSI's but for its time marks, of which 36111 means "unknown" since 2020.

#![allow(non_snake_case, reason = "the names are those of the standard")]

use c_its_parser::standards::dsrc_2_2_1::etsi_its_dsrc as dsrc;
use rasn::prelude::*;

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
    timing: Option<Timing>,
    speeds: Option<dsrc::AdvisorySpeedList>,
    regional: Option<dsrc::MovementEventRegional>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Timing {
    startTime: Option<TimeMark>,
    minEndTime: TimeMark,
    maxEndTime: Option<TimeMark>,
    likelyTime: Option<TimeMark>,
    confidence: Option<dsrc::TimeIntervalConfidence>,
    nextTime: Option<TimeMark>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(delegate, value("0..=36111"))]
pub(super) struct TimeMark(u16);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_end_is_decoded() {
        // maxEndTime is present; 1200 and 36111.
        let bits = (0b01000_u64 << 32 | 1_200 << 16 | 36_111) << 3;
        let timing: Timing = rasn::uper::decode(&bits.to_be_bytes()[3..]).unwrap();
        assert_eq!(
            (timing.minEndTime.0, timing.maxEndTime.map(|mark| mark.0)),
            (1_200, Some(36_111))
        );
    }
}
