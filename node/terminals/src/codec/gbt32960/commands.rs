//! Encodes what is published to `dnstream` (annex B of the standard).

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde_json::Value;

use super::{CONTROL, Edition, QUERY, SETTING};
use crate::codec::CommandError;
use crate::codec::fields::{self, Given};

/// The control commands that have parameters.
pub(super) const UPGRADE: u8 = 1;
pub(super) const WARNING: u8 = 6;

#[derive(Debug, Clone, Copy)]
pub(super) enum Parameter {
    /// Of so many bytes.
    Number(usize),
    Version,
    /// The parameter before it is its length.
    Domain,
}

impl Parameter {
    pub(super) const VERSION_BYTES: usize = 5;

    pub(super) fn of(id: u8, edition: Edition) -> Option<Self> {
        match id {
            0x02 | 0x03 if edition == Edition::Of2025 => Some(Self::Number(1)),
            0x04 | 0x09 | 0x0C | 0x0D | 0x10 => Some(Self::Number(1)),
            0x01..=0x03 | 0x06 | 0x0A | 0x0B | 0x0F => Some(Self::Number(2)),
            0x07 | 0x08 => Some(Self::Version),
            0x05 | 0x0E => Some(Self::Domain),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum UpgradeField {
    /// With its length, if that is fixed.
    Text(Option<usize>),
    Address,
    Number,
}

pub(super) const UPGRADE_FIELDS: [(&str, UpgradeField); 10] = [
    ("DialingName", UpgradeField::Text(None)),
    ("Username", UpgradeField::Text(None)),
    ("Password", UpgradeField::Text(None)),
    ("Ip", UpgradeField::Address),
    ("Port", UpgradeField::Number),
    ("ManufacturerId", UpgradeField::Text(Some(4))),
    ("HardwareVer", UpgradeField::Text(Some(5))),
    ("SoftwareVer", UpgradeField::Text(Some(5))),
    ("UpgradeUrl", UpgradeField::Text(None)),
    ("Timeout", UpgradeField::Number),
];

/// Appends to `body`, and returns the frame's command.
pub(super) fn encode(
    payload: &[u8],
    edition: Edition,
    body: &mut Vec<u8>,
) -> Result<u8, CommandError> {
    let given = &fields::parse(payload)?;
    match given["Action"].as_str() {
        Some("Query") => {
            let mut ids = items(given, "Ids")?;
            body.push(ids.len() as u8);
            ids.try_for_each(|id| id.put_number(1, body)).map(|()| QUERY)
        }
        Some("Setting") => setting(given, edition, body).map(|()| SETTING),
        Some("Control") => control(given, body).map(|()| CONTROL),
        Some(_) | None => Err(CommandError::Field("Action")),
    }
}

/// `Total` may be left out.
fn items<'a>(
    given: &'a Value,
    name: &'static str,
) -> Result<impl ExactSizeIterator<Item = Given<'a>>, CommandError> {
    let items = Given::field(given, name).items()?;
    match Given::field(given, "Total").present() {
        Some(total) if total.number(1)? as usize != items.len() => Err(total.error()),
        Some(_) | None => Ok(items),
    }
}

/// Parameters go in the order of their ids, and a domain brings its length.
fn setting(given: &Value, edition: Edition, body: &mut Vec<u8>) -> Result<(), CommandError> {
    let (mut values, mut lengths) = (BTreeMap::new(), Vec::new());
    for item in items(given, "Params")? {
        for (id, value) in item.value.as_object().ok_or(item.error())? {
            let id = fields::id(id).and_then(|id| u8::try_from(id).ok()).ok_or(item.error())?;
            let (value, mut bytes) = (Given { value, ..item }, Vec::new());
            match Parameter::of(id, edition).ok_or(item.error())? {
                Parameter::Number(width) => value.put_number(width, &mut bytes)?,
                Parameter::Version => bytes = text(value, Some(Parameter::VERSION_BYTES))?,
                Parameter::Domain => {
                    bytes = value.gbk()?;
                    lengths.push((id - 1, u8::try_from(bytes.len()).map_err(|_| item.error())?));
                }
            }
            values.insert(id, bytes);
        }
    }
    for (id, length) in lengths {
        if *values.entry(id).or_insert_with(|| vec![length]) != [length] {
            return Err(CommandError::Field("Params"));
        }
    }
    body.push(values.len() as u8);
    for (id, bytes) in values {
        body.push(id);
        body.extend(bytes);
    }
    Ok(())
}

fn control(given: &Value, body: &mut Vec<u8>) -> Result<(), CommandError> {
    let (command, param) = (Given::field(given, "Command").number(1)? as u8, &given["Param"]);
    body.push(command);
    match command {
        UPGRADE if param.is_object() => upgrade(param, body)?,
        WARNING => {
            Given::field(param, "Level").put_number(1, body)?;
            let message = Given::field(param, "Message").present().map(Given::gbk);
            body.extend(message.transpose()?.unwrap_or_default());
        }
        UPGRADE => return Err(CommandError::Field("Param")),
        // A maker's own command may have any bytes.
        _ if param.is_string() => body.extend(Given::field(given, "Param").base64()?),
        _ if param.is_null() || param.as_object().is_some_and(|fields| fields.is_empty()) => {}
        _ => return Err(CommandError::Field("Param")),
    }
    Ok(())
}

fn upgrade(param: &Value, body: &mut Vec<u8>) -> Result<(), CommandError> {
    for (name, kind) in UPGRADE_FIELDS {
        match (Given::field(param, name).present(), kind) {
            (None, _) => {}
            (Some(value), UpgradeField::Number) => value.put_number(2, body)?,
            (Some(value), UpgradeField::Text(bytes)) => body.extend(text(value, bytes)?),
            (Some(value), UpgradeField::Address) => {
                let address = value.value.as_str().and_then(|text| text.parse::<Ipv4Addr>().ok());
                body.extend([0, 0].into_iter().chain(address.ok_or(value.error())?.octets()));
            }
        }
        body.push(b';');
    }
    body.pop();
    Ok(())
}

/// Text without the separator of an upgrade's fields.
fn text(value: Given<'_>, length: Option<usize>) -> Result<Vec<u8>, CommandError> {
    let bytes = value.gbk()?;
    let fits = length.is_none_or(|length| length == bytes.len()) && !bytes.contains(&b';');
    if fits { Ok(bytes) } else { Err(value.error()) }
}
