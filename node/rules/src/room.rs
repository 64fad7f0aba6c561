//! Bounds the memory of one decoded document. Decoders charge each part before they make it.

use crate::Result;
use crate::value::Value;

/// Most values in one document: more than a megabyte of JSON holds.
const VALUES_MAX: usize = 550_000;

/// Most bytes that one document holds in memory.
const BYTES_MAX: usize = 64 << 20;

/// An element of an array whose capacity doubles, or the header of a text.
pub(crate) const VALUE_BYTES: usize = 2 * size_of::<Value>();

/// An entry of a map whose capacity doubles.
pub(crate) const ENTRY_BYTES: usize = 2 * VALUE_BYTES;

/// A map that is not empty has room for four entries.
pub(crate) const MAP_BYTES: usize = 4 * VALUE_BYTES;

/// What is left of the limits.
#[derive(Debug)]
pub(crate) struct Room {
    values: usize,
    bytes: usize,
}

impl Room {
    pub(crate) const fn new() -> Self {
        Self { values: VALUES_MAX, bytes: BYTES_MAX }
    }

    #[inline]
    pub(crate) fn take(&mut self, values: usize, bytes: usize) -> Result<()> {
        let left = self.values.checked_sub(values).zip(self.bytes.checked_sub(bytes));
        let too_large = || format!("more than {VALUES_MAX} values or {BYTES_MAX} bytes in memory");
        (self.values, self.bytes) = left.ok_or_else(too_large)?;
        Ok(())
    }

    /// The bytes that were taken.
    pub(crate) const fn used(&self) -> usize {
        BYTES_MAX - self.bytes
    }
}
