//! Reads the fixed start of SAE J2735's Basic and Personal Safety Messages.

use serde_json::{Value, json};

use crate::summary::{self, BSM_ID, Decoded, Kind, PSM_ID, Summary};

/// The presence bits and the 290 bits of `BSMcoreData`.
const CORE_BYTES: usize = 37;

const MINUTE_MS: u64 = 60_000;

/// ETSI's station types for a PSM's types of user: unavailable, pedestrian, cyclist, worker and animal.
const STATION_TYPES: [u8; 5] = [0, 1, 2, 1, 13];

pub(super) struct Safety {
    message_id: u8,
    /// Of a PSM.
    user_type: Option<u32>,
    count: u32,
    id: u32,
    /// Milliseconds within the minute.
    second_mark: u32,
    lat: i64,
    lon: i64,
    elevation: Option<i64>,
    speed: Option<u32>,
    heading: Option<u32>,
}

/// A cursor over the bits of a body.
struct Bits<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Bits<'_> {
    fn take(&mut self, width: usize) -> Option<u32> {
        self.at += width;
        (self.at - width..self.at).try_fold(0, |all: u32, at| {
            Some(all << 1 | u32::from(self.bytes.get(at / 8)? >> (7 - at % 8) & 1))
        })
    }

    fn skip(&mut self, width: usize) -> &mut Self {
        self.at += width;
        self
    }

    fn from(&mut self, least: i64, width: usize) -> Option<i64> {
        self.take(width).map(|it| least + i64::from(it))
    }
}

impl Safety {
    pub(super) fn of_bsm(body: &[u8]) -> Option<Self> {
        let bits = &mut Bits { bytes: body.get(..CORE_BYTES)?, at: 3 };
        Some(Self {
            message_id: BSM_ID,
            user_type: None,
            count: bits.take(7)?,
            id: bits.take(32)?,
            second_mark: bits.take(16)?,
            lat: bits.from(-900_000_000, 31)?,
            lon: bits.from(-1_799_999_999, 32)?,
            elevation: bits.from(-4_096, 16),
            speed: bits.skip(32 + 3).take(13),
            heading: bits.take(15),
        })
    }

    pub(super) fn of_psm(body: &[u8]) -> Option<Self> {
        const HAS_ELEVATION: u32 = 0b010;
        let bits = &mut Bits { bytes: body, at: 1 + 18 };
        // A type of a later edition has a small number in place of the index.
        let user_type = if bits.take(1)? == 0 { bits.take(3)? } else { bits.take(7).map(|_| 0)? };
        let (second_mark, count, id, flags) =
            (bits.take(16)?, bits.take(7)?, bits.take(32)?, bits.take(3)?);
        let (lat, lon) = (bits.from(-900_000_000, 31)?, bits.from(-1_799_999_999, 32)?);
        let elevation =
            if flags & HAS_ELEVATION == 0 { None } else { Some(bits.from(-4_096, 16)?) };
        // Extensions of the position have no fixed size.
        let (speed, heading) = match flags & !HAS_ELEVATION {
            0 => (Some(bits.skip(32).take(13)?), Some(bits.take(15)?)),
            _ => (None, None),
        };
        let (message_id, user_type) = (PSM_ID, Some(user_type));
        Some(Self {
            message_id,
            user_type,
            count,
            id,
            second_mark,
            lat,
            lon,
            elevation,
            speed,
            heading,
        })
    }

    pub(super) fn id(&self) -> u32 {
        self.id
    }

    /// Its time is the one nearest to `now` with its second mark.
    pub(super) fn decoded(&self, now: u64) -> Decoded {
        let earliest = now.saturating_sub(MINUTE_MS / 2);
        let after = (u64::from(self.second_mark) + MINUTE_MS - earliest % MINUTE_MS) % MINUTE_MS;
        let place = self.lat.try_into().ok().zip(self.lon.try_into().ok());
        let station_type = self.user_type.and_then(|it| STATION_TYPES.get(it as usize));
        let summary = Summary {
            station_type: station_type.copied().and_then(summary::known),
            // A minute with a leap second has 61.
            time: (self.second_mark < 61_000).then(|| earliest.saturating_add(after)),
            position: place.and_then(|(lat, lon)| summary::position(lat, lon)),
            speed: self.speed.filter(|it| *it < 8_191).map(|it| f64::from(it) / 50.0),
            heading: self.heading.filter(|it| *it < 28_800).map(|it| f64::from(it) / 80.0),
            ..Summary::new(Kind::Cam, Some(self.id))
        };
        Decoded { safety_id: Some(self.message_id), ..summary.into() }
    }

    pub(super) fn to_json(&self) -> Value {
        let id = format!("{:08X}", self.id);
        let value = match self.user_type {
            None => json!({"coreData": {
                "msgCnt": self.count, "id": id, "secMark": self.second_mark,
                "lat": self.lat, "long": self.lon, "elev": self.elevation,
                "speed": self.speed, "heading": self.heading,
            }}),
            Some(user_type) => json!({
                "basicType": user_type, "msgCnt": self.count, "id": id, "secMark": self.second_mark,
                "position": {"lat": self.lat, "long": self.lon, "elevation": self.elevation},
                "speed": self.speed, "heading": self.heading,
            }),
        };
        json!({"messageId": self.message_id, "value": value})
    }
}
