//! Undoes what JSON does to a message's payload, so that a compressor finds it again in a sink's row.
//!
//! A rule writes a payload as an escaped string, or in base64 if it is no text. [`split`] gives the
//! original bytes of both, and [`join`] restores the row exactly.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Shorter strings and runs of base64 are left as they are.
const DECODED_MIN: usize = 32;

/// The characters that are escaped between two [`Part::Quote`]s, each with the one after the backslash.
const ESCAPES: [(u8, u8); 5] =
    [(b'"', b'"'), (b'\\', b'\\'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't')];

/// A piece of a payload. Variants are numbered on the wire.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Part {
    Plain(Bytes),
    /// Stands for its base64.
    Base64(Bytes),
    /// Opens or closes a string whose plain parts are unescaped.
    Quote,
}

/// The parts of a message's payload.
pub(super) fn split(payload: &Bytes) -> Vec<Part> {
    let mut parts = Vec::with_capacity(1);
    push_runs(payload, &mut parts);
    parts
}

/// The parts of a sink's row.
pub(super) fn split_row(row: &Bytes) -> Vec<Part> {
    let (mut parts, mut done, mut at) = (Vec::new(), 0, 0);
    while let Some(open) = row[at..].iter().position(|byte| *byte == b'"').map(|it| at + it) {
        let Some(len) = string_len(&row[open + 1..]) else { break };
        at = open + len + 2;
        if let Some(text) = unescape(&row[open + 1..][..len]) {
            push_runs(&row.slice(done..open), &mut parts);
            parts.push(Part::Quote);
            push_runs(&text, &mut parts);
            parts.push(Part::Quote);
            done = at;
        }
    }
    push_runs(&row.slice(done..), &mut parts);
    parts
}

/// The inverse of [`split`] and [`split_row`]: at most twice as long as the parts on the wire.
pub(super) fn join(parts: &[Part]) -> Bytes {
    if let [Part::Plain(whole)] = parts {
        return whole.clone();
    }
    let (mut out, mut is_quoted) = (Vec::new(), false);
    for part in parts {
        match part {
            Part::Plain(text) if is_quoted => {
                for byte in text {
                    match ESCAPES.iter().find(|(raw, _)| raw == byte) {
                        Some((_, letter)) => out.extend([b'\\', *letter]),
                        None => out.push(*byte),
                    }
                }
            }
            Part::Plain(text) => out.extend_from_slice(text),
            Part::Base64(bytes) => out.extend_from_slice(BASE64.encode(bytes).as_bytes()),
            Part::Quote => {
                out.push(b'"');
                is_quoted = !is_quoted;
            }
        }
    }
    out.into()
}

/// The bytes before the quote that closes a string.
fn string_len(rest: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        match rest.get(at)? {
            b'"' => return Some(at),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// `None` if it gains nothing, or [`join`] would not write the string so.
fn unescape(string: &[u8]) -> Option<Bytes> {
    if string.len() < DECODED_MIN || !string.contains(&b'\\') {
        return None;
    }
    let (mut text, mut bytes) = (Vec::with_capacity(string.len()), string.iter());
    while let Some(byte) = bytes.next() {
        text.push(match byte {
            b'\\' => {
                let letter = bytes.next()?;
                ESCAPES.iter().find(|(_, known)| known == letter)?.0
            }
            b'\n' | b'\r' | b'\t' => return None,
            other => *other,
        });
    }
    Some(text.into())
}

/// Decodes base64 wherever it stands, so that a payload which has some is the same in every row.
fn push_runs(text: &Bytes, parts: &mut Vec<Part>) {
    let is_digit = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let (mut done, mut at) = (0, 0);
    while at < text.len() {
        let digits = text[at..].iter().take_while(is_digit).count();
        let padding = text[at + digits..].iter().take(2).take_while(|it| **it == b'=').count();
        let end = at + digits + padding;
        if let Some(bytes) = decode(&text[at..end]) {
            parts.extend((done < at).then(|| Part::Plain(text.slice(done..at))));
            parts.push(Part::Base64(bytes));
            done = end;
        }
        at = end.max(at + 1);
    }
    parts.extend((done < text.len()).then(|| Part::Plain(text.slice(done..))));
}

/// Hexadecimal and decimal text compress better as they are.
fn decode(run: &[u8]) -> Option<Bytes> {
    let has = |first: u8, last: u8| run.iter().any(|byte| (first..=last).contains(byte));
    let is_likely = run.len() >= DECODED_MIN && has(b'g', b'z') && has(b'G', b'Z');
    // The engine refuses all but the one way to write these bytes.
    is_likely.then(|| BASE64.decode(run).ok().map(Bytes::from))?
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_row_shows_its_payload_as_the_message_has_it() {
        let binary = Bytes::from_iter((0..=200_u8).map(|it| it.wrapping_mul(73)));
        let row = Bytes::from(format!(r#"{{"payload":"{}","qos":1}}"#, BASE64.encode(&binary)));
        assert_eq!(split_row(&row)[1], Part::Base64(binary.clone()));

        let json = format!("{{\"frame\": \"{}\",\n\"speed\": 3}}", BASE64.encode(&binary));
        let escaped = json.replace('"', "\\\"").replace('\n', "\\n");
        let row = Bytes::from(format!(r#"{{"payload":"{escaped}","qos":1}}"#));
        assert_eq!(split_row(&row)[2..5], split(&json.into()));
        assert_eq!(join(&split_row(&row)), row);
    }

    proptest! {
        #[test]
        fn any_bytes_are_restored(
            text in r#"("|\\|\\"|\\n|\\u|\n|=|Zz[A-Za-z0-9+/]{28,34}={0,3}|[ -~]{0,9}){0,24}"#,
            noise in prop::collection::vec(any::<u8>(), 0..40),
        ) {
            let bytes = Bytes::from([text.as_bytes(), &noise].concat());
            prop_assert_eq!(join(&split(&bytes)), &bytes);
            prop_assert_eq!(join(&split_row(&bytes)), &bytes);
        }
    }
}
