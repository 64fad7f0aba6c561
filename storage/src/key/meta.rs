//! `meta`: named metadata of the data directory.
//!
//! ```text
//! "format" │ "node" │ "log_id" │ "boots" │ "buddy" │ "migrating"
//! "lives/" log │ "trimmed/" log: family u8, then the log's prefix in that family
//! ```
//!
//! [`meta`](crate::meta) registers all other rows of the family.

use super::{Key, KeyBuf, KeyError};
use crate::family::Family;
use crate::log::LogKey;

const FORMAT: &[u8] = b"format";
const NODE: &[u8] = b"node";
const LOG_ID: &[u8] = b"log_id";
const BOOTS: &[u8] = b"boots";
const BUDDY: &[u8] = b"buddy";
const LIVES: &[u8] = b"lives/";
const MIGRATING: &[u8] = b"migrating";
const TRIMMED: &[u8] = b"trimmed/";

/// The key of a fact about the data directory. Values: numbers big-endian, names as UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetaKey {
    /// Boot counter, u32.
    Boots,
    /// The node that has second copies of this one's sessions, u64, the log id of its disk, u64, and 1 if
    /// it has all of them, u8; absent where there is none.
    Buddy,
    /// Format of everything else, u32; this row keeps its layout in every format.
    Format,
    /// In which lives a forward log's rows were appended: of each its last sequence, u64, and the life, u32.
    Lives(LogKey),
    /// The directory's log id, u64.
    LogId,
    /// The format whose rows are being changed to those of [`MetaKey::Format`], u32; absent but
    /// during a migration.
    Migrating,
    /// The node's id.
    Node,
    /// The last sequence ever trimmed from a log, u64.
    Trimmed(LogKey),
}

impl MetaKey {
    /// The prefix of every [`MetaKey::Trimmed`].
    #[must_use]
    pub fn trimmed_prefix() -> &'static [u8] {
        TRIMMED
    }
}

impl Key for MetaKey {
    const FAMILY: Family = Family::Meta;

    fn encode(&self) -> KeyBuf {
        match self {
            Self::Boots => KeyBuf::from_slice(BOOTS),
            Self::Buddy => KeyBuf::from_slice(BUDDY),
            Self::Format => KeyBuf::from_slice(FORMAT),
            Self::LogId => KeyBuf::from_slice(LOG_ID),
            Self::Migrating => KeyBuf::from_slice(MIGRATING),
            Self::Node => KeyBuf::from_slice(NODE),
            Self::Lives(log) => of_log(LIVES, *log),
            Self::Trimmed(log) => of_log(TRIMMED, *log),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, KeyError> {
        match bytes {
            BOOTS => Ok(Self::Boots),
            BUDDY => Ok(Self::Buddy),
            FORMAT => Ok(Self::Format),
            LOG_ID => Ok(Self::LogId),
            MIGRATING => Ok(Self::Migrating),
            NODE => Ok(Self::Node),
            _ => match bytes.strip_prefix(LIVES) {
                Some(log) => log_of(log).map(Self::Lives),
                None => {
                    log_of(bytes.strip_prefix(TRIMMED).ok_or(KeyError::NoName)?).map(Self::Trimmed)
                }
            },
        }
    }
}

fn of_log(name: &[u8], log: LogKey) -> KeyBuf {
    let mut out = KeyBuf::from_slice(name);
    out.push(log.family().number());
    out.extend_from_slice(&log.prefix());
    out
}

fn log_of(bytes: &[u8]) -> Result<LogKey, KeyError> {
    let (&family, prefix) = bytes.split_first().ok_or(KeyError::Short)?;
    LogKey::from_prefix(Family::from_number(family).ok_or(KeyError::NoName)?, prefix)
}

#[cfg(test)]
mod tests {
    use verge_model::{Class, NodeKey};

    use super::*;
    use crate::key::order;

    #[test]
    fn names_read_back_and_trim_marks_come_last() {
        let forward = |peer, class| LogKey::Forward { peer: NodeKey(peer), class };
        order::holds(&[
            MetaKey::Boots,
            MetaKey::Buddy,
            MetaKey::Format,
            MetaKey::Lives(forward(1, Class::Bulk)),
            MetaKey::LogId,
            MetaKey::Migrating,
            MetaKey::Node,
            MetaKey::Trimmed(forward(1, Class::Bulk)),
            MetaKey::Trimmed(forward(2, Class::Safety)),
            MetaKey::Trimmed(LogKey::Outbox { stream: 0 }),
        ]);
        assert_eq!(MetaKey::decode(b"boot"), Err(KeyError::NoName));
        assert_eq!(MetaKey::decode(b"trimmed/"), Err(KeyError::Short));
        assert_eq!(MetaKey::decode(b"trimmed/\x01\0\0"), Err(KeyError::NoName));
    }
}
