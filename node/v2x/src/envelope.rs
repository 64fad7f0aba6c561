//! The JSON envelope of Orange's its-client, in schema versions 1 and 2.
//!
//! The versions name some fields differently, so each field has a list of JSON pointers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use verge_model::LatLon;

use crate::error::{DecodeError, Result};
use crate::json::{self, first, items, number};
use crate::site::{self, Site};
use crate::summary::{self, Decoded, Kind, LEAP_MS, Summary, Warning};
use crate::uper;

/// The container with the station type and the position.
const MANAGEMENT: &[&str] = &["/basic_container", "/management", "/management_container"];

/// The position within that container, or within the message.
const POSITION: &[&str] = &["/reference_position", "/event_position", "/intersections/0/ref_point"];

const SPEED: &[&str] = &[
    "/high_frequency_container/basic_vehicle_container_high_frequency/speed",
    "/high_frequency_container/speed",
    "/location/event_speed",
    "/location_container/event_speed/speed_value",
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

const EVENT_ZONE: &[&str] = &[
    "/situation/event_zone",
    "/situation_container/event_zone",
    "/situation_container/event_history",
];

/// The newest major version of the schemas.
const SCHEMA_MAX: u64 = 2;

/// How far the time of a new message may be from that of its envelope.
const WRAPPED_WITHIN_MS: u64 = 500;

pub(crate) struct Envelope<'a> {
    kind: Kind,
    json: &'a Value,
}

impl<'a> Envelope<'a> {
    /// `None` for other JSON.
    pub(crate) fn of(json: &'a Value) -> Result<Option<Self>> {
        if !json["message"].is_object() {
            return Ok(None);
        }
        let name = first(json, &["/message_type", "/type"]).and_then(Value::as_str);
        // Version 1 says "map" and "spat".
        let is_named = |kind: &Kind| {
            name == Some(kind.name())
                || name.is_some_and(|it| kind.name().strip_suffix("em") == Some(it))
        };
        let kind =
            Kind::ALL.into_iter().find(is_named).ok_or(DecodeError::Field("message_type"))?;
        match json["version"].as_str().and_then(|it| it.split('.').next()?.parse().ok()) {
            Some(major) if major > SCHEMA_MAX => Err(DecodeError::Version(major)),
            Some(_) | None => Ok(Some(Self { kind, json })),
        }
    }

    /// The Java, Rust and Swift SDKs count no leap seconds. That shows in a message whose time is
    /// just so much before its envelope's.
    pub(crate) fn decode(&self, now: u64) -> Result<Decoded> {
        let mut decoded = match self.uper()? {
            Some(bytes) => uper::decode(&bytes, self.timestamp().unwrap_or(now))?,
            None => {
                let summary = self.summary()?;
                Decoded { site: self.site(), zone: self.zone(summary.position), ..summary.into() }
            }
        };
        let Summary { time, warning, .. } = &mut decoded.summary;
        if let (Some(time), Some(sent)) = (time, self.timestamp())
            && (*time + LEAP_MS).abs_diff(sent) <= WRAPPED_WITHIN_MS
        {
            *time += LEAP_MS;
            warning.iter_mut().for_each(|it| it.detection_time += LEAP_MS);
        }
        Ok(decoded)
    }

    pub(crate) fn to_json(&self) -> Result<String> {
        self.uper()?.map_or_else(|| Ok(self.message().to_string()), |bytes| uper::to_json(&bytes))
    }

    /// The negation of a DENM. It has the same times, so the envelope keeps its own too.
    pub(crate) fn negation(&self) -> Result<Value> {
        let mut json = self.json.clone();
        let message = &mut json["message"];
        match self.uper()? {
            Some(bytes) => message["payload"] = BASE64.encode(uper::negation(&bytes)?).into(),
            None => json::change(message, &["management", "management_container"], |it| {
                it["termination"] = 1.into()
            }),
        }
        Ok(json)
    }

    fn zone(&self, start: Option<LatLon>) -> Vec<LatLon> {
        let offsets = items(self.message(), EVENT_ZONE).filter_map(|it| {
            let it = &it["event_position"];
            Some(site::offset(
                number(it, &["/delta_latitude"])?,
                number(it, &["/delta_longitude"])?,
            ))
        });
        site::line(start, offsets)
    }

    /// its-client has no schema for the IVIM.
    fn site(&self) -> Option<Site> {
        let message = self.message();
        match self.kind {
            Kind::Mapem | Kind::Spatem => json::intersections(message, position),
            Kind::Denm | Kind::Cam | Kind::Cpm | Kind::Ivim => None,
        }
    }

    fn message(&self) -> &Value {
        &self.json["message"]
    }

    fn timestamp(&self) -> Option<u64> {
        number(self.json, &["/timestamp"])
    }

    /// The bytes of a message in the format `asn1/uper`.
    fn uper(&self) -> Result<Option<Vec<u8>>> {
        let text = self.message()["payload"].as_str();
        text.map(|it| BASE64.decode(it).map_err(|_| DecodeError::Field("payload"))).transpose()
    }

    fn summary(&self) -> Result<Summary> {
        let message = self.message();
        let management = first(message, MANAGEMENT).unwrap_or(message);
        let position = first(management, POSITION).and_then(position);
        let warning = (self.kind == Kind::Denm).then(|| {
            warning(message, management).ok_or(DecodeError::Field("action_id or detection_time"))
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

fn position(json: &Value) -> Option<LatLon> {
    summary::position(number(json, &["/latitude"])?, number(json, &["/longitude"])?)
}

fn warning(message: &Value, management: &Value) -> Option<Warning> {
    let code = |name| number(first(message, EVENT_TYPE)?, &[name]).and_then(summary::known);
    let validity = number(management, &["/validity_duration"]);
    Some(Warning {
        originating_station_id: number(management, &["/action_id/originating_station_id"])?,
        sequence_number: number(management, &["/action_id/sequence_number"])?,
        detection_time: summary::unix_time(number(management, &["/detection_time"])?),
        validity_secs: summary::validity(validity),
        relevance_m: number(management, &["/awareness_distance", "/relevance_distance"])
            .and_then(summary::relevance),
        cause: code("/cause"),
        sub_cause: code("/subcause"),
        termination: number(management, &["/termination"]).map(summary::termination),
    })
}
