//! Encodes what is published to `dn`, and knows which message answers it.

use serde_json::Value;

use super::bodies::{PARAMETERS, QUERIED_LOCATION};
use super::frame::Message;
use super::{Awaited, PLATFORM_ANSWER, REGISTRATION_ANSWER, TERMINAL_ANSWER, TIME_ANSWER};
use crate::codec::CommandError;
use crate::codec::fields::{self, Given};

const SET_PARAMETERS: u16 = 0x8103;
const QUERY_ALL_PARAMETERS: u16 = 0x8104;
const QUERY_PARAMETERS: u16 = 0x8106;
const QUERY_ATTRIBUTES: u16 = 0x8107;
const QUERY_LOCATION: u16 = 0x8201;
const TRACK: u16 = 0x8202;
const TEXT: u16 = 0x8300;
const PASS_THROUGH: u16 = 0x8900;

/// Commands whose answer has the same number, without the highest bit, and no serial.
const ANSWERED_WITHOUT_SERIAL: [u16; 5] = [QUERY_ATTRIBUTES, 0x8608, 0x8702, 0x8A00, 0x9003];

/// The `text_type` of a notice.
const NOTICE: u8 = 1;

#[derive(Debug, Clone, Copy)]
pub(super) enum Parameter {
    /// Of so many bytes.
    Number(usize),
    Text,
    Bytes,
}

impl Parameter {
    pub(super) fn of(id: u32) -> Self {
        match id {
            0x01..=0x07
            | 0x18
            | 0x19
            | 0x1B
            | 0x1C
            | 0x20..=0x22
            | 0x27..=0x29
            | 0x2C..=0x30
            | 0x45..=0x47
            | 0x50..=0x5A
            | 0x64
            | 0x65
            | 0x70..=0x74
            | 0x80
            | 0x93
            | 0x95
            | 0x100
            | 0x102 => Self::Number(4),
            0x31 | 0x5B..=0x5E | 0x81 | 0x82 | 0x101 | 0x103 => Self::Number(2),
            0x84 | 0x90..=0x92 | 0x94 => Self::Number(1),
            0x10..=0x17 | 0x1A | 0x1D | 0x23..=0x26 | 0x40..=0x44 | 0x48 | 0x49 | 0x83 => {
                Self::Text
            }
            _ => Self::Bytes,
        }
    }
}

#[derive(Debug)]
pub(super) struct Encoded {
    pub(super) id: u16,
    /// Set if the publisher has chosen it, to know the answer by it.
    pub(super) serial: Option<u16>,
    pub(super) body: Vec<u8>,
}

pub(super) fn encode(payload: &[u8], is_of_2019: bool) -> Result<Encoded, CommandError> {
    let given = fields::parse(payload)?;
    let id = Given::field(&given["header"], "msg_id").number(2)? as u16;
    let serial = Given::field(&given["header"], "msg_sn").present().map(|serial| serial.number(2));
    let (field, mut body) = (|name| Given::field(&given["body"], name), Vec::new());
    match id {
        PASS_THROUGH => {
            field("type").put_number(1, &mut body)?;
            body.extend(field("data").base64()?);
        }
        _ if field("data").present().is_some() => body = raw(&given["body"])?,
        QUERY_LOCATION | QUERY_ALL_PARAMETERS | QUERY_ATTRIBUTES => {}
        TRACK => {
            field("period").put_number(2, &mut body)?;
            // To stop tracking takes no expiry.
            if body != [0, 0] || field("expiry").present().is_some() {
                field("expiry").put_number(4, &mut body)?;
            }
        }
        TEXT => {
            field("flag").put_number(1, &mut body)?;
            match field("text_type").present() {
                _ if !is_of_2019 => {}
                Some(kind) => kind.put_number(1, &mut body)?,
                None => body.push(NOTICE),
            }
            body.extend(field("text").gbk()?);
        }
        SET_PARAMETERS => {
            let mut parameters = field("params").items()?;
            body.push(parameters.len() as u8);
            parameters.try_for_each(|one| parameter(one.value, &mut body))?;
        }
        QUERY_PARAMETERS => {
            let mut ids = field("ids").items()?;
            body.push(ids.len() as u8);
            ids.try_for_each(|id| id.put_number(4, &mut body))?;
        }
        _ => return Err(field("data").error()),
    }
    Ok(Encoded { id, serial: serial.transpose()?.map(|serial| serial as u16), body })
}

/// A body given as `data` alone. With other fields it is one of EMQX's, and `data` only a part of it.
fn raw(body: &Value) -> Result<Vec<u8>, CommandError> {
    let mut names = body.as_object().into_iter().flatten().map(|(name, _)| name);
    match names.all(|name| name == "data" || name == "unknown_id") {
        true => Given::field(body, "data").base64(),
        false => Err(CommandError::Field("body")),
    }
}

fn parameter(given: &Value, body: &mut Vec<u8>) -> Result<(), CommandError> {
    let (id, value) = (Given::field(given, "id").number(4)?, Given::field(given, "value"));
    let mut bytes = Vec::new();
    match Parameter::of(id) {
        Parameter::Number(width) => value.put_number(width, &mut bytes)?,
        Parameter::Text => bytes = value.gbk()?,
        Parameter::Bytes => bytes = value.base64()?,
    }
    body.extend(id.to_be_bytes());
    body.push(u8::try_from(bytes.len()).map_err(|_| value.error())?);
    body.extend(bytes);
    Ok(())
}

/// False for what is itself an answer.
pub(super) fn awaits_answer(id: u16) -> bool {
    !matches!(id, PLATFORM_ANSWER | 0x8003 | TIME_ANSWER | REGISTRATION_ANSWER | 0x8800)
}

/// Whether a terminal expects nothing for it.
pub(super) fn is_only_an_answer(message: &Message<'_>) -> bool {
    matches!(message.id, TERMINAL_ANSWER | PARAMETERS | QUERIED_LOCATION)
        && message.fragment.is_none()
}

pub(super) fn is_answer(message: &Message<'_>, to: Awaited) -> bool {
    let names_serial = message.body.starts_with(&to.serial.to_be_bytes());
    match (to.id, message.id) {
        (_, TERMINAL_ANSWER) => names_serial && message.body[2..].starts_with(&to.id.to_be_bytes()),
        (QUERY_PARAMETERS, PARAMETERS) | (0x8801, 0x0805) => names_serial,
        (asked, given) if ANSWERED_WITHOUT_SERIAL.contains(&asked) => given == asked & 0x7FFF,
        // Its answer is not the report of the same number.
        (PASS_THROUGH, _) => false,
        (asked, given) => asked == given | 0x8000 && names_serial,
    }
}

/// Whether no answer to one fits the other. A publisher may give all its commands one serial.
pub(super) fn are_distinct(one: Awaited, other: Awaited) -> bool {
    one.serial != other.serial && !(one.id == other.id && ANSWERED_WITHOUT_SERIAL.contains(&one.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_distinct_by_a_serial_that_their_answers_have() {
        let distinct = |id, serial| are_distinct(Awaited { id, serial: 0 }, Awaited { id, serial });
        assert!(distinct(TEXT, 1));
        assert!(!distinct(TEXT, 0) && !distinct(QUERY_ATTRIBUTES, 1));
    }
}
