//! V2X messages, in UPER or JSON.

use verge_v2x::{Decoded, Termination};

use super::{Call, Function, function as f};
use crate::value::Value;
use crate::{Result, codec};

/// What decoding a byte takes from the budget: a bit can become a field.
const COST_OF_BYTE: usize = 64;

pub(super) const TABLE: &[Function] = &[
    f("etsi_decode", 1..=1, |a| codec::from_json(verge_v2x::to_json(&payload(a)?)?.as_bytes())),
    f("v2x", 1..=1, |a| {
        let payload = payload(a)?;
        verge_v2x::decode(&payload, a.now).map(|it| fields(&it)).or_else(|cause| {
            let header = verge_v2x::Header::of_opaque(&payload).ok_or_else(|| cause.to_string())?;
            Ok(Value::object([("type", header.name.into())]))
        })
    }),
];

/// The argument as bytes. An envelope may have been parsed already.
fn payload(call: &Call<'_>) -> Result<bytes::Bytes> {
    let bytes = if let Value::Map(_) = call[0] { call[0].text() } else { call[0].bytes()?.clone() };
    call.spend(bytes.len().min(verge_v2x::PAYLOAD_BYTES_MAX) * COST_OF_BYTE).map(|()| bytes)
}

fn fields(message: &Decoded) -> Value {
    let summary = &message.summary;
    let float = |number: Option<f64>| number.map_or(Value::Undefined, Value::Float);
    let mut all = vec![
        ("type", message.type_name().into()),
        ("station_id", summary.station_id.into()),
        ("station_type", summary.station_type.into()),
        ("time", summary.time.into()),
        ("lat", float(summary.position.map(|it| it.lat))),
        ("lon", float(summary.position.map(|it| it.lon))),
        ("speed", float(summary.speed)),
        ("heading", float(summary.heading)),
    ];
    if let Some(warning) = summary.warning {
        all.extend([
            ("cause", warning.cause.into()),
            ("sub_cause", warning.sub_cause.into()),
            ("validity", warning.validity_secs.into()),
            ("relevance_distance", warning.relevance_m.into()),
            ("originating_station_id", warning.originating_station_id.into()),
            ("sequence_number", warning.sequence_number.into()),
            ("detection_time", warning.detection_time.into()),
            ("termination", warning.termination.map(Termination::name).into()),
        ]);
    }
    Value::object(all.into_iter().filter(|(_, value)| *value != Value::Undefined))
}
