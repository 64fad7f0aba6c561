//! Reads big-endian fields, and turns them into JSON by a table.

use std::borrow::Cow;

use time::OffsetDateTime;
use verge_model::Now;

use super::json::Json;

/// What is left of a frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(rest: &'a [u8]) -> Self {
        Self { rest }
    }

    pub(super) fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..count)
    }

    /// Of up to four bytes.
    pub(super) fn number(&mut self, width: usize) -> Option<u32> {
        Some(self.bytes(width)?.iter().fold(0, |high, byte| high << 8 | u32::from(*byte)))
    }

    /// Bytes after their length.
    pub(super) fn counted(&mut self, width: usize) -> Option<&'a [u8]> {
        let count = self.number(width)?;
        self.bytes(count as usize)
    }

    pub(super) fn take_rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// `None` if bytes are left.
    pub(super) fn end(&self) -> Option<()> {
        self.rest.is_empty().then_some(())
    }
}

/// A field with its name in JSON. A list has as many items as the number before it says.
#[derive(Debug, Clone, Copy)]
pub(super) enum Field {
    /// Of so many bytes.
    Number(&'static str, usize),
    /// A [`label`] of so many bytes.
    Text(&'static str, usize),
    /// Two digits in each of so many bytes.
    Digits(&'static str, usize),
    RestText(&'static str),
    RestBase64(&'static str),
    Object(&'static str, &'static [Field]),
    /// A list of numbers of so many bytes.
    Numbers(&'static str, usize),
    /// A list of four-byte codes, each with at least so many hexadecimal digits.
    Codes(&'static str, usize),
    /// A list of bytes, as one hexadecimal text.
    Hex(&'static str),
    Objects(&'static str, &'static [Field]),
}

/// Adds fields to the open object.
pub(super) fn write(fields: &[Field], from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    let mut count = 0;
    for field in fields {
        match *field {
            Field::Number(name, width) => {
                let number = from.number(width)?;
                json.key(name).number(number);
                // The two highest values are "abnormal" and "invalid", and count nothing.
                count = if number | 1 == u32::MAX >> (32 - 8 * width) { 0 } else { number };
            }
            Field::Text(name, bytes) => json.key(name).text(&label(from.bytes(bytes)?)),
            Field::Digits(name, bytes) => json.key(name).text(&hex::encode(from.bytes(bytes)?)),
            Field::RestText(name) => json.key(name).text(&label(from.take_rest())),
            Field::RestBase64(name) => json.key(name).base64(from.take_rest()),
            Field::Object(name, fields) => object(fields, from, json.key(name))?,
            Field::Hex(name) => {
                json.key(name).text(&hex::encode_upper(from.bytes(count as usize)?))
            }
            Field::Numbers(name, width) => list(count, json.key(name), |json| {
                from.number(width).map(|number| json.number(number))
            })?,
            Field::Codes(name, digits) => list(count, json.key(name), |json| {
                from.number(4).map(|code| json.text(&format!("{code:0digits$X}")))
            })?,
            Field::Objects(name, fields) => {
                list(count, json.key(name), |json| object(fields, from, json))?;
            }
        }
    }
    Some(())
}

pub(super) fn object(fields: &[Field], from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    write(fields, from, json.begin_object())?;
    json.end_object();
    Some(())
}

pub(super) fn list(
    count: u32,
    json: &mut Json,
    mut item: impl FnMut(&mut Json) -> Option<()>,
) -> Option<()> {
    json.begin_array();
    (0..count).try_for_each(|_| item(json))?;
    json.end_array();
    Some(())
}

/// Text without its padding; `None` if it is not GBK.
pub(super) fn gbk(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    encoding_rs::GBK.decode_without_bom_handling_and_without_replacement(&bytes[..end])
}

/// A name or number as makers write it: GBK or Chinese in UTF-8, padded with 0x00 or 0xFF. Other bytes become hexadecimal.
fn label(bytes: &[u8]) -> Cow<'_, str> {
    let end = bytes.iter().rposition(|byte| !matches!(byte, 0 | 0xFF)).map_or(0, |last| last + 1);
    let is_chinese = |text: &&str| text.chars().all(|it| it.is_ascii() || it >= '\u{4E00}');
    let utf8 = str::from_utf8(&bytes[..end]).ok().filter(is_chinese).map(Cow::from);
    utf8.or_else(|| gbk(&bytes[..end])).unwrap_or_else(|| hex::encode_upper(bytes).into())
}

pub(super) fn xor(bytes: &[u8]) -> u8 {
    bytes.iter().fold(0, |sum, byte| sum ^ byte)
}

/// The year of the century, month, day, hour, minute and second, so many hours east of UTC.
pub(super) fn calendar(now: Now, hours_east: i64) -> [u8; 6] {
    let secs = (now.wall.0 / 1_000).cast_signed() + hours_east * 3_600;
    let time = OffsetDateTime::from_unix_timestamp(secs).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let year = time.year().rem_euclid(100) as u8;
    [year, time.month().into(), time.day(), time.hour(), time.minute(), time.second()]
}

/// The value of `verge-position` for degrees with so many decimals. `None` if it is no place, or the 0,0 that a
/// receiver without a fix reports.
pub(super) fn position(lat: i64, lon: i64, decimals: u32) -> Option<String> {
    let one = 10_u64.pow(decimals);
    if lat.unsigned_abs() > 90 * one || lon.unsigned_abs() > 180 * one || (lat, lon) == (0, 0) {
        return None;
    }
    let (mut text, mut digits) = (String::with_capacity(26), itoa::Buffer::new());
    for (degrees, separator) in [(lat, ","), (lon, "")] {
        text.push_str(if degrees < 0 { "-" } else { "" });
        text.push_str(digits.format(degrees.unsigned_abs() / one));
        text.push('.');
        text.push_str(&digits.format(one + degrees.unsigned_abs() % one)[1..]);
        text.push_str(separator);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_never_unreadable() {
        let labels = [&b"T1\xff\xff"[..], b"\xc2\xb3A1\0", "京123456".as_bytes(), b"\x81\x01\0"];
        assert_eq!(labels.map(label), ["T1", "鲁A1", "京123456", "810100"]);
    }

    #[test]
    fn a_position_keeps_its_signs_and_leading_zeros() {
        assert_eq!(position(-500, 121_046_558, 6).unwrap(), "-0.000500,121.046558");
        assert_eq!([position(0, 0, 6), position(90_000_001, 1, 6)], [None, None]);
    }
}
