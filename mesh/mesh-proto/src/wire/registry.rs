//! Frames of the session registry: updates and lookups sent to replicas, and repair between them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{Claim, ClientKey, NodeKey};

/// Merge an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryPut {
    /// The sender's name for this state of the entry.
    pub id: u64,
    /// The entry.
    pub item: RegistryItem,
}

/// A registry entry on its way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryItem {
    /// Whose session.
    pub client: ClientKey,
    /// The entry, encoded.
    pub entry: Bytes,
}

impl RegistryItem {
    /// What it takes in a frame, at most.
    pub(crate) fn bytes(&self) -> usize {
        self.entry.len() + self.client.client_id.len() + self.client.principal.len() + 16
    }
}

/// Merged and durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryAck {
    /// The put.
    pub id: u64,
    /// Whose session.
    pub client: ClientKey,
    /// The owner's claim after the merge.
    pub winner: Claim,
    /// Whether that owner started clean.
    pub clean: bool,
}

/// A greater claim is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superseded {
    /// Whose session.
    pub client: ClientKey,
    /// The greatest claim.
    pub winner: Claim,
    /// Whether that owner started clean.
    pub clean: bool,
}

/// A session of the sender or of the receiver, whichever the frame says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionName {
    /// Whose session.
    pub client: ClientKey,
    /// Its number at that node.
    pub session: u64,
}

/// Where a client began its last session, if nobody keeps that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beginning {
    /// The client's [`ClientKey::stable_hash`].
    pub hash: u64,
    pub node: NodeKey,
    /// The session's number there.
    pub session: u64,
}

/// A question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupAsk {
    /// The asker's name for it.
    pub id: u64,
    /// Whose session.
    pub client: ClientKey,
}

/// Its answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupReply {
    /// The asker's name for it.
    pub id: u64,
    /// The entry, encoded; `None`: not known here.
    pub entry: Option<Bytes>,
}

/// The first question of a repair round. The answer covers the first differing groups from `from`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDigests {
    /// The first group of interest.
    pub from: u8,
    /// Groups both are homes of and their digests, by group.
    pub groups: Vec<(u8, [u8; 8])>,
}

/// The second: buckets of one differing group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketDigests {
    pub group: u8,
    /// Buckets that hold anything, by bucket.
    pub buckets: Vec<(u8, [u8; 8])>,
    /// Where the next round starts, in the last frame of a round that left differing groups out.
    pub next: Option<u8>,
    /// Whether the sender knows [`BucketTags`]. It stands last, where an earlier Verge does not look.
    #[serde(skip)]
    pub takes_tags: bool,
}

/// In place of the third and fourth, for many differing buckets of a group: a quarter of their bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketTags {
    pub group: u8,
    /// What tags are made with. It is another each time, so that two entries do not have one tag for ever.
    pub salt: u64,
    /// Whether these are entries that the sender asks for; otherwise all that it has in these buckets.
    pub are_wanted: bool,
    /// Tags of entries, by bucket.
    pub buckets: BTreeMap<u8, Vec<[u8; 4]>>,
}

/// The third: what one differing bucket holds at the sender. A bucket may take several frames: each
/// tells of the keys from `from` to `to`, hashes included.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketKeys {
    /// First key hash covered.
    pub from: u64,
    /// Last key hash covered.
    pub to: u64,
    /// Hash of each client and digest of its entry, by hash.
    pub keys: Vec<([u8; 8], [u8; 8])>,
}

/// The fourth: entries the sender lacks or has otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairWants {
    /// Hashes of their clients.
    pub keys: Vec<[u8; 8]>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairEntries {
    /// The entries.
    pub items: Vec<RegistryItem>,
}

/// Drop an ended session's entry, if it is the same there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryForget {
    /// Whose session.
    pub client: ClientKey,
    /// The digest of the entry.
    pub digest: [u8; 8],
}
