//! The repair protocol for retained messages, by which two nodes find where they differ.
//!
//! The greatest (stamp, node) of a topic wins, and a removal is a value like any other. Values
//! therefore need no ordering, and a returning node needs only those it lacks. Like session
//! registry entries, they are summarised in digests by the hash of their topics, in 65,536 buckets:
//!
//! ```text
//! smaller key                                       greater key
//!   |--Root (one digest)--------------------------------->|  equal: finished
//!   |<-Groups (256)---------------------------------------|
//!   |--Buckets (256, of some differing groups)----------->|
//!   |<-Keys (topic's hash and version, per bucket)--------|
//!   |--Values (later or not known there), Wants---------->|
//!   |<-Values---------------------------------------------|
//!   |<-Groups (from the next group)-----------------------|  until the end
//! ```
//!
//! The exchange keeps no state between frames, so a link may end at any point. The node owns the
//! table and answers the frames; [`Digests`] summarises it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::hash::{avalanche, fnv1a};
use verge_model::{Hlc, NodeKey, UnixMillis};

use crate::limits::REPAIR_FRAME_BYTES;

/// Groups of buckets.
const GROUPS: usize = 256;

/// Buckets of a group: 65,536 in all, so that a bucket of a full table holds a handful.
const BUCKETS: usize = 256;

/// Most keys of one frame: about 32 bytes each.
pub const KEYS_PER_FRAME: usize = REPAIR_FRAME_BYTES / 32;

/// Differing groups of one round, so that a round moves some per cent of a table.
pub const GROUPS_PER_ROUND: usize = 8;

/// Which value of a topic it is; the greater wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// When it was set or removed.
    pub stamp: Hlc,
    /// Where.
    pub node: NodeKey,
}

/// A step of the exchange.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetainedFrame {
    /// All the sender has.
    Root {
        digest: [u8; 8],
    },
    /// The sender's groups that hold anything.
    Groups {
        /// The first group of interest.
        from: u8,
        /// Their digests, by group.
        digests: Vec<(u8, [u8; 8])>,
    },
    /// The sender's buckets of one differing group that hold anything.
    Buckets {
        group: u8,
        /// Their digests, by bucket.
        digests: Vec<(u8, [u8; 8])>,
        /// Where the next round starts, in the last frame of a round that left groups out.
        next: Option<u8>,
    },
    /// What the sender has of topics whose hashes lie in a range.
    Keys {
        /// The first hash covered.
        from: u64,
        /// The last hash covered.
        to: u64,
        /// Hashes and versions, by hash.
        keys: Vec<([u8; 8], Version)>,
    },
    /// Which topics the receiver is to send, by the hash.
    Wants {
        hashes: Vec<[u8; 8]>,
    },
    Values {
        values: Vec<SentValue>,
    },
}

/// A value on its way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentValue {
    pub topic: Box<str>,
    /// The record as it is stored.
    pub record: Bytes,
    /// When a removal is forgotten at the sender.
    pub due: Option<UnixMillis>,
}

impl RetainedFrame {
    /// The frame's bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let bytes = postcard::to_stdvec(self);
        bytes.expect("frames hold only what postcard can write, into memory that grows").into()
    }

    /// Whether these are the bytes of `Keys`, `Wants` or `Values`: the exchange goes on without them.
    pub(crate) fn may_be_left_out(bytes: &[u8]) -> bool {
        matches!(bytes, [3..=5, ..])
    }

    /// The inverse of [`RetainedFrame::encode`].
    ///
    /// # Errors
    /// The bytes are no such frame, or one of a later version.
    pub fn decode(bytes: &[u8]) -> Result<Self, postcard::Error> {
        postcard::from_bytes(bytes)
    }
}

/// Where a topic stands among digests: the same on every node.
#[must_use]
pub fn topic_hash(topic: &str) -> u64 {
    avalanche(fnv(topic.as_bytes()))
}

/// The first and the last hash of a bucket.
#[must_use]
pub fn hashes_of(group: u8, bucket: u8) -> (u64, u64) {
    let first = u64::from_be_bytes([group, bucket, 0, 0, 0, 0, 0, 0]);
    (first, first | (u64::MAX >> 16))
}

/// A table summed up: each bucket's digest is the exclusive or of those of its values, each group's
/// that of its buckets, so that equal tables have equal digests whatever their history.
#[derive(Debug, Clone)]
pub struct Digests {
    root: u64,
    groups: Vec<Group>,
}

#[derive(Debug, Clone, Default)]
struct Group {
    digest: u64,
    /// Made with the first value: an empty group costs nothing.
    buckets: Option<Box<[u64; BUCKETS]>>,
}

impl Default for Digests {
    fn default() -> Self {
        Self { root: 0, groups: vec![Group::default(); GROUPS] }
    }
}

impl Digests {
    /// Adds a value that is not in, or takes out one that is.
    pub fn toggle(&mut self, hash: u64, version: Version) {
        let digest = avalanche(hash ^ avalanche(version.stamp.0 ^ avalanche(version.node.0)));
        let [group, bucket, ..] = hash.to_be_bytes();
        self.root ^= digest;
        let group = &mut self.groups[usize::from(group)];
        group.digest ^= digest;
        let buckets = group.buckets.get_or_insert_with(|| Box::new([0; BUCKETS]));
        buckets[usize::from(bucket)] ^= digest;
    }

    /// The digest of all.
    #[must_use]
    pub fn root(&self) -> u64 {
        self.root
    }

    /// The digest of a group.
    #[must_use]
    pub fn group(&self, group: u8) -> u64 {
        self.groups[usize::from(group)].digest
    }

    /// The digest of a bucket.
    #[must_use]
    pub fn bucket(&self, group: u8, bucket: u8) -> u64 {
        let buckets = &self.groups[usize::from(group)].buckets;
        buckets.as_ref().map_or(0, |buckets| buckets[usize::from(bucket)])
    }
}

fn fnv(bytes: &[u8]) -> u64 {
    fnv1a(bytes.iter().copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_depend_on_content_only() {
        let version = |n: u64| Version { stamp: Hlc(n), node: NodeKey(n % 3) };
        let (mut one, mut other) = (Digests::default(), Digests::default());
        for n in 0..500 {
            one.toggle(topic_hash(&n.to_string()), version(1));
        }
        for n in (0..500).rev() {
            one.toggle(topic_hash(&n.to_string()), version(1));
            one.toggle(topic_hash(&n.to_string()), version(n));
            other.toggle(topic_hash(&n.to_string()), version(n));
        }
        for group in 0..=255 {
            assert_eq!(one.group(group), other.group(group));
            let sum = (0..=255).fold(0, |sum, bucket| sum ^ one.bucket(group, bucket));
            assert_eq!(sum, one.group(group));
        }
        assert_eq!(one.root(), other.root());
        other.toggle(topic_hash("7"), version(7));
        assert_ne!(one.root(), other.root());
    }

    #[test]
    fn hashes_are_what_they_were() {
        assert_eq!(topic_hash("a/b"), 8_831_782_500_897_897_773);
        let (first, last) = hashes_of(0xab, 0xcd);
        assert_eq!((first, last), (0xabcd_0000_0000_0000, 0xabcd_ffff_ffff_ffff));
    }

    #[test]
    fn frames_decode_to_what_was_encoded_and_garbage_to_none() {
        let version = Version { stamp: Hlc(5), node: NodeKey(9) };
        let value = SentValue { topic: "t".into(), record: Bytes::from_static(b"r"), due: None };
        for frame in [
            RetainedFrame::Root { digest: [1; 8] },
            RetainedFrame::Groups { from: 3, digests: vec![(7, [2; 8])] },
            RetainedFrame::Buckets { group: 7, digests: vec![(1, [3; 8])], next: Some(9) },
            RetainedFrame::Keys { from: 1, to: 2, keys: vec![([4; 8], version)] },
            RetainedFrame::Wants { hashes: vec![[5; 8]] },
            RetainedFrame::Values { values: vec![value] },
        ] {
            let bytes = frame.encode();
            let is_spare = matches!(
                frame,
                RetainedFrame::Keys { .. }
                    | RetainedFrame::Wants { .. }
                    | RetainedFrame::Values { .. }
            );
            let sent = crate::wire::Frame::Retained(bytes.clone()).encode();
            assert_eq!(crate::wire::may_be_left_out(&sent), is_spare, "{frame:?}");
            assert_eq!(RetainedFrame::decode(&bytes), Ok(frame));
            for len in 0..bytes.len() {
                assert!(RetainedFrame::decode(&bytes[..len]).is_err());
            }
        }
        assert!(RetainedFrame::decode(&[200]).is_err());
    }
}
