//! The JSON envelope of Orange's its-client, in schema versions 1 and 2.
//!
//! The versions name some fields differently, so each field has a list of JSON pointers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;

use crate::Result;
use crate::summary::{self, Kind, Summary, Termination, Warning};

/// The container with the station type and the position.
const MANAGEMENT: &[&str] = &["/basic_container", "/management", "/management_container"];

/// The position within that container, or within the message.
const POSITION: &[&str] = &["/reference_position", "/event_position", "/intersections/0/ref_point"];

const SPEED: &[&str] = &[
    "/high_frequency_container/basic_vehicle_container_high_frequency/speed",
    "/high_frequency_container/speed",
    "/location/event_speed",
    "/location_container/event_speed",
    "/station_data_container/originating_vehicle_container/speed",
];

const HEADING: &[&str] = &[
    "/high_frequency_container/basic_vehicle_container_high_frequency/heading",
    "/high_frequency_container/heading",
    "/location/event_position_heading",
    "/location_container/event_position_heading",
    "/station_data_container/originating_vehicle_container/heading",
];

const EVENT_TYPE: &[&str] = &["/situation/event_type", "/situation_container/event_type"];

/// The validity of a DENM that states none, and the longest one, in seconds.
const VALIDITY_DEFAULT: u32 = 600;
const VALIDITY_MAX: u32 = 86_400;

pub(crate) struct Envelope {
    kind: Kind,
    json: Value,
}

impl Envelope {
    /// `None` if the payload is not a JSON object. No binary form begins like one.
    pub(crate) fn parse(payload: &[u8]) -> Result<Option<Self>> {
        let text = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
        if !text.trim_ascii_start().starts_with(b"{") {
            return Ok(None);
        }
        let json: Value = serde_json::from_slice(text).map_err(|it| format!("not JSON: {it}"))?;
        let name = first(&json, &["/message_type", "/type"]).and_then(Value::as_str);
        // Version 1 says "map" and "spat".
        let is_named = |kind: &Kind| {
            name == Some(kind.name())
                || name.is_some_and(|it| kind.name().strip_suffix("em") == Some(it))
        };
        match Kind::ALL.into_iter().find(is_named) {
            Some(kind) if json["message"].is_object() => Ok(Some(Self { kind, json })),
            Some(_) | None => Err("the JSON has no message of a known message_type".to_owned()),
        }
    }

    pub(crate) fn message(&self) -> &Value {
        &self.json["message"]
    }

    pub(crate) fn timestamp(&self) -> Option<u64> {
        self.json["timestamp"].as_u64()
    }

    /// The bytes of a message in the format `asn1/uper`.
    pub(crate) fn uper(&self) -> Result<Option<Vec<u8>>> {
        let text = self.message()["payload"].as_str();
        text.map(|it| BASE64.decode(it).map_err(|it| format!("message.payload: {it}"))).transpose()
    }

    pub(crate) fn summary(&self) -> Result<Summary> {
        let message = self.message();
        let management = first(message, MANAGEMENT).unwrap_or(message);
        let position = first(management, POSITION).and_then(|it| {
            summary::position(number(it, &["/latitude"])?, number(it, &["/longitude"])?)
        });
        let warning = (self.kind == Kind::Denm).then(|| {
            warning(message, management).ok_or("the DENM has no action_id or detection_time")
        });
        let reference_time = number(management, &["/reference_time"]).map(summary::unix_time);
        Ok(Summary {
            station_type: number(management, &["/station_type"]).and_then(summary::known),
            time: reference_time.or(self.timestamp()),
            position,
            speed: number(message, SPEED).and_then(summary::speed),
            heading: number(message, HEADING).and_then(summary::heading),
            warning: warning.transpose()?,
            ..Summary::new(self.kind, number(message, &["/station_id"]))
        })
    }
}

fn warning(message: &Value, management: &Value) -> Option<Warning> {
    let code = |name| number(first(message, EVENT_TYPE)?, &[name]).and_then(summary::known);
    let validity = number(management, &["/validity_duration"]);
    Some(Warning {
        originating_station_id: number(management, &["/action_id/originating_station_id"])?,
        sequence_number: number(management, &["/action_id/sequence_number"])?,
        detection_time: summary::unix_time(number(management, &["/detection_time"])?),
        validity_secs: validity.unwrap_or(VALIDITY_DEFAULT).min(VALIDITY_MAX),
        relevance_m: number(management, &["/awareness_distance", "/relevance_distance"])
            .and_then(summary::relevance),
        cause: code("/cause"),
        sub_cause: code("/subcause"),
        termination: number(management, &["/termination"]).map(|code: u8| match code {
            0 => Termination::Cancellation,
            _ => Termination::Negation,
        }),
    })
}

fn first<'a>(json: &'a Value, pointers: &[&str]) -> Option<&'a Value> {
    // `Value::pointer` allocates for every level.
    let follow = |path: &&str| {
        path.split('/').skip(1).try_fold(json, |json, key| match json {
            Value::Array(items) => items.get(key.parse::<usize>().ok()?),
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::String(_)
            | Value::Object(_) => json.get(key),
        })
    };
    pointers.iter().find_map(follow)
}

/// A whole number, bare or as the `value` of an object that also has its confidence.
fn number<T: TryFrom<i64>>(json: &Value, pointers: &[&str]) -> Option<T> {
    let found = first(json, pointers)?;
    let found = found.get("value").unwrap_or(found);
    let whole = found.as_i64().or_else(|| found.as_f64().map(|it| it.round() as i64));
    T::try_from(whole?).ok()
}
