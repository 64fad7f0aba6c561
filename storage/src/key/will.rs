//! `will`: message ids of the Wills that were published.
//!
//! ```text
//! message id: node u64, incarnation u32, seq u64
//! ```

use verge_model::MessageId;

use super::{Key, KeyBuf, KeyError, KeyRange, Reader, Row};
use crate::family::Family;
use crate::record::SeenRecord;

/// The key of a mark that a Will was published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WillKey(
    /// The name the Will's owner gave it.
    pub MessageId,
);

impl WillKey {
    /// All marks.
    #[must_use]
    pub fn all() -> KeyRange {
        KeyRange::all()
    }
}

impl Key for WillKey {
    const FAMILY: Family = Family::Will;

    fn encode(&self) -> KeyBuf {
        KeyBuf::from_slice(&self.0.to_bytes())
    }

    fn decode(bytes: &[u8]) -> Result<Self, KeyError> {
        let mut fields = Reader(bytes);
        let key = Self(fields.message()?);
        fields.end()?;
        Ok(key)
    }
}

impl Row for WillKey {
    type Record = SeenRecord;
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;
    use crate::key::order;

    #[test]
    fn rows_come_by_node_then_life() {
        let key = |node, incarnation, seq| {
            WillKey(MessageId { node: NodeKey(node), incarnation, seq: seq | MessageId::WILL })
        };
        order::holds(&[key(1, 2, 9), key(1, 3, 1), key(2, 0, 0)]);
        order::fixed_length(&key(1, 1, 1), 20);
        assert!(WillKey::all().contains(&key(u64::MAX, 0, 0).encode()));
    }
}
