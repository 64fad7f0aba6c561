//! Tagged fields after a released body, where earlier releases do not look.
//!
//! A field is its tag, its length in two big-endian bytes, and its value. A reader skips tags that it
//! does not know, so fields can be added and retired in any order.

/// The longest value.
pub const VALUE_BYTES_MAX: usize = u16::MAX as usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field<'a> {
    pub tag: u8,
    pub value: &'a [u8],
}

/// Appends a field of at most [`VALUE_BYTES_MAX`].
#[inline]
pub fn put(tag: u8, value: &[u8], out: &mut Vec<u8>) {
    let len = u16::try_from(value.len()).expect("callers bound their values");
    out.push(tag);
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(value);
}

/// The complete fields in the bytes that follow a body.
#[inline]
pub fn fields(mut bytes: &[u8]) -> impl Iterator<Item = Field<'_>> {
    std::iter::from_fn(move || {
        let (&[tag, high, low], rest) = bytes.split_first_chunk()?;
        let value;
        (value, bytes) = rest.split_at_checked(u16::from_be_bytes([high, low]).into())?;
        Some(Field { tag, value })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_field_ends_the_trailer() {
        let mut bytes = Vec::new();
        put(1, &[], &mut bytes);
        put(9, &[7], &mut bytes);
        assert_eq!(bytes, [1, 0, 0, 9, 0, 1, 7]);
        assert_eq!(fields(&bytes).last(), Some(Field { tag: 9, value: &[7] }));
        assert_eq!(fields(&bytes[..6]).last(), Some(Field { tag: 1, value: &[] }));
    }
}
