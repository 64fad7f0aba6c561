//! Decodes UPER with the codecs of `c-its-parser`, by the message's id and protocol version.

mod bsm;
mod fields;
mod framing;
mod version1;

use std::cell::Cell;
use std::panic::{UnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

use c_its_parser::standards::cam_1_4_1::cam_pdu_descriptions::CAM;
use c_its_parser::standards::cdd_2_2_1::etsi_its_cdd::{Ext1, Ext2, VarLengthNumber};
use c_its_parser::standards::cpm_1::cpm_pdu_descriptions::CPM;
use c_its_parser::standards::cpm_2_1_1::cpm_pdu_descriptions::CollectivePerceptionMessage;
use c_its_parser::standards::denm_1_3_1::denm_pdu_descriptions as release1;
use c_its_parser::standards::denm_2_2_1::denm_pdu_description::DENM;
use c_its_parser::standards::ivim_2_2_1::ivi::{
    ISO14823Attribute, ISO14823Attributes, IviContainer, RSCodeCode,
};
use c_its_parser::standards::ivim_2_2_1::ivim_pdu_descriptions::IVIM;
use c_its_parser::standards::mapem_2_2_1::mapem_pdu_descriptions::MAPEM;
use c_its_parser::standards::spatem_2_2_1::spatem_pdu_descriptions::SPATEM;

use self::bsm::Bsm;
use crate::error::{DecodeError, Result};
use crate::summary::{BSM_ID, Decoded, Kind};

/// Most characters of a codec's error that are kept.
const ERROR_CHARS_MAX: usize = 160;

enum Message {
    Bsm(Bsm),
    CamV1(Box<version1::Cam>),
    Cam(Box<CAM>),
    DenmV1(Box<version1::Denm>),
    /// Release 1 has version 2 as well, and allows cause codes that release 2 does not.
    DenmRelease1(Box<release1::DENM>),
    Denm(Box<DENM>),
    CpmV1(Box<CPM>),
    CpmV2(Box<CollectivePerceptionMessage>),
    Spatem(Box<SPATEM>),
    Mapem(Box<MAPEM>),
    Ivim(Box<IVIM>),
}

pub(crate) fn decode(payload: &[u8], now: u64) -> Result<Decoded> {
    guarded(|| Ok(fields::of(&parse(payload)?, now)))
}

pub(crate) fn to_json(payload: &[u8]) -> Result<String> {
    fn jer(message: &impl rasn::Encode) -> Result<String> {
        rasn::jer::encode(message).map_err(|error| malformed(error.kind))
    }
    guarded(|| match parse(payload)? {
        Message::Bsm(message) => Ok(message.to_json().to_string()),
        Message::CamV1(message) => jer(&*message),
        Message::Cam(message) => jer(&*message),
        Message::DenmV1(message) => jer(&*message),
        Message::DenmRelease1(message) => jer(&*message),
        Message::Denm(message) => jer(&*message),
        Message::CpmV1(message) => jer(&*message),
        Message::CpmV2(message) => jer(&*message),
        Message::Spatem(message) => jer(&*message),
        Message::Mapem(message) => jer(&*message),
        Message::Ivim(message) => jer(&*message),
    })
}

/// Turns a panic of the codecs into an error. Truncated frames cause some, and any client can send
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

fn parse(payload: &[u8]) -> Result<Message> {
    fn uper<T: rasn::Decode>(bytes: &[u8]) -> Result<Box<T>> {
        rasn::uper::decode(bytes).map(Box::new).map_err(|error| malformed(error.kind))
    }
    let bytes = &*framing::message(payload)?;
    let [version, id, ..] = *bytes else { return Err(malformed("it is too short")) };
    match (Kind::ALL.into_iter().find(|kind| *kind as u8 == id), version) {
        (None, 0) if id == BSM_ID => {
            Bsm::parse(bytes).map(Message::Bsm).ok_or(DecodeError::Field("coreData"))
        }
        (None, _) => Err(DecodeError::MessageId(id)),
        (Some(Kind::Cam), 1) => uper(bytes).map(Message::CamV1),
        (Some(Kind::Cam), 2) => uper(bytes).map(Message::Cam),
        (Some(Kind::Denm), 1) => uper(bytes).map(Message::DenmV1),
        (Some(Kind::Denm), 2) => {
            uper(bytes).map(Message::Denm).or_else(|_| uper(bytes).map(Message::DenmRelease1))
        }
        (Some(Kind::Cpm), 1) => uper(bytes).map(Message::CpmV1),
        (Some(Kind::Cpm), 2) => uper(bytes).map(Message::CpmV2),
        (Some(Kind::Mapem), 1 | 2) => uper(bytes).map(Message::Mapem),
        (Some(Kind::Spatem), 1 | 2) => match uper::<SPATEM>(bytes)? {
            it if version == 1 && has_speed_confidence(&it) => {
                Err(DecodeError::Version1("an advisory speed's confidence"))
            }
            it => Ok(Message::Spatem(it)),
        },
        (Some(Kind::Ivim), 1 | 2) => match uper::<IVIM>(bytes)? {
            it if version == 1 && has_changed_part(&it) => {
                Err(DecodeError::Version1("a road sign's destination or long its-Rrid"))
            }
            it => Ok(Message::Ivim(it)),
        },
        (Some(_), _) => Err(DecodeError::Version(version.into())),
    }
}

fn has_speed_confidence(message: &SPATEM) -> bool {
    let states = message.spat.intersections.0.iter().flat_map(|it| &it.states.0);
    let lists = states.flat_map(|it| &it.state_time_speed.0).flat_map(|it| &it.speeds);
    lists.flat_map(|it| &it.0).any(|it| it.confidence.is_some())
}

fn has_changed_part(message: &IVIM) -> bool {
    let is_among = |all: &Option<ISO14823Attributes>| {
        all.iter().flat_map(|it| &it.0).any(|it| matches!(it, ISO14823Attribute::ddd(_)))
    };
    let has_any = |code: &RSCodeCode| {
        matches!(code, RSCodeCode::iso14823(it) if is_among(&it.attributes))
            || matches!(code, RSCodeCode::anyCatalogue(it) if is_among(&it.attributes))
    };
    message.ivi.optional.iter().flat_map(|all| &all.0).any(|container| {
        let IviContainer::giv(parts) = container else { return false };
        parts.0.iter().any(|part| {
            part.road_sign_codes.0.iter().any(|it| has_any(&it.code))
                || matches!(
                    part.its_rrid,
                    Some(VarLengthNumber::extension(Ext1::extension(Ext2::extension(_))))
                )
        })
    })
}
