//! Encodes DENMs with the types of release 1. Every version has the same management container.

use c_its_parser::standards::cdd_1_3_1_1::its_container as cdd;
use c_its_parser::standards::denm_1_3_1::denm_pdu_descriptions::{
    DENM, DecentralizedEnvironmentalNotificationMessage as Notification, LocationContainer,
    ManagementContainer, SituationContainer, Termination,
};
use rasn::prelude::*;

use super::{Frame, guarded, leading, malformed};
use crate::cam::reference_position;
use crate::denm::{Numbers, ROADSIDE_UNIT};
use crate::error::Result;
use crate::summary::{Kind, Warning};

/// The start of a DENM.
#[derive(AsnType, Decode)]
#[rasn(automatic_tags)]
struct Head {
    header: cdd::ItsPduHeader,
    /// Which of the other three containers follow.
    #[rasn(value("0..=7"))]
    _containers: u8,
    management: ManagementContainer,
}

pub(crate) fn denm(warning: &Warning, (time, distance, (lat, lon)): Numbers) -> Result<Vec<u8>> {
    let station = || cdd::StationID(warning.originating_station_id);
    let management = ManagementContainer::new(
        cdd::ActionID::new(station(), cdd::SequenceNumber(warning.sequence_number)),
        cdd::TimestampIts(time),
        cdd::TimestampIts(time),
        None,
        reference_position(lat, lon),
        distance.and_then(cdd::RelevanceDistance::from_enumeration_index),
        None,
        cdd::ValidityDuration(warning.validity_secs),
        None,
        cdd::StationType(ROADSIDE_UNIT),
    );
    let event = cdd::CauseCode::new(
        cdd::CauseCodeType(warning.cause.unwrap_or(0)),
        cdd::SubCauseCodeType(warning.sub_cause.unwrap_or(0)),
    );
    let situation = SituationContainer::new(cdd::InformationQuality(0), event, None, None);
    // Release 2 asks for a location beside a situation.
    let location =
        LocationContainer::new(None, None, cdd::Traces(vec![cdd::PathHistory(Vec::new())]), None);
    let header = cdd::ItsPduHeader::new(2, Kind::Denm as u8, station());
    encode(header, Notification::new(management, Some(situation), Some(location), None))
}

pub(crate) fn negation(payload: &[u8]) -> Result<Vec<u8>> {
    guarded(|| {
        let frame = Frame::of(payload)?;
        let Head { header, mut management, .. } = leading(frame.message)?.0;
        management.termination = Some(Termination::isNegation);
        Ok(frame.around(&encode(header, Notification::new(management, None, None, None))?))
    })
}

fn encode(header: cdd::ItsPduHeader, notification: Notification) -> Result<Vec<u8>> {
    rasn::uper::encode(&DENM::new(header, notification)).map_err(|error| malformed(error.kind))
}
