//! `copy`: session replicas, which mirror the rows of other nodes' sessions.
//!
//! ```text
//! origin u64 │ log id u64 │ session number u64 │ family u8 │ rest of the original key
//! ```
//!
//! The session number is the origin's. A message that several queue rows reference at the origin is
//! stored inline in each of them here.

use verge_model::NodeKey;

use super::{Key, KeyBuf, KeyError, KeyRange, Reader};
use crate::family::Family;

/// The disk that rows are copies of: a node has another log id when it has another disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CopiedLog {
    pub origin: NodeKey,
    /// The log id of its data directory.
    pub log_id: u64,
}

impl CopiedLog {
    /// The disk that a key in `copy` or `copied` is about.
    #[must_use]
    pub fn of_key(key: &[u8]) -> Option<Self> {
        let mut fields = Reader(key);
        Some(Self { origin: fields.node().ok()?, log_id: fields.u64().ok()? })
    }

    /// What the keys of all its rows begin with, in `copy` and in `copied`.
    #[must_use]
    pub fn prefix(self) -> KeyBuf {
        let mut out = KeyBuf::from_slice(&self.origin.0.to_be_bytes());
        out.extend_from_slice(&self.log_id.to_be_bytes());
        out
    }
}

/// The key of a copied row. Values are those of the row's family.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyKey {
    /// Whose it is.
    pub log: CopiedLog,
    /// The session, by its number there.
    pub session_no: u64,
    /// The row's family there.
    pub family: Family,
    /// What follows the session number in the row's key there.
    pub rest: KeyBuf,
}

impl CopyKey {
    /// All rows of a session.
    #[must_use]
    pub fn of(log: CopiedLog, session_no: u64) -> KeyRange {
        let mut prefix = log.prefix();
        prefix.extend_from_slice(&session_no.to_be_bytes());
        KeyRange::prefix(&prefix)
    }

    /// The copy of a row whose key begins with its session's number; `None`: it does not.
    #[must_use]
    pub fn of_row(log: CopiedLog, family: Family, key: &[u8]) -> Option<Self> {
        let (session_no, rest) = key.split_first_chunk()?;
        let session_no = u64::from_be_bytes(*session_no);
        Some(Self { log, session_no, family, rest: KeyBuf::from_slice(rest) })
    }

    /// The key that the row would have in its family, were it of another session.
    #[must_use]
    pub fn row_of(&self, session_no: u64) -> KeyBuf {
        let mut out = KeyBuf::from_slice(&session_no.to_be_bytes());
        out.extend_from_slice(&self.rest);
        out
    }
}

impl Key for CopyKey {
    const FAMILY: Family = Family::Copy;

    fn encode(&self) -> KeyBuf {
        let mut out = self.log.prefix();
        out.extend_from_slice(&self.session_no.to_be_bytes());
        out.push(self.family.number());
        out.extend_from_slice(&self.rest);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, KeyError> {
        let mut fields = Reader(bytes);
        let log = CopiedLog { origin: fields.node()?, log_id: fields.u64()? };
        let session_no = fields.u64()?;
        let family = Family::from_number(fields.u8()?).ok_or(KeyError::NoName)?;
        Ok(Self { log, session_no, family, rest: KeyBuf::from_slice(fields.0) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::{LANE_OWN, QueueKey, order};

    #[test]
    fn rows_come_by_disk_then_session_then_family() {
        let key = |origin, log_id, session_no, family, rest: &[u8]| CopyKey {
            log: CopiedLog { origin: NodeKey(origin), log_id },
            session_no,
            family,
            rest: KeyBuf::from_slice(rest),
        };
        let keys = [
            key(1, 7, 1, Family::Session, b""),
            key(1, 7, 1, Family::Queue, b"\x01"),
            key(1, 7, 1, Family::Queue, b"\x02"),
            key(1, 7, 2, Family::Session, b""),
            key(1, 8, 0, Family::Session, b""),
            key(2, 0, 0, Family::Session, b""),
        ];
        order::holds(&keys);
        let of = CopyKey::of(keys[0].log, 1);
        let held: Vec<bool> = keys.iter().map(|key| of.contains(&key.encode())).collect();
        assert_eq!(held, [true, true, true, false, false, false]);
    }

    #[test]
    fn a_row_is_found_by_its_own_key_and_may_be_given_to_another_session() {
        let log = CopiedLog { origin: NodeKey(1), log_id: 7 };
        let queued = |session_no| QueueKey { session_no, lane: LANE_OWN, seq: 9 };
        let copy = CopyKey::of_row(log, Family::Queue, &queued(5).encode()).unwrap();
        assert_eq!((copy.session_no, copy.family), (5, Family::Queue));
        assert_eq!(QueueKey::decode(&copy.row_of(6)), Ok(queued(6)));
        assert_eq!(CopyKey::of_row(log, Family::Queue, b"short"), None);
    }
}
