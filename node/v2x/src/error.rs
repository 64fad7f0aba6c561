//! Why a payload is not read.

use verge_model::feature::MissingFeature;

use crate::PAYLOAD_BYTES_MAX;

pub(crate) type Result<T> = std::result::Result<T, DecodeError>;

/// Why a payload is not read. Its text is one line.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// It exceeds [`PAYLOAD_BYTES_MAX`].
    #[error("a V2X message has at most {PAYLOAD_BYTES_MAX} bytes")]
    TooLarge,
    /// It only begins like JSON.
    #[error("not JSON: {0}")]
    Json(#[from] serde_json::Error),
    /// It is other JSON.
    #[error("the JSON is no message of its-client or Vanetza-NAP")]
    UnknownJson,
    /// A field that its type needs is absent or unreadable.
    #[error("the message has no valid {0}")]
    Field(&'static str),
    /// Its layout may be any.
    #[error("version {0} is not supported")]
    Version(u64),
    /// It is of another type.
    #[error("message id {0} is not supported")]
    MessageId(u8),
    /// Its headers or its encoding are invalid.
    #[error("not an ETSI message: {0}")]
    Malformed(String),
    /// This build reads only JSON.
    #[error("not JSON, and UPER cannot be read: {0}")]
    NotBuilt(MissingFeature),
}
