//! Reads ETSI's CAM, DENM, CPM, SPATEM, MAPEM and IVIM, and SAE J2735's BSM, PSM, MAP and SPaT. The crate does no I/O.
//!
//! | what | module |
//! |---|---|
//! | the common fields, and ETSI's units | `summary` |
//! | the JSON of Orange's its-client, and of Vanetza-NAP | `envelope`, `vanetza`, `json` |
//! | UPER, bare or in a frame (feature `etsi`) | `uper` |
//! | intersections, road signs and zones | `site` |
//! | the type of a message, and the place in its topic | `header`, `tile` |
//! | the DENMs of an operator | `denm` |
//! | the result of `verge-signatures` | `verdict` |
//! | a CAM encoder for simulated vehicles (feature `etsi`) | `cam` |

#[cfg(feature = "etsi")]
mod cam;
mod denm;
mod envelope;
mod error;
mod header;
mod json;
mod site;
mod summary;
#[cfg(test)]
mod tests;
pub mod tile;
#[cfg(feature = "etsi")]
mod uper;
mod vanetza;
mod verdict;

pub use self::denm::{denm_json, denm_uper, negation};
use self::envelope::Envelope;
pub use self::error::DecodeError;
pub use self::header::Header;
pub use self::site::Site;
pub use self::summary::{Decoded, Kind, Summary, Termination, Warning};
#[cfg(feature = "etsi")]
pub use self::uper::Frame;
use self::vanetza::Vanetza;
pub use self::verdict::{Signer, Unverified, Verdict};

/// The result of reading a message. An error is one line for the operator.
pub type Result<T> = std::result::Result<T, String>;

/// Largest payload that is read.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 10;

/// The start of ETSI's time, in milliseconds since 1970, less the leap seconds since.
pub const ITS_EPOCH_MS: u64 = summary::ITS_EPOCH_MS;

/// Whether this build reads UPER.
pub const READS_UPER: bool = cfg!(feature = "etsi");

/// The common fields of a message in any form. `now`, in milliseconds since 1970, resolves the
/// 16-bit time of a CAM.
///
/// # Errors
/// The payload is not a message that this build reads.
pub fn decode(payload: &[u8], now: u64) -> std::result::Result<Decoded, DecodeError> {
    let Some(json) = json::parse(bounded(payload)?)? else { return uper::decode(payload, now) };
    match Envelope::of(&json)? {
        Some(envelope) => envelope.decode(now),
        None => Vanetza::of(&json)?.decode(now),
    }
}

/// The summary that [`decode`] gives.
///
/// # Errors
/// The payload is not a message that this build reads.
pub fn summarize(payload: &[u8], now: u64) -> Result<Summary> {
    decode(payload, now).map(|it| it.summary).map_err(|error| error.to_string())
}

/// The whole message as JSON text: UPER by the JSON Encoding Rules, and JSON without its envelope.
///
/// # Errors
/// The payload is not a message that this build reads.
pub fn to_json(payload: &[u8]) -> Result<String> {
    let convert = || {
        let Some(json) = json::parse(bounded(payload)?)? else { return uper::to_json(payload) };
        match Envelope::of(&json)? {
            Some(envelope) => envelope.to_json(),
            None => Ok(Vanetza::of(&json)?.message.to_string()),
        }
    };
    convert().map_err(|error| error.to_string())
}

/// A payload without the headers and signature, which change with each repetition of its message.
#[must_use]
pub fn unframed(payload: &[u8]) -> &[u8] {
    #[cfg(feature = "etsi")]
    if let Ok(frame) = Frame::of(payload) {
        return frame.message;
    }
    payload
}

/// When a payload says that it was signed, in milliseconds since 1970. Only a verdict makes that true.
#[must_use]
pub fn signed_at(payload: &[u8]) -> Option<u64> {
    uper::signed_at(payload)
}

/// The smallest CAM in UPER that has the fields of `summary`. All others are "unavailable".
///
/// # Errors
/// A field is out of ETSI's range, or this build lacks the feature `etsi`.
pub fn encode_cam(summary: &Summary) -> Result<Vec<u8>> {
    #[cfg(feature = "etsi")]
    return cam::encode(summary);
    #[cfg(not(feature = "etsi"))]
    Err(format!("cannot encode a {}: {}", summary.kind.name(), uper::MISSING))
}

fn bounded(payload: &[u8]) -> error::Result<&[u8]> {
    match payload.len() {
        ..=PAYLOAD_BYTES_MAX => Ok(payload),
        _ => Err(DecodeError::TooLarge),
    }
}

#[cfg(not(feature = "etsi"))]
mod uper {
    use verge_model::feature::MissingFeature;

    use crate::error::{DecodeError, Result};

    pub(crate) const MISSING: MissingFeature = MissingFeature::new("etsi");

    pub(crate) fn decode(_payload: &[u8], _now: u64) -> Result<crate::Decoded> {
        Err(DecodeError::NotBuilt(MISSING))
    }

    pub(crate) fn header(_payload: &[u8]) -> Option<crate::Header> {
        None
    }

    pub(crate) fn signed_at(_payload: &[u8]) -> Option<u64> {
        None
    }

    pub(crate) fn denm(
        _warning: &crate::Warning,
        _numbers: crate::denm::Numbers,
    ) -> Result<Vec<u8>> {
        Err(DecodeError::NotBuilt(MISSING))
    }

    pub(crate) fn negation(_payload: &[u8]) -> Result<Vec<u8>> {
        Err(DecodeError::NotBuilt(MISSING))
    }

    pub(crate) fn to_json(_payload: &[u8]) -> Result<String> {
        Err(DecodeError::NotBuilt(MISSING))
    }
}
