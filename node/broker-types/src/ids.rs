//! The numbers of shards and sessions within a node.

use verge_model::ClientKey;

/// A shard of this node, from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardIndex(pub u16);

impl ShardIndex {
    /// The shard that serves a client, of `count` shards.
    #[inline]
    #[must_use]
    pub fn of(client: &ClientKey, count: u16) -> Self {
        Self::of_hash(client.shard_hash(), count)
    }

    /// The same, by the client's [hash](ClientKey::shard_hash).
    #[inline]
    #[must_use]
    pub fn of_hash(client_hash: u64, count: u16) -> Self {
        Self((client_hash % u64::from(count)) as u16)
    }
}

/// A session of this node. Numbers are given once and never re-used in a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionNo(pub u64);

impl From<SessionNo> for u64 {
    fn from(no: SessionNo) -> Self {
        no.0
    }
}
