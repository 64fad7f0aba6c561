//! Reads the core data of an SAE J2735 Basic Safety Message, of the 2016 edition or later.
//!
//! The core has a fixed layout. SAE's ASN.1 may not be redistributed, so no crate has a codec for it.

use serde_json::{Value, json};

use crate::summary::{self, BSM_ID, Decoded, Kind, Summary};

/// The presence bits and the 290 bits of `BSMcoreData`.
const CORE_BYTES: usize = 37;

const MINUTE_MS: u64 = 60_000;

pub(super) struct Bsm {
    count: u32,
    id: u32,
    /// Milliseconds within the minute.
    second_mark: u32,
    lat: i64,
    lon: i64,
    elevation: i64,
    speed: u32,
    heading: u32,
}

impl Bsm {
    /// `frame` is a `MessageFrame`: the message id, a length and the message.
    pub(super) fn parse(frame: &[u8]) -> Option<Self> {
        let message = match frame.strip_prefix(&[0, BSM_ID])? {
            [length @ 0..=0x7f, rest @ ..] => rest.get(..usize::from(*length)),
            [high @ ..0xc0, low, rest @ ..] => {
                rest.get(..u16::from_be_bytes([high & 0x3f, *low]).into())
            }
            _ => None,
        };
        let core = message?.get(..CORE_BYTES)?;
        let bits = |from: usize, width: usize| {
            (from..from + width)
                .fold(0, |all, at| all << 1 | u32::from(core[at / 8] >> (7 - at % 8) & 1))
        };
        Some(Self {
            count: bits(3, 7),
            id: bits(10, 32),
            second_mark: bits(42, 16),
            lat: i64::from(bits(58, 31)) - 900_000_000,
            lon: i64::from(bits(89, 32)) - 1_799_999_999,
            elevation: i64::from(bits(121, 16)) - 4_096,
            speed: bits(172, 13),
            heading: bits(185, 15),
        })
    }

    /// Its time is the one nearest to `now` with its second mark.
    pub(super) fn decoded(&self, now: u64) -> Decoded {
        let earliest = now.saturating_sub(MINUTE_MS / 2);
        let after = (u64::from(self.second_mark) + MINUTE_MS - earliest % MINUTE_MS) % MINUTE_MS;
        let place = self.lat.try_into().ok().zip(self.lon.try_into().ok());
        let summary = Summary {
            // A minute with a leap second has 61.
            time: (self.second_mark < 61_000).then(|| earliest.saturating_add(after)),
            position: place.and_then(|(lat, lon)| summary::position(lat, lon)),
            speed: (self.speed < 8_191).then(|| f64::from(self.speed) / 50.0),
            heading: (self.heading < 28_800).then(|| f64::from(self.heading) / 80.0),
            ..Summary::new(Kind::Cam, Some(self.id))
        };
        Decoded { is_bsm: true, ..summary.into() }
    }

    pub(super) fn to_json(&self) -> Value {
        json!({"messageId": BSM_ID, "value": {"coreData": {
            "msgCnt": self.count, "id": format!("{:08X}", self.id), "secMark": self.second_mark,
            "lat": self.lat, "long": self.lon, "elev": self.elevation,
            "speed": self.speed, "heading": self.heading,
        }}})
    }
}
