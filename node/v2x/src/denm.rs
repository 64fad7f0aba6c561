//! Writes the DENMs by which an operator raises and withdraws warnings.

use serde_json::json;
use verge_model::LatLon;

use crate::envelope::Envelope;
use crate::error::{DecodeError, Result};
use crate::summary::{ITS_EPOCH_MS, RELEVANCE_M, VALIDITY_MAX, Warning};
use crate::vanetza::Vanetza;
use crate::{json, uper};

/// The station type of a roadside unit.
pub(crate) const ROADSIDE_UNIT: u8 = 15;

/// A DENM in the JSON of its-client, schema 2.2.0. Its reference time is its detection time, and its
/// relevance distance is rounded up to one of ETSI's.
///
/// # Errors
/// The distance or the validity is out of ETSI's range.
pub fn denm_json(warning: &Warning, position: LatLon) -> Result<Vec<u8>> {
    let (time, distance, (latitude, longitude)) = numbers(warning, position)?;
    let station = warning.originating_station_id;
    let mut management = json!({
        "action_id": {"originating_station_id": station, "sequence_number": warning.sequence_number},
        "detection_time": time,
        "reference_time": time,
        "event_position": {
            "latitude": latitude,
            "longitude": longitude,
            "position_confidence_ellipse": {"semi_major": 4_095, "semi_minor": 4_095, "semi_major_orientation": 3_601},
            "altitude": {"value": 800_001, "confidence": 15},
        },
        "validity_duration": warning.validity_secs,
        "station_type": ROADSIDE_UNIT,
    });
    if let Some(distance) = distance {
        management["awareness_distance"] = distance.into();
    }
    let event =
        json!({"cause": warning.cause.unwrap_or(0), "subcause": warning.sub_cause.unwrap_or(0)});
    let envelope = json!({
        "message_type": "denm",
        "version": "2.2.0",
        "source_uuid": "verge",
        "timestamp": warning.detection_time,
        "message": {
            "protocol_version": 2,
            "station_id": station,
            "management": management,
            "situation": {"information_quality": 0, "event_type": event},
        },
    });
    Ok(envelope.to_string().into())
}

/// The same DENM in UPER.
///
/// # Errors
/// As [`denm_json`], or this build lacks the feature `etsi`.
pub fn denm_uper(warning: &Warning, position: LatLon) -> Result<Vec<u8>> {
    uper::denm(warning, numbers(warning, position)?)
}

/// The negation of a DENM, in the same form but unsigned. It has the DENM's reference time, as
/// ETSI TS 103 831 asks.
///
/// # Errors
/// The payload is no DENM that this build reads.
pub fn negation(payload: &[u8]) -> Result<Vec<u8>> {
    let Some(json) = json::parse(payload)? else { return uper::negation(payload) };
    let json = match Envelope::of(&json)? {
        Some(envelope) => envelope.negation()?,
        None => Vanetza::of(&json)?.negation(),
    };
    Ok(json.to_string().into())
}

/// The time, the relevance distance and the position in ETSI's units.
pub(crate) type Numbers = (u64, Option<usize>, (i32, i32));

fn numbers(warning: &Warning, position: LatLon) -> Result<Numbers> {
    if warning.validity_secs > VALIDITY_MAX {
        return Err(DecodeError::Field("validity"));
    }
    let distance = |metres| {
        RELEVANCE_M
            .iter()
            .position(|it| *it >= metres)
            .ok_or(DecodeError::Field("relevance distance"))
    };
    let units = |degrees: f64| (degrees * 1e7).round() as i32;
    Ok((
        warning.detection_time.saturating_sub(ITS_EPOCH_MS),
        warning.relevance_m.map(distance).transpose()?,
        (units(position.lat), units(position.lon)),
    ))
}
