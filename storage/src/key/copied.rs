//! `copied`: lists the log segments of other nodes' sessions that are replicated in `copy`.
//!
//! ```text
//! origin u64 │ log id u64 │ epoch u64 │ principal, each byte 00 as 00 FF │ 00 │ client id
//! ```

use verge_model::{ClientKey, Epoch};

use super::{CopiedLog, Key, KeyBuf, KeyError, Reader, Row, client};
use crate::family::Family;
use crate::record::OpenRecord;

/// The key under which the copy of a log is found: what the origin wrote of a client's session under
/// its claim of this epoch.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopiedKey {
    /// Whose it is.
    pub log: CopiedLog,
    /// The epoch of the origin's claim.
    pub epoch: Epoch,
    pub client: ClientKey,
}

impl Key for CopiedKey {
    const FAMILY: Family = Family::Copied;

    fn encode(&self) -> KeyBuf {
        let mut out = self.log.prefix();
        out.extend_from_slice(&self.epoch.to_be_bytes());
        client::encode(&self.client, &mut out);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, KeyError> {
        let mut fields = Reader(bytes);
        let log = CopiedLog { origin: fields.node()?, log_id: fields.u64()? };
        Ok(Self { log, epoch: fields.u64()?, client: client::decode(fields.0)? })
    }
}

impl Row for CopiedKey {
    type Record = OpenRecord;
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;
    use crate::key::order;

    #[test]
    fn logs_come_by_disk_then_epoch_then_client() {
        let key = |log_id, epoch, client: &str| CopiedKey {
            log: CopiedLog { origin: NodeKey(1), log_id },
            epoch,
            client: ClientKey::anonymous(client),
        };
        order::holds(&[key(7, 1, "a"), key(7, 1, "b"), key(7, 2, "a"), key(8, 0, "a")]);
    }
}
