//! The `MessageFrame` of SAE J2735, of the 2016 edition or later: an id, a length and a body.
//!
//! SAE's ASN.1 may not be redistributed, so no crate has a codec for it. MAP and SPaT have the bodies
//! of ETSI's MAPEM and SPATEM, and the BSM and PSM begin with a fixed layout.

use serde_json::Value;

use crate::summary::{BSM_ID, PSM_ID};

pub(super) const MAP_ID: u8 = 18;
pub(super) const SPAT_ID: u8 = 19;

const TYPES: [(u8, &str); 8] = [
    (MAP_ID, "mapem"),
    (SPAT_ID, "spatem"),
    (BSM_ID, "bsm"),
    (29, "srm"),
    (30, "ssm"),
    (31, "tim"),
    (PSM_ID, "psm"),
    (41, "sdsm"),
];

/// SAE's longitudes begin this many units after ETSI's, in as many bits.
pub(super) const LONGITUDE_SHIFT: i32 = 1;

#[derive(Debug, Clone, Copy)]
pub(super) struct MessageFrame<'a> {
    pub(super) id: u8,
    pub(super) name: &'static str,
    pub(super) body: &'a [u8],
}

impl<'a> MessageFrame<'a> {
    /// `None` for an unknown id, or a body that is cut short. Bytes after the body are ignored.
    pub(super) fn of(bytes: &'a [u8]) -> Option<Self> {
        let [0, id, rest @ ..] = bytes else { return None };
        let body = match rest {
            [length @ 1..=0x7f, rest @ ..] => rest.get(..usize::from(*length)),
            [high @ 0x80..0xc0, low, rest @ ..] => {
                rest.get(..u16::from_be_bytes([high & 0x3f, *low]).into())
            }
            _ => None,
        };
        Some(Self { id: *id, name: name_of(*id)?, body: body? })
    }
}

pub(super) fn name_of(id: u8) -> Option<&'static str> {
    TYPES.into_iter().find(|(known, _)| *known == id).map(|(_, name)| name)
}

/// Corrects the absolute longitudes of a MAP that was decoded as ETSI's.
pub(super) fn shift_longitudes(json: &mut Value) {
    for (name, field) in json.as_object_mut().into_iter().flatten() {
        match field.as_i64().filter(|_| ["long", "lon"].contains(&name.as_str())) {
            Some(longitude) => *field = (longitude + i64::from(LONGITUDE_SHIFT)).into(),
            None => shift_longitudes(field),
        }
    }
    json.as_array_mut().into_iter().flatten().for_each(shift_longitudes);
}
