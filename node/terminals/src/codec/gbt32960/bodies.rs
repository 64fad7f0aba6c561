//! Turns the body of a frame into the object `Data`.

use super::commands::{Parameter, UPGRADE, UPGRADE_FIELDS, UpgradeField, WARNING};
use super::{
    ACTIVATION, CONTROL, Edition, Frame, PLATFORM_LOGIN, PLATFORM_LOGOUT, QUERY, REISSUED_REPORT,
    REPORT, SETTING, VEHICLE_LOGIN, VEHICLE_LOGOUT, blocks,
};
use crate::codec::json::Json;
use crate::codec::layout::Field::{self, Hex, Number, Object, RestText, Text};
use crate::codec::layout::{self, Reader, gbk, list};

const TIME: &[Field] = &[
    Number("Year", 1),
    Number("Month", 1),
    Number("Day", 1),
    Number("Hour", 1),
    Number("Minute", 1),
    Number("Second", 1),
];
const SEQ: Field = Number("Seq", 2);
const ICCID: Field = Text("ICCID", 20);
const LOGIN_2016: &[Field] = &[SEQ, ICCID, Number("Num", 1), Number("Length", 1), RestText("Id")];
const PLATFORM: &[Field] = &[SEQ, Text("Username", 12), Text("Password", 20), Number("Encrypt", 1)];
const ACTIVATING: &[Field] = &[
    Text("ChipID", 16),
    Number("PubKeyLen", 2),
    Hex("PubKey"),
    Text("VIN", 17),
    Object("Signature", blocks::SIGNATURE),
];
const PACK_CODE_BYTES: usize = 24;

/// `None` unless every byte is understood. A report's valid fix goes to `position`.
pub(super) fn write(
    frame: &Frame<'_>,
    json: &mut Json,
    position: &mut Option<String>,
) -> Option<()> {
    let from = &mut Reader::new(frame.body);
    json.begin_object();
    if !(frame.is_response() && from.rest.is_empty()) {
        layout::object(TIME, from, json.key("Time"))?;
    }
    match (frame.command, frame.edition) {
        _ if frame.is_response() && from.rest.is_empty() => {}
        (VEHICLE_LOGIN, Edition::Of2016) => layout::write(LOGIN_2016, from, json)?,
        (VEHICLE_LOGIN, Edition::Of2025) => login_2025(from, json)?,
        (REPORT | REISSUED_REPORT, edition) => *position = blocks::write(edition, from, json),
        (VEHICLE_LOGOUT | PLATFORM_LOGOUT, _) => layout::write(&[SEQ], from, json)?,
        (PLATFORM_LOGIN, _) => layout::write(PLATFORM, from, json)?,
        (ACTIVATION, Edition::Of2025) => layout::write(ACTIVATING, from, json)?,
        (QUERY | SETTING, edition) => parameters(edition, from, json)?,
        (CONTROL, _) => control(from, json)?,
        _ => return None,
    }
    json.end_object();
    from.end()
}

fn login_2025(from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    layout::write(&[SEQ, ICCID], from, json)?;
    // 0xFE is "abnormal" and 0xFF "invalid": nothing follows such a count.
    let known = |count: u32| if count < 0xFE { count } else { 0 };
    let systems = from.number(1)?;
    let counts = from.bytes(known(systems) as usize)?;
    json.key("BmsNum").number(systems);
    json.key("BatteryPackCounts").begin_array();
    counts.iter().for_each(|count| json.number(*count));
    json.end_array();
    json.key("BatteryPackEncodings").begin_array();
    for count in counts {
        let code = |json: &mut Json| gbk(from.bytes(PACK_CODE_BYTES)?).map(|code| json.text(&code));
        list(known((*count).into()), json, code)?;
    }
    json.end_array();
    Some(())
}

fn parameters(edition: Edition, from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    json.key("Total").number(from.number(1)?);
    json.key("Params").begin_array();
    let mut previous = 0;
    while let Some(id) = from.number(1) {
        json.begin_object().key(&format!("0x{id:02X}"));
        match Parameter::of(id as u8, edition)? {
            Parameter::Number(width) => {
                previous = from.number(width)?;
                json.number(previous);
            }
            Parameter::Version => json.text(&gbk(from.bytes(Parameter::VERSION_BYTES)?)?),
            Parameter::Domain => json.text(&gbk(from.bytes(previous as usize)?)?),
        }
        json.end_object();
    }
    json.end_array();
    Some(())
}

fn control(from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    let command = from.number(1)? as u8;
    json.key("Command").number(command);
    json.key("Param");
    match command {
        _ if from.rest.is_empty() => json.text(""),
        UPGRADE => upgrade(from, json)?,
        WARNING => layout::object(&[Number("Level", 1), RestText("Message")], from, json)?,
        _ => json.base64(from.take_rest()),
    }
    Some(())
}

/// Its fields are separated by semicolons, and any may be empty.
fn upgrade(from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    json.begin_object();
    for (index, (name, kind)) in UPGRADE_FIELDS.into_iter().enumerate() {
        if index > 0 && from.bytes(1)? != b";" {
            return None;
        }
        let text_bytes = from.rest.iter().take_while(|byte| **byte != b';').count();
        match kind {
            _ if text_bytes == 0 => {}
            UpgradeField::Number => json.key(name).number(from.number(2)?),
            UpgradeField::Address => {
                let address = from.bytes(6)?.strip_prefix(&[0, 0])?;
                let address = std::net::Ipv4Addr::from(<[u8; 4]>::try_from(address).ok()?);
                json.key(name).text(&address.to_string());
            }
            UpgradeField::Text(_) => json.key(name).text(&gbk(from.bytes(text_bytes)?)?),
        }
    }
    json.end_object();
    Some(())
}
