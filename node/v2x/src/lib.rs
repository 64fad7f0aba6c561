//! Reads ETSI C-ITS messages: CAM, DENM, CPM, SPATEM, MAPEM and IVIM. The crate does no I/O.
//!
//! | what | module |
//! |---|---|
//! | the common fields, and ETSI's units | `summary` |
//! | the JSON envelope of Orange's its-client | `envelope` |
//! | UPER, with or without GeoNetworking (feature `etsi`) | `uper` |
//! | a CAM encoder for simulated vehicles (feature `etsi`) | `cam` |

#[cfg(feature = "etsi")]
mod cam;
mod envelope;
mod summary;
#[cfg(test)]
mod tests;
#[cfg(feature = "etsi")]
mod uper;

use self::envelope::Envelope;
pub use self::summary::{Kind, Summary, Termination, Warning};

/// The result of reading a message. An error is one line for the operator.
pub type Result<T> = std::result::Result<T, String>;

/// Largest payload that is read.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 10;

/// Whether this build reads UPER.
pub const READS_UPER: bool = cfg!(feature = "etsi");

/// The common fields of a message in any form. `now`, in milliseconds since 1970, resolves the
/// 16-bit time of a CAM.
///
/// # Errors
/// The payload is not a message that this build reads.
pub fn summarize(payload: &[u8], now: u64) -> Result<Summary> {
    match Envelope::parse(bounded(payload)?)? {
        None => uper::summarize(payload, now),
        Some(envelope) => match envelope.uper()? {
            Some(bytes) => uper::summarize(&bytes, envelope.timestamp().unwrap_or(now)),
            None => envelope.summary(),
        },
    }
}

/// The whole message as JSON text: UPER by the JSON Encoding Rules, an envelope as its `message`.
///
/// # Errors
/// The payload is not a message that this build reads.
pub fn to_json(payload: &[u8]) -> Result<String> {
    match Envelope::parse(bounded(payload)?)? {
        None => uper::to_json(payload),
        Some(envelope) => match envelope.uper()? {
            Some(bytes) => uper::to_json(&bytes),
            None => Ok(envelope.message().to_string()),
        },
    }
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

fn bounded(payload: &[u8]) -> Result<&[u8]> {
    match payload.len() {
        ..=PAYLOAD_BYTES_MAX => Ok(payload),
        _ => Err(format!("a V2X message has at most {PAYLOAD_BYTES_MAX} bytes")),
    }
}

#[cfg(not(feature = "etsi"))]
mod uper {
    use verge_model::feature::MissingFeature;

    pub(crate) const MISSING: MissingFeature = MissingFeature::new("etsi");

    pub(crate) fn summarize(_payload: &[u8], _now: u64) -> crate::Result<crate::Summary> {
        Err(format!("not JSON, and UPER cannot be read: {MISSING}"))
    }

    pub(crate) fn to_json(_payload: &[u8]) -> crate::Result<String> {
        Err(format!("not JSON, and UPER cannot be read: {MISSING}"))
    }
}
