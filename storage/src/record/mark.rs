//! Marker records, for rows whose key holds nearly all the information.

use serde::{Deserialize, Serialize};
use verge_model::UnixMillis;

use super::Record;

/// PUBREC was promised for this packet id of a publisher; a PUBLISH with it is a repetition until
/// PUBREL comes. [MQTT-4.3.3-10]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedRecord {}

impl Record for ReceivedRecord {
    const NAME: &'static str = "received";
    const VERSION: u8 = 1;

    fn encoded_len_hint(&self) -> usize {
        1
    }

    /// In a mesh, the broker appends a list of receipts, which begins with their number.
    fn decode(bytes: &[u8]) -> Result<Self, super::RecordError> {
        match bytes {
            [] => Err(super::RecordError::Empty { record: Self::NAME }),
            [Self::VERSION] | [Self::VERSION, 1..=u8::MAX, _, ..] => Ok(Self {}),
            [Self::VERSION, rest @ ..] => {
                Err(super::RecordError::Trailing { record: Self::NAME, bytes: rest.len() })
            }
            [version, body @ ..] => Self::decode_old(*version, body),
        }
    }
}

/// The session had this message, whatever became of it; a late fragment must not deliver it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenRecord {
    /// When it had it: the mark may go a linger after that, once no fragment is open.
    pub seen_at: UnixMillis,
}

impl SeenRecord {
    /// Its client has had it for good: a row that still owes it is a second copy's.
    pub const OVER: Self = Self { seen_at: UnixMillis(0) };
}

impl Record for SeenRecord {
    const NAME: &'static str = "seen";
    const VERSION: u8 = 1;

    fn encoded_len_hint(&self) -> usize {
        8
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::golden;

    #[test]
    fn golden_bytes() {
        golden::holds(&ReceivedRecord {}, "01");
        assert_eq!(ReceivedRecord::decode(&[1, 1, 7, 0, 0, 0]), Ok(ReceivedRecord {}));
        golden::holds(&SeenRecord { seen_at: UnixMillis(300) }, "01ac02");
    }
}
