//! Payloads as text, for the admin API and packet traces.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a payload is written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Encoding {
    #[default]
    Plain,
    Base64,
}

impl Encoding {
    /// The start of a payload: as it is if it is text, and else in base64.
    pub(crate) fn show(payload: &[u8], bytes_max: usize) -> (String, Self) {
        match str::from_utf8(payload) {
            Ok(text) => (text[..text.floor_char_boundary(bytes_max)].to_owned(), Self::Plain),
            Err(_) => (BASE64.encode(&payload[..payload.len().min(bytes_max)]), Self::Base64),
        }
    }
}
