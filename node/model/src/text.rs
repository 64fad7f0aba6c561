//! Decodes text files as editors save them.
//!
//! Windows editors write a byte order mark, and PowerShell's `>` writes UTF-16. Every reader of a
//! file that people edit passes its bytes through [`decode`].

use std::borrow::Cow;

/// A file is neither UTF-8 nor UTF-16.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid UTF-8 or UTF-16: save the file as UTF-8")]
pub struct NotText {
    /// The first line with an invalid character, counted from 1.
    pub line: usize,
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark, without that mark.
///
/// # Errors
/// The bytes are in another encoding.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    match bytes {
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes).map(Cow::Owned),
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes).map(Cow::Owned),
        [0xEF, 0xBB, 0xBF, rest @ ..] | rest => std::str::from_utf8(rest)
            .map(Cow::Borrowed)
            .map_err(|error| invalid_after(&rest[..error.valid_up_to()])),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NotText> {
    let (pairs, odd) = bytes.as_chunks();
    let mut text = String::with_capacity(pairs.len());
    for character in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(character.map_err(|_| invalid_after(text.as_bytes()))?);
    }
    if odd.is_empty() { Ok(text) } else { Err(invalid_after(text.as_bytes())) }
}

fn invalid_after(valid: &[u8]) -> NotText {
    NotText { line: valid.split(|byte| *byte == b'\n').count() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_select_the_encoding_and_are_removed() {
        let files: [&[u8]; 4] =
            [b"a\xC3\xBC", b"\xEF\xBB\xBFa\xC3\xBC", b"\xFF\xFEa\0\xFC\0", b"\xFE\xFF\0a\0\xFC"];
        for file in files {
            assert_eq!(decode(file).unwrap(), "aü");
        }
    }

    #[test]
    fn an_error_names_the_line() {
        assert_eq!(decode(b"a\nM\xFCller"), Err(NotText { line: 2 }));
        assert_eq!(decode(b"\xFF\xFEa\0\n\0\0\xD8"), Err(NotText { line: 2 }));
        assert_eq!(decode(b"\xFF\xFEa\0b"), Err(NotText { line: 1 }));
    }
}
