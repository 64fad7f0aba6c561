//! Turns the body of a terminal's message into fields.

use super::commands::Parameter;
use super::frame::Message;
use super::{TERMINAL_ANSWER, location};
use crate::codec::json::Json;
use crate::codec::layout::Field::{Number, RestBase64, RestText, Text};
use crate::codec::layout::{self, Reader, gbk, list};

pub(super) const PARAMETERS: u16 = 0x0104;
const LOCATION: u16 = 0x0200;
pub(super) const QUERIED_LOCATION: u16 = 0x0201;
const LOCATIONS: u16 = 0x0704;
const PASS_THROUGH: u16 = 0x0900;

/// The bytes of a registration up to its plate.
const REGISTRATION_2011_BYTES: usize = 25;
const REGISTRATION_2013_BYTES: usize = 37;
const VIN_BYTES: usize = 17;

/// `None` unless every byte is understood. A live and valid fix goes to `position`.
pub(super) fn write(
    message: &Message<'_>,
    json: &mut Json,
    position: &mut Option<String>,
) -> Option<()> {
    let from = &mut Reader::new(message.body);
    match message.id {
        TERMINAL_ANSWER => {
            layout::write(&[Number("seq", 2), Number("id", 2), Number("result", 1)], from, json)?;
        }
        PARAMETERS => parameters(from, json)?,
        LOCATION => {
            *position = location::fix(*from);
            location::write(from, json)?;
        }
        QUERIED_LOCATION => {
            json.key("seq").number(from.number(2)?);
            *position = location::fix(*from);
            location::write(from, json.key("params").begin_object())?;
            json.end_object();
        }
        LOCATIONS => {
            let count = from.number(2)?;
            json.key("length").number(count);
            json.key("type").number(from.number(1)?);
            list(count, json.key("location"), |json| {
                location::write(&mut Reader::new(from.counted(2)?), json.begin_object())?;
                json.end_object();
                Some(())
            })?;
        }
        PASS_THROUGH => layout::write(&[Number("type", 1), RestBase64("data")], from, json)?,
        _ => return None,
    }
    from.end()
}

pub(super) fn registration(message: &Message<'_>, json: &mut Json) -> Option<()> {
    let [maker, model, device] = match message.version {
        Some(_) => [11, 30, 30],
        None if is_of_2011(message.body) => [5, 8, 7],
        None => [5, 20, 7],
    };
    let fields = [
        Number("province", 2),
        Number("city", 2),
        Text("manufacturer", maker),
        Text("model", model),
        Text("dev_id", device),
        Number("color", 1),
        RestText("license_number"),
    ];
    layout::write(&fields, &mut Reader::new(message.body), json)
}

/// A vehicle without a plate has the colour 0 and its VIN, which makes a body as long as one of 2013.
fn is_of_2011(body: &[u8]) -> bool {
    let is_vin = |vin: &[u8]| vin.len() == VIN_BYTES && vin.iter().all(u8::is_ascii_alphanumeric);
    body.len() < REGISTRATION_2013_BYTES
        || body[REGISTRATION_2011_BYTES - 1] == 0 && is_vin(&body[REGISTRATION_2011_BYTES..])
}

fn parameters(from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    json.key("seq").number(from.number(2)?);
    let count = from.number(1)?;
    json.key("length").number(count);
    list(count, json.key("params"), |json| {
        let (id, value) = (from.number(4)?, from.counted(1)?);
        json.begin_object().key("id").number(id);
        json.key("value");
        match Parameter::of(id) {
            Parameter::Number(_) if (1..=4).contains(&value.len()) => {
                json.number(Reader::new(value).number(value.len())?);
            }
            Parameter::Text => json.text(&gbk(value)?),
            Parameter::Number(_) | Parameter::Bytes => json.base64(value),
        }
        json.end_object();
        Some(())
    })
}
