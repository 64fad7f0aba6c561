//! Bytes on their way. An idle terminal has none, and then pays one word for each direction.

use std::ops::Deref;

use bytes::{Buf as _, BytesMut};

#[derive(Debug, Default)]
pub(crate) struct Buffer(Option<Box<BytesMut>>);

impl Buffer {
    /// The place to write more.
    pub(crate) fn end(&mut self) -> &mut BytesMut {
        self.0.get_or_insert_default()
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.end().extend_from_slice(bytes);
        }
    }

    /// Removes so many bytes from the front.
    pub(crate) fn consume(&mut self, count: usize) {
        if count == self.len() { self.0 = None } else { self.end().advance(count) }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.as_deref().map_or(&[], |bytes| bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_owns_nothing_once_all_is_consumed() {
        let mut buffer = Buffer::default();
        buffer.push(b"abc");
        buffer.consume(1);
        assert_eq!(&*buffer, b"bc");
        buffer.consume(2);
        buffer.push(b"");
        assert!(buffer.0.is_none());
    }
}
