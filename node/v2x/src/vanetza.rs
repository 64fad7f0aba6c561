//! The JSON of Vanetza-NAP: ASN.1's names of release 1 or 2, with degrees, metres and seconds.
//!
//! Its `out` topics have the message under `fields`, and its `in` topics only the part after the header.
//! Earlier versions also have a flat CAM. "Unavailable" keeps ETSI's number, and so is out of range.

use serde_json::Value;
use verge_model::LatLon;

use crate::error::{DecodeError, Result};
use crate::json::{self, first, items, number};
use crate::site::{self, Site};
use crate::summary::{self, Decoded, ITS_EPOCH_MS, Kind, Summary, Warning};

const BODY: &[&str] = &["/cam", "/denm", "/cpm", "/payload", "/spat", "/map", "/ivi"];

/// The fields by which the type of a body shows.
const MARKS: [(Kind, &[&str]); 6] = [
    (Kind::Cam, &["/camParameters", "/semiMajorConf"]),
    (Kind::Denm, &["/management/eventPosition"]),
    (Kind::Cpm, &["/cpmParameters", "/cpmContainers"]),
    (Kind::Spatem, &["/intersections/0/states"]),
    (Kind::Mapem, &["/msgIssueRevision", "/intersections/0/refPoint"]),
    (Kind::Ivim, &["/mandatory/iviStatus"]),
];

/// The container with the station type, the time and the position.
const MANAGEMENT: &[&str] = &[
    "/camParameters/basicContainer",
    "/management",
    "/managementContainer",
    "/cpmParameters/managementContainer",
    "/mandatory",
];

const POSITION: &[&str] = &["/referencePosition", "/eventPosition", "/intersections/0/refPoint"];

/// The container with the speed and the heading.
const MOTION: &[&str] = &[
    "/camParameters/highFrequencyContainer/basicVehicleContainerHighFrequency",
    "/location",
    "/cpmParameters/stationDataContainer/originatingVehicleContainer",
];

const SPEED: &[&str] = &["/speed/speedValue", "/eventSpeed/speedValue", "/speed"];
const HEADING: &[&str] =
    &["/heading/headingValue", "/eventPositionHeading/headingValue", "/heading"];

/// A larger time is in milliseconds.
const SECONDS_MAX: f64 = 1e10;

/// The latitude "unavailable".
const NO_LATITUDE: f64 = 900_000_001.0;

pub(crate) struct Vanetza<'a> {
    kind: Kind,
    json: &'a Value,
    /// With its header, if it has one.
    pub(crate) message: &'a Value,
    body: &'a Value,
}

impl<'a> Vanetza<'a> {
    pub(crate) fn of(json: &'a Value) -> Result<Self> {
        let fields = json.get("fields");
        let (message, body) =
            (fields.unwrap_or(json), fields.and_then(|it| first(it, BODY)).unwrap_or(json));
        let found = MARKS.iter().find(|(_, marks)| first(body, marks).is_some());
        let kind = found.ok_or(DecodeError::UnknownJson)?.0;
        match number(message, &["/header/protocolVersion"]) {
            None | Some(1 | 2) => Ok(Self { kind, json, message, body }),
            Some(version) => Err(DecodeError::Version(version)),
        }
    }

    pub(crate) fn decode(&self, now: u64) -> Result<Decoded> {
        let (summary, body) = (self.summary(now)?, self.body);
        let (site, zone) = match self.kind {
            Kind::Denm => {
                let points = items(body, &["/situation/eventZone", "/situation/eventHistory"]);
                (
                    None,
                    site::line(
                        summary.position,
                        points.filter_map(|it| offset(&it["eventPosition"])),
                    ),
                )
            }
            Kind::Mapem | Kind::Spatem => (json::intersections(body, degrees), Vec::new()),
            Kind::Ivim => {
                (sign(&body["mandatory"], now).map(|it| it.with_content(body)), zones(body))
            }
            Kind::Cam | Kind::Cpm => (None, Vec::new()),
        };
        Ok(Decoded { site, zone, ..summary.into() })
    }

    /// The negation of a DENM.
    pub(crate) fn negation(&self) -> Value {
        let mut json = self.json.clone();
        let end = |body: &mut Value| {
            json::change(body, &["management"], |it| it["termination"] = 1.into())
        };
        json::change(&mut json, &["fields"], |it| json::change(it, &["denm"], end));
        end(&mut json);
        json
    }

    fn summary(&self, now: u64) -> Result<Summary> {
        let Self { kind, json, message, body } = *self;
        let [management, motion] = [MANAGEMENT, MOTION].map(|it| first(body, it).unwrap_or(body));
        let received = scaled::<i64>(json, &["/timestamp"], 1e3).map(i64::unsigned_abs);
        let now = received.unwrap_or(now);
        let generated =
            number(body, &["/generationDeltaTime"]).map(|it| summary::generation_time(it, now));
        let station = number(message, &["/header/stationId", "/header/stationID", "/stationID"]);
        // Release 2 gives a DENM's heading a type that Vanetza-NAP does not convert.
        let heading =
            scaled(motion, HEADING, 10.0).or(number(motion, &["/eventPositionHeading/value"]));
        let warning = (kind == Kind::Denm).then(|| {
            warning(body, now).ok_or(DecodeError::Field("actionId, detectionTime or termination"))
        });
        Ok(Summary {
            station_type: number(management, &["/stationType"]).and_then(summary::known),
            time: time(management, &["/referenceTime", "/timeStamp"], now)
                .or(generated)
                .or(received),
            position: self.position(management)?,
            speed: scaled(motion, SPEED, 100.0).and_then(summary::speed),
            heading: heading.and_then(summary::heading),
            warning: warning.transpose()?,
            ..Summary::new(kind, station)
        })
    }

    /// A latitude in ETSI's units is an error, because the other fields would be misread.
    fn position(&self, management: &Value) -> Result<Option<LatLon>> {
        let of_sign =
            || self.body["optional"].as_array()?.iter().find_map(|it| first(&it["glc"], POSITION));
        let place = first(management, POSITION).or_else(of_sign).unwrap_or(self.body);
        let degrees = |pointers: [&str; 2]| first(place, &pointers)?.as_f64();
        match degrees(["/latitude", "/lat"]).zip(degrees(["/longitude", "/long"])) {
            Some((lat, _)) if lat.abs() > 90.0 && lat != NO_LATITUDE => {
                Err(DecodeError::Field("latitude in degrees"))
            }
            both => Ok(both.and_then(|(lat, lon)| LatLon::new(lat, lon).ok())),
        }
    }
}

fn degrees(json: &Value) -> Option<LatLon> {
    let [lat, lon] =
        [["/latitude", "/lat"], ["/longitude", "/long"]].map(|it| first(json, &it)?.as_f64());
    LatLon::new(lat?, lon?).ok()
}

/// Earlier versions leave offsets in ETSI's units. No offset has a whole degree.
fn offset(json: &Value) -> Option<(f64, f64)> {
    let degrees =
        |name| json.get(name)?.as_f64().map(|it| if it.abs() < 1.0 { it } else { it / 1e7 });
    degrees("deltaLatitude").zip(degrees("deltaLongitude"))
}

fn sign(management: &Value, now: u64) -> Option<Site> {
    let provider = number(management, &["/serviceProviderId/providerIdentifier"]).unwrap_or(0);
    let (id, status) =
        (number(management, &["/iviIdentificationNumber"])?, number(management, &["/iviStatus"])?);
    let [stamp, valid_to] = ["/timeStamp", "/validTo"].map(|it| time(management, &[it], now));
    let country = number(management, &["/serviceProviderId/countryCode"]).unwrap_or(0);
    Some(Site { stamp, valid_to, ..Site::of_sign(country, provider, id, status) })
}

fn zones(body: &Value) -> Vec<LatLon> {
    let mut points = Vec::new();
    for location in items(body, &["/optional"]).map(|it| &it["glc"]) {
        let start = degrees(&location["referencePosition"]);
        points.extend(start);
        let zones =
            items(location, &["/parts"]).filter_map(|it| it["zone"].as_object()?.values().next());
        for list in zones
            .filter_map(|it| it.get("line").unwrap_or(it).as_object()?.values().next()?.as_array())
        {
            points.extend(site::line(start, list.iter().filter_map(offset)));
            points.extend(list.iter().filter_map(degrees));
        }
    }
    points
}

fn warning(body: &Value, now: u64) -> Option<Warning> {
    let (management, event) = (&body["management"], &body["situation"]["eventType"]);
    let action = first(management, &["/actionId", "/actionID"])?;
    // Release 2 has a choice whose names end in their cause codes.
    let (cause, sub_cause) = match event["ccAndScc"].as_object().and_then(|it| it.iter().next()) {
        Some((name, sub_cause)) => {
            let digits = name.rsplit(|it: char| !it.is_ascii_digit()).next()?;
            (digits.parse().ok(), number(sub_cause, &[""]))
        }
        None => (number(event, &["/causeCode"]), number(event, &["/subCauseCode"])),
    };
    let termination = match management["termination"].is_null() {
        true => None,
        false => Some(summary::termination(number(management, &["/termination"])?)),
    };
    Some(Warning {
        originating_station_id: number(
            action,
            &["/originatingStationId", "/originatingStationID"],
        )?,
        sequence_number: number(action, &["/sequenceNumber"])?,
        detection_time: time(management, &["/detectionTime"], now)?,
        validity_secs: summary::validity(number(management, &["/validityDuration"])),
        relevance_m: number(management, &["/awarenessDistance", "/relevanceDistance"])
            .and_then(summary::relevance),
        cause: cause.and_then(summary::known),
        sub_cause: sub_cause.and_then(summary::known),
        termination,
    })
}

/// Vanetza-NAP's versions give seconds or milliseconds, and its examples count them from 1970 in place
/// of 2004. The epoch is taken that puts the time nearer to `now`.
fn time(json: &Value, pointers: &[&str], now: u64) -> Option<u64> {
    let unit = if first(json, pointers)?.as_f64()? < SECONDS_MAX { 1e3 } else { 1.0 };
    let millis: u64 = scaled(json, pointers, unit)?;
    [millis + ITS_EPOCH_MS, millis].into_iter().min_by_key(|it| it.abs_diff(now))
}

/// A number in ETSI's units.
fn scaled<T: TryFrom<i64>>(json: &Value, pointers: &[&str], factor: f64) -> Option<T> {
    T::try_from((first(json, pointers)?.as_f64()? * factor).round() as i64).ok()
}
