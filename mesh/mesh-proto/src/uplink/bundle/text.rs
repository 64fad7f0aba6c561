//! Decodes the base64 in a payload, so that a compressor finds a message again in a row that has it so.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Shorter runs of base64 are left as they are.
const RUN_MIN: usize = 32;

/// A piece of a payload. Variants are numbered on the wire.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Part {
    Plain(Bytes),
    /// Stands for its base64.
    Base64(Bytes),
}

/// Decodes base64 wherever it stands, so that a payload which has some is the same in every stream.
pub(super) fn split(text: &Bytes) -> Vec<Part> {
    let is_digit = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let (mut parts, mut done, mut at) = (Vec::new(), 0, 0);
    while at < text.len() {
        let digits = text[at..].iter().take_while(is_digit).count();
        let padding = text[at + digits..].iter().take(2).take_while(|it| **it == b'=').count();
        let end = at + digits + padding;
        // In a row, which is MessagePack, the length of a string may look like its first digits.
        let start = at + (end - at) % 4;
        if let Some(bytes) = decode(&text[start..end]) {
            parts.extend((done < start).then(|| Part::Plain(text.slice(done..start))));
            parts.push(Part::Base64(bytes));
            done = end;
        }
        at = end.max(at + 1);
    }
    parts.extend((done < text.len()).then(|| Part::Plain(text.slice(done..))));
    parts
}

/// The inverse of [`split`].
pub(super) fn join(parts: &[Part]) -> Bytes {
    if let [Part::Plain(whole)] = parts {
        return whole.clone();
    }
    let mut out = Vec::new();
    for part in parts {
        match part {
            Part::Plain(text) => out.extend_from_slice(text),
            Part::Base64(bytes) => out.extend_from_slice(BASE64.encode(bytes).as_bytes()),
        }
    }
    out.into()
}

/// Hexadecimal and decimal text compress better as they are.
fn decode(run: &[u8]) -> Option<Bytes> {
    let has = |first: u8, last: u8| run.iter().any(|byte| (first..=last).contains(byte));
    let is_likely = run.len() >= RUN_MIN && has(b'g', b'z') && has(b'G', b'Z');
    // The engine refuses all but the one way to write these bytes.
    is_likely.then(|| BASE64.decode(run).ok().map(Bytes::from))?
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_string_of_any_length_in_a_row_gives_the_message_s_bytes() {
        for len in 200..500_u16 {
            let binary = Bytes::from_iter((0..len).map(|it| (it * 73) as u8));
            let text = BASE64.encode(&binary);
            let row = [b"\x82\xa1p\xda", &(text.len() as u16).to_be_bytes()[..], text.as_bytes()];
            let parts = split(&[&row.concat()[..], b"\xa1q\x01"].concat().into());
            assert_eq!(parts[1], Part::Base64(binary));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_restored(text in "(=|Zz[A-Za-z0-9+/]{28,34}={0,3}|.{0,9}){0,24}") {
            let bytes = Bytes::from(text);
            prop_assert_eq!(join(&split(&bytes)), bytes);
        }
    }
}
