//! The fields that all forms of a message share, in SI units and degrees.
//!
//! The conversions follow ETSI TS 102 894-2. Each gives `None` for "unavailable".

use verge_model::{Circle, LatLon};

use crate::site::{self, Site};

/// The leap seconds that ETSI's time has counted since its start.
pub(crate) const LEAP_MS: u64 = 5_000;

/// That start, 2004-01-01, in milliseconds since 1970, less the leap seconds.
pub(crate) const ITS_EPOCH_MS: u64 = 1_072_915_200_000 - LEAP_MS;

/// The validity of a DENM that states none, and the longest one, in seconds.
const VALIDITY_DEFAULT: u32 = 600;
pub(crate) const VALIDITY_MAX: u32 = 86_400;

/// The message ids of a BSM and a PSM in SAE J2735.
#[cfg(feature = "etsi")]
pub(crate) const BSM_ID: u8 = 20;
pub(crate) const PSM_ID: u8 = 32;

/// The upper bounds of the relevance distances in metres. The last is "over 10 km".
pub(crate) const RELEVANCE_M: [u32; 8] = [50, 100, 200, 500, 1_000, 5_000, 10_000, 50_000];

/// The type of a message. Its number is ETSI's message id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A warning.
    Denm = 1,
    /// The position and motion of a station.
    Cam = 2,
    /// The phases of traffic lights.
    Spatem = 4,
    /// The lanes of an intersection.
    Mapem = 5,
    /// Road signs.
    Ivim = 6,
    /// Objects that a station's sensors perceive.
    Cpm = 14,
}

impl Kind {
    pub(crate) const ALL: [Self; 6] =
        [Self::Denm, Self::Cam, Self::Spatem, Self::Mapem, Self::Ivim, Self::Cpm];

    /// Its name in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Denm => "denm",
            Self::Cam => "cam",
            Self::Spatem => "spatem",
            Self::Mapem => "mapem",
            Self::Ivim => "ivim",
            Self::Cpm => "cpm",
        }
    }
}

/// The common fields of a message.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Summary {
    /// Its type.
    pub kind: Kind,
    /// Its sender.
    pub station_id: Option<u32>,
    /// The type of its sender, such as 5 for a passenger car.
    pub station_type: Option<u8>,
    /// When it was generated, in milliseconds since 1970. For a DENM, its reference time.
    pub time: Option<u64>,
    /// The position of the station, event, intersection or sign.
    pub position: Option<LatLon>,
    /// Metres per second.
    pub speed: Option<f64>,
    /// Degrees clockwise from north.
    pub heading: Option<f64>,
    /// The fields of a DENM.
    pub warning: Option<Warning>,
}

/// A message that was read.
#[derive(Debug, Clone, PartialEq)]
pub struct Decoded {
    /// Its common fields. A BSM and a PSM have the kind of a CAM, whose purpose they share.
    pub summary: Summary,
    /// Its time without a correction for leap seconds. This orders the versions of a warning, since
    /// only some of them may be corrected.
    pub stated_time: Option<u64>,
    /// What a MAPEM, SPATEM or IVIM describes.
    pub site: Option<Site>,
    /// The points of a DENM's event zone, or of an IVIM's zones.
    pub(crate) zone: Vec<LatLon>,
    /// The message id of a BSM or PSM.
    pub(crate) safety_id: Option<u8>,
}

impl Decoded {
    /// A circle that holds its position, its zones and its intersections.
    #[must_use]
    pub fn extent(&self) -> Option<Circle> {
        let intersections = self.site.iter().flat_map(|it| &it.intersections);
        let intersections = intersections.filter_map(|(_, at)| Some(at.as_ref()?.degrees()));
        site::enclosing(
            self.summary.position.iter().chain(&self.zone).copied().chain(intersections),
        )
    }

    /// The name of its type, in lower case.
    #[must_use]
    pub const fn type_name(&self) -> &'static str {
        match self.safety_id {
            Some(PSM_ID) => "psm",
            Some(_) => "bsm",
            None => self.summary.kind.name(),
        }
    }

    /// The number of its type in its standard. SAE's MAP and SPaT have those of ETSI's.
    #[must_use]
    pub const fn message_id(&self) -> u8 {
        match self.safety_id {
            Some(id) => id,
            None => self.summary.kind as u8,
        }
    }
}

impl From<Summary> for Decoded {
    fn from(summary: Summary) -> Self {
        Self { summary, stated_time: summary.time, site: None, zone: Vec::new(), safety_id: None }
    }
}

/// The management fields and the cause of a DENM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Warning {
    /// The station that detected the event. With the sequence number it is the action id.
    pub originating_station_id: u32,
    /// The number of the event at that station.
    pub sequence_number: u16,
    /// When the event was detected, in milliseconds since 1970.
    pub detection_time: u64,
    /// Seconds from then until the warning ends.
    pub validity_secs: u32,
    /// Whom it concerns: stations within this many metres.
    pub relevance_m: Option<u32>,
    /// The cause code.
    pub cause: Option<u8>,
    /// The sub-cause code.
    pub sub_cause: Option<u8>,
    /// Set if the message ends the warning.
    pub termination: Option<Termination>,
}

/// Who ends a warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Termination {
    /// The station that raised it.
    Cancellation,
    /// Another station.
    Negation,
}

impl Termination {
    /// Its name in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cancellation => "cancellation",
            Self::Negation => "negation",
        }
    }
}

impl Summary {
    /// A message of which only the header is known.
    #[must_use]
    pub const fn new(kind: Kind, station_id: Option<u32>) -> Self {
        Self {
            kind,
            station_id,
            station_type: None,
            time: None,
            position: None,
            speed: None,
            heading: None,
            warning: None,
        }
    }
}

/// From tenths of a microdegree. "Unavailable" lies just outside the range of degrees.
pub(crate) fn position(lat: i32, lon: i32) -> Option<LatLon> {
    LatLon::new(f64::from(lat) / 1e7, f64::from(lon) / 1e7).ok()
}

/// From centimetres per second.
pub(crate) fn speed(value: u16) -> Option<f64> {
    (value < 16_383).then(|| f64::from(value) / 100.0)
}

/// From tenths of a degree.
pub(crate) fn heading(value: u16) -> Option<f64> {
    (value <= 3_600).then(|| f64::from(value % 3_600) / 10.0)
}

/// Station types and cause codes use 0 for "unknown".
pub(crate) fn known(code: u8) -> Option<u8> {
    (code != 0).then_some(code)
}

pub(crate) fn relevance(code: u8) -> Option<u32> {
    RELEVANCE_M.get(usize::from(code)).copied()
}

/// From ETSI's timestamp.
pub(crate) fn unix_time(its_ms: u64) -> u64 {
    its_ms.saturating_add(ITS_EPOCH_MS)
}

/// The time nearest to `now` whose ETSI timestamp ends in these 16 bits.
pub(crate) fn generation_time(delta: u16, now: u64) -> u64 {
    let ahead = delta.wrapping_sub(now.wrapping_sub(ITS_EPOCH_MS) as u16).cast_signed();
    now.saturating_add_signed(ahead.into())
}

pub(crate) fn validity(secs: Option<u32>) -> u32 {
    secs.unwrap_or(VALIDITY_DEFAULT).min(VALIDITY_MAX)
}

pub(crate) fn termination(code: u8) -> Termination {
    if code == 0 { Termination::Cancellation } else { Termination::Negation }
}
