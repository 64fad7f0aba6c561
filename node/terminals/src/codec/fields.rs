//! Reads the fields of a command in JSON, and appends them to a body.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::CommandError;

/// A value, with the name that an error gives it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Given<'a> {
    pub(super) name: &'static str,
    pub(super) value: &'a Value,
}

pub(super) fn parse(payload: &[u8]) -> Result<Value, CommandError> {
    let payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    serde_json::from_slice(payload).map_err(|_| CommandError::Json)
}

impl<'a> Given<'a> {
    pub(super) fn field(object: &'a Value, name: &'static str) -> Self {
        Self { name, value: &object[name] }
    }

    pub(super) fn error(self) -> CommandError {
        CommandError::Field(self.name)
    }

    /// `None` if the field is missing or null.
    pub(super) fn present(self) -> Option<Self> {
        (!self.value.is_null()).then_some(self)
    }

    /// A number that fits so many bytes. It may be a text such as `"0x0A"`.
    pub(super) fn number(self, width: usize) -> Result<u32, CommandError> {
        let number = self.value.as_u64().or_else(|| id(self.value.as_str()?));
        let fitting = number.filter(|number| number >> (8 * width) == 0);
        fitting.map(|number| number as u32).ok_or(self.error())
    }

    pub(super) fn put_number(self, width: usize, body: &mut Vec<u8>) -> Result<(), CommandError> {
        body.extend_from_slice(&self.number(width)?.to_be_bytes()[4 - width..]);
        Ok(())
    }

    pub(super) fn gbk(self) -> Result<Vec<u8>, CommandError> {
        let (bytes, _, is_lossy) =
            encoding_rs::GBK.encode(self.value.as_str().ok_or(self.error())?);
        if is_lossy { Err(self.error()) } else { Ok(bytes.into_owned()) }
    }

    pub(super) fn base64(self) -> Result<Vec<u8>, CommandError> {
        self.value.as_str().and_then(|text| STANDARD.decode(text).ok()).ok_or(self.error())
    }

    /// The items of a list of at most 255.
    pub(super) fn items(self) -> Result<impl ExactSizeIterator<Item = Self>, CommandError> {
        let items = self.value.as_array().filter(|items| items.len() <= u8::MAX.into());
        Ok(items.ok_or(self.error())?.iter().map(move |value| Self { value, ..self }))
    }
}

/// A number in decimal, or in hexadecimal after `0x`.
pub(super) fn id(text: &str) -> Option<u64> {
    match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}
