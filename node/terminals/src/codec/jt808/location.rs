//! A location, and the items that follow it.

use crate::codec::json::Json;
use crate::codec::layout::Field::{self, Digits, Number, Object, RestBase64};
use crate::codec::layout::{self, Reader, position};

const BASIC: &[Field] = &[
    Number("alarm", 4),
    Number("status", 4),
    Number("latitude", 4),
    Number("longitude", 4),
    Number("altitude", 2),
    Number("speed", 2),
    Number("direction", 2),
    Digits("time", 6),
];

/// Bits of the status.
const HAS_FIX: u32 = 1 << 1;
const SOUTH: u32 = 1 << 2;
const WEST: u32 = 1 << 3;
/// The coordinates are shifted, and not those of WGS 84.
const IS_OBFUSCATED: u32 = 1 << 5;

/// Items above this id are a maker's own.
const CUSTOM: u32 = 0xE0;

/// The bits of the item 0x25, from the lowest, as EMQX spells them.
const SIGNALS: &[&str] = &[
    "low_beam",
    "high_beam",
    "right_turn",
    "left_turn",
    "brake",
    "reverse",
    "fog",
    "side_marker",
    "horn",
    "air_conditioner",
    "neutral",
    "retarder",
    "abs",
    "heater",
    "cluth",
];

/// The position of a valid fix.
pub(super) fn fix(mut from: Reader<'_>) -> Option<String> {
    from.bytes(4)?;
    let status = from.number(4).filter(|status| status & (HAS_FIX | IS_OBFUSCATED) == HAS_FIX)?;
    let signed = |degrees: u32, bit| i64::from(degrees) * if status & bit == 0 { 1 } else { -1 };
    position(signed(from.number(4)?, SOUTH), signed(from.number(4)?, WEST), 6)
}

/// Adds the fields of all that is left to the open object.
pub(super) fn write(from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    layout::write(BASIC, from, json)?;
    if from.rest.is_empty() {
        return Some(());
    }
    json.key("extra").begin_object();
    let (mut custom, mut repeated, mut is_seen) = (Vec::new(), Vec::new(), [false; 256]);
    while !from.rest.is_empty() {
        let mut item = *from;
        let Some((id, value)) = item.number(1).zip(item.counted(1)) else {
            // Makers append bytes in layouts of their own, which must not hide the location.
            json.key("rest").base64(from.take_rest());
            break;
        };
        *from = item;
        if std::mem::replace(&mut is_seen[id as usize], true) {
            repeated.push((id, value));
        } else if id > CUSTOM {
            custom.push((id, value));
        } else if !json.attempt(|json| known(id, &mut Reader::new(value), json)) {
            json.number_key(id).base64(value);
        }
    }
    // Of a key that stands twice, readers of JSON keep one value.
    if !repeated.is_empty() {
        json.key("repeated").begin_array();
        for (id, value) in repeated {
            json.begin_object();
            if !json.attempt(|json| known(id, &mut Reader::new(value), json)) {
                json.number_key(id).base64(value);
            }
            json.end_object();
        }
        json.end_array();
    }
    if !custom.is_empty() {
        json.key("custome").begin_object();
        custom.into_iter().for_each(|(id, value)| json.number_key(id).base64(value));
        json.end_object();
    }
    json.end_object();
    Some(())
}

fn known(id: u32, from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    const TYPE: Field = Number("type", 1);
    const ID: Field = Number("id", 4);
    let field = match (id, from.rest.len()) {
        (0x01, _) => Number("mileage", 4),
        (0x02, _) => Number("fuel_meter", 2),
        (0x03, _) => Number("speed", 2),
        (0x04, _) => Number("alarm_id", 2),
        (0x05, _) => RestBase64("tire_pressure"),
        (0x06, 2) => {
            // The standard has a sign bit, and many terminals a two's complement. No temperature is both.
            let raw = from.number(2)? as i16;
            json.key("carriage_temp").number(if raw < -0x4000 { -(raw & 0x7FFF) } else { raw });
            return Some(());
        }
        (0x11, 1) => Object("overspeed_alarm", &[TYPE]),
        (0x11, _) => Object("overspeed_alarm", &[TYPE, ID]),
        (0x12, _) => Object("in_out_alarm", &[TYPE, ID, Number("direction", 1)]),
        (0x13, _) => Object("path_time_alarm", &[ID, Number("time", 2), Number("result", 1)]),
        (0x25, 4) => return bits(from.number(4)?, SIGNALS, json.key("signal")),
        (0x2A, 2) => return bits(from.number(2)?, &["deep_sleep", "sleep"], json.key("io_status")),
        (0x2B, _) => Object("analog", &[Number("ad1", 2), Number("ad0", 2)]),
        (0x30, _) => Number("rssi", 1),
        (0x31, _) => Number("gnss_sat_num", 1),
        _ => return None,
    };
    layout::write(&[field], from, json)?;
    from.end()
}

/// `None` if a bit without a name is set.
fn bits(value: u32, names: &[&str], json: &mut Json) -> Option<()> {
    json.begin_object();
    names.iter().zip(0..).for_each(|(name, bit)| json.key(name).number(value >> bit & 1));
    json.end_object();
    (value >> names.len() == 0).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_item_is_kept() {
        let (body, mut json) =
            ([&[0; 28][..], &[0x30, 1, 5, 0x30, 1, 6]].concat(), Json::object(0));
        write(&mut Reader::new(&body), &mut json).unwrap();
        assert!(json.finish().ends_with(br#""extra":{"rssi":5,"repeated":[{"rssi":6}]}}"#));
    }
}
