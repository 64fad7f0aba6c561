//! Decodes UPER with the codecs of `c-its-parser`, by the message's id and protocol version.

mod cpm;
mod denm;
mod fields;
mod framing;
mod ivim;
mod ivim1;
mod j2735;
mod sae_spat;
mod safety;
mod sites;
mod spatem1;
mod version1;

use std::cell::Cell;
use std::panic::{UnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

use c_its_parser::standards::cam_1_4_1::cam_pdu_descriptions::CAM;
use c_its_parser::standards::cpm_1::cpm_pdu_descriptions::CPM;
use c_its_parser::standards::cpm_2_1_1::cpm_pdu_descriptions::CollectivePerceptionMessage;
use c_its_parser::standards::denm_1_3_1::denm_pdu_descriptions as release1;
use c_its_parser::standards::denm_2_2_1::denm_pdu_description::DENM;
use c_its_parser::standards::dsrc_2_2_1::etsi_its_dsrc::MapData;
use c_its_parser::standards::mapem_2_2_1::mapem_pdu_descriptions::MAPEM;
use c_its_parser::standards::spatem_2_2_1::spatem_pdu_descriptions::SPATEM;
use serde_json::Value;

pub(crate) use self::denm::{denm, negation};
pub use self::framing::Frame;
use self::j2735::{MAP_ID, MessageFrame, SPAT_ID};
use self::safety::Safety;
use crate::Header;
use crate::error::{DecodeError, Result};
use crate::summary::{BSM_ID, Decoded, Kind, PSM_ID};

/// Most characters of a codec's error that are kept.
const ERROR_CHARS_MAX: usize = 160;

/// The types of ETSI TS 102 894-2 that are not decoded.
const OTHER_TYPES: [(u8, &str); 10] = [
    (3, "poi"),
    (7, "evrsr"),
    (8, "tistpg"),
    (9, "srem"),
    (10, "ssem"),
    (11, "evcsn"),
    (12, "saem"),
    (13, "rtcmem"),
    (15, "imzm"),
    (16, "vam"),
];

enum Message {
    Safety(Safety),
    SaeMap(Box<MapData>),
    SaeSpat(Box<sae_spat::Spat>),
    CamV1(Box<version1::Cam>),
    Cam(Box<CAM>),
    DenmV1(Box<version1::Denm>),
    /// Release 1 has version 2 as well, and allows cause codes that release 2 does not.
    DenmRelease1(Box<release1::DENM>),
    Denm(Box<DENM>),
    CpmV1(Box<CPM>),
    CpmV2(Box<CollectivePerceptionMessage>),
    SpatemV1(Box<spatem1::Spatem>),
    Spatem(Box<SPATEM>),
    Mapem(Box<MAPEM>),
    IvimV1(Box<ivim1::Ivim>),
    Ivim(Box<ivim::Ivim>),
}

pub(crate) fn decode(payload: &[u8], now: u64) -> Result<Decoded> {
    let bytes = Frame::of(payload)?.message;
    let decoded = guarded(|| Ok(fields::of(&parse(bytes)?, now)))?;
    let content = MessageFrame::of(bytes).map_or(bytes, |it| it.body);
    Ok(Decoded { site: decoded.site.map(|it| it.with_content(content)), ..decoded })
}

pub(crate) fn header(payload: &[u8]) -> Option<Header> {
    let bytes = Frame::of(payload).ok()?.message;
    if let Some(MessageFrame { id, name, body }) = MessageFrame::of(bytes) {
        let station_id = match id {
            BSM_ID => Some(Safety::of_bsm(body)?.id()),
            PSM_ID => Some(Safety::of_psm(body)?.id()),
            _ => None,
        };
        return Some(Header { name, message_id: id, station_id });
    }
    let [1..=3, message_id, a, b, c, d, _, ..] = *bytes else { return None };
    let decoded = Kind::ALL.into_iter().map(|it| (it as u8, it.name()));
    let (_, name) = decoded.chain(OTHER_TYPES).find(|(id, _)| *id == message_id)?;
    Some(Header { name, message_id, station_id: Some(u32::from_be_bytes([a, b, c, d])) })
}

pub(crate) fn signed_at(payload: &[u8]) -> Option<u64> {
    Frame::of(payload).ok()?.signed_at()
}

pub(crate) fn to_json(payload: &[u8]) -> Result<String> {
    fn jer(message: &impl rasn::Encode) -> Result<String> {
        ungrouped(rasn::jer::encode(message).map_err(|error| malformed(error.kind))?)
    }
    guarded(|| match parse(Frame::of(payload)?.message)? {
        Message::Safety(message) => Ok(message.to_json().to_string()),
        Message::SaeMap(message) => {
            let mut value = serde_json::from_str(&jer(&*message)?)?;
            j2735::shift_longitudes(&mut value);
            Ok(serde_json::json!({"messageId": MAP_ID, "value": value}).to_string())
        }
        Message::SaeSpat(message) => {
            Ok(format!(r#"{{"messageId":{SPAT_ID},"value":{}}}"#, jer(&*message)?))
        }
        Message::CamV1(message) => jer(&*message),
        Message::Cam(message) => jer(&*message),
        Message::DenmV1(message) => jer(&*message),
        Message::DenmRelease1(message) => jer(&*message),
        Message::Denm(message) => jer(&*message),
        Message::CpmV1(message) => jer(&*message),
        Message::CpmV2(message) => jer(&*message),
        Message::SpatemV1(message) => jer(&*message),
        Message::Spatem(message) => jer(&*message),
        Message::Mapem(message) => jer(&*message),
        Message::IvimV1(message) => jer(&*message),
        Message::Ivim(message) => jer(&*message),
    })
}

/// `rasn` writes an extension group as an object. In JER, its fields stand beside the others.
fn ungrouped(text: String) -> Result<String> {
    const GROUP: &str = "SEQUENCE";
    fn ungroup(json: &mut Value) {
        if let Value::Object(fields) = json {
            if let Some(Value::Object(group)) = fields.remove(GROUP) {
                fields.extend(group);
            }
            fields.values_mut().for_each(ungroup);
        }
        json.as_array_mut().into_iter().flatten().for_each(ungroup);
    }
    if !text.contains(GROUP) {
        return Ok(text);
    }
    let mut json = serde_json::from_str(&text)?;
    ungroup(&mut json);
    Ok(json.to_string())
}

/// Turns a panic of the codecs into an error. Invalid messages cause some, and any client can send
/// those, so they are not printed either.
fn guarded<T>(work: impl FnOnce() -> Result<T> + UnwindSafe) -> Result<T> {
    thread_local!(static IS_DECODING: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = take_hook();
        set_hook(Box::new(move |panic| {
            if !IS_DECODING.get() {
                usual(panic);
            }
        }));
    });
    let was_decoding = IS_DECODING.replace(true);
    let outcome = catch_unwind(work).unwrap_or_else(|_| Err(malformed("the decoder failed")));
    IS_DECODING.set(was_decoding);
    outcome
}

fn malformed(cause: impl ToString) -> DecodeError {
    let cause = cause.to_string();
    DecodeError::Malformed(
        cause.lines().take(1).flat_map(str::chars).take(ERROR_CHARS_MAX).collect(),
    )
}

/// The value at the start of `bytes`, and the bytes after it, which can be a frame's padding.
fn leading<T: rasn::Decode>(bytes: &[u8]) -> Result<(T, &[u8])> {
    rasn::uper::decode_with_remainder(bytes).map_err(|error| malformed(error.kind))
}

fn parse(bytes: &[u8]) -> Result<Message> {
    fn uper<T: rasn::Decode>(bytes: &[u8]) -> Result<Box<T>> {
        leading(bytes).map(|(message, _)| Box::new(message))
    }
    let [version, id, ..] = *bytes else { return Err(malformed("it is too short")) };
    let body = || MessageFrame::of(bytes).map(|it| it.body);
    match (Kind::ALL.into_iter().find(|kind| *kind as u8 == id), version) {
        (None, 0) if id == BSM_ID => body()
            .and_then(Safety::of_bsm)
            .map(Message::Safety)
            .ok_or(DecodeError::Field("coreData")),
        (None, 0) if id == PSM_ID => body()
            .and_then(Safety::of_psm)
            .map(Message::Safety)
            .ok_or(DecodeError::Field("position")),
        (None, 0) if id == MAP_ID => uper(body().unwrap_or_default()).map(Message::SaeMap),
        (None, 0) if id == SPAT_ID => uper(body().unwrap_or_default()).map(Message::SaeSpat),
        (None, _) => Err(DecodeError::MessageId(id)),
        (Some(Kind::Cam), 1) => uper(bytes).map(Message::CamV1),
        (Some(Kind::Cam), 2) => uper(bytes).map(Message::Cam),
        (Some(Kind::Denm), 1) => uper(bytes).map(Message::DenmV1),
        (Some(Kind::Denm), 2) => {
            uper(bytes).map(Message::Denm).or_else(|_| uper(bytes).map(Message::DenmRelease1))
        }
        (Some(Kind::Cpm), 1) => uper(bytes).map(Message::CpmV1),
        (Some(Kind::Cpm), 2) => cpm::parse(bytes).map(|it| Message::CpmV2(it.into())),
        (Some(Kind::Mapem), 1 | 2) => uper(bytes).map(Message::Mapem),
        (Some(Kind::Spatem), 1) => uper(bytes).map(Message::SpatemV1),
        (Some(Kind::Spatem), 2) => uper(bytes).map(Message::Spatem),
        (Some(Kind::Ivim), 1) => uper(bytes).map(Message::IvimV1),
        (Some(Kind::Ivim), 2) => uper(bytes).map(Message::Ivim),
        (Some(_), _) => Err(DecodeError::Version(version.into())),
    }
}
