//! Reads the Octet Encoding Rules (ITU-T X.696).
//!
//! Signatures cover encodings, so the reader hands out slices. `rasn` is not used: it allocates for
//! whatever count a list states, and one message could end the process.

/// Most entries of a list.
const ENTRIES_MAX: u64 = 256;

/// The bytes that are left. A read gives `None` if they are too few or invalid.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    /// An unsigned integer of so many bytes.
    pub(crate) fn fixed(&mut self, count: usize) -> Option<u64> {
        let bytes = self.take(count).filter(|it| it.len() <= 8)?;
        Some(bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    /// Bytes behind their length: a string, or an extension.
    pub(crate) fn sized(&mut self) -> Option<&'a [u8]> {
        let length = match self.byte()? {
            short @ ..0x80 => short.into(),
            long => self.fixed((long & 0x7f).into())?,
        };
        self.take(length.try_into().ok()?)
    }

    /// An unsigned integer without an upper bound.
    pub(crate) fn integer(&mut self) -> Option<u64> {
        self.sized().and_then(|bytes| Self(bytes).fixed(bytes.len()))
    }

    /// The number of a choice's alternative.
    pub(crate) fn choice(&mut self) -> Option<u8> {
        self.byte()?.checked_sub(0x80)
    }

    /// The preamble of a sequence: its extension bit if it has one, then one for each optional field.
    pub(crate) fn preamble<const N: usize>(&mut self) -> Option<[bool; N]> {
        self.byte().map(|bits| std::array::from_fn(|place| bits << place >= 0x80))
    }

    pub(crate) fn optional<T>(
        &mut self,
        is_present: bool,
        read: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<Option<T>> {
        if is_present { read(self).map(Some) } else { Some(None) }
    }

    pub(crate) fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        (0..self.integer().filter(|count| *count <= ENTRIES_MAX)?).map(|_| read(self)).collect()
    }

    /// Passes over the extensions of a sequence.
    pub(crate) fn extensions(&mut self) -> Option<()> {
        let count = self.sized()?.iter().skip(1).map(|bits| bits.count_ones()).sum();
        (0..count).try_for_each(|_: u32| self.sized().map(drop))
    }

    /// What was read since an earlier state.
    pub(crate) fn since(&self, earlier: Self) -> &'a [u8] {
        &earlier.0[..earlier.0.len() - self.0.len()]
    }
}
