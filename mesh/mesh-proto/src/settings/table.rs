//! The settings of a node, in buckets whose digests are kept up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use verge_model::internal::hash::{avalanche, fnv1a};

use super::setting::Setting;

/// A key belongs to the bucket that the top byte of its hash names.
pub(super) const BUCKETS: usize = 256;

/// Bytes of a page, beyond its first setting: 130 ms on a path of 1 Mbit/s.
const PAGE_BYTES: usize = 16 * 1024;

#[derive(Debug, Default)]
pub(super) struct Table {
    buckets: BTreeMap<u8, Bucket>,
    len: usize,
    /// Each issuer's chain is kept once.
    certificates: BTreeSet<Bytes>,
}

#[derive(Debug, Default)]
struct Bucket {
    /// By key, each with its hash.
    settings: BTreeMap<String, (u64, Setting)>,
    /// The exclusive or of the hashes.
    digest: u64,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn digest(&self) -> u64 {
        self.buckets.values().fold(0, |digest, bucket| digest ^ bucket.digest)
    }

    pub(super) fn bucket_digest(&self, bucket: u8) -> u64 {
        self.buckets.get(&bucket).map_or(0, |bucket| bucket.digest)
    }

    pub(super) fn bucket_digests(&self) -> Vec<u64> {
        (0..=u8::MAX).map(|bucket| self.bucket_digest(bucket)).collect()
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Whether the setting is newer than the one that is kept for its key.
    pub(super) fn is_superseded_by(&self, setting: &Setting) -> bool {
        self.get(&setting.key).is_none_or(|kept| kept.precedence() < setting.precedence())
    }

    /// Replaces the setting of a key, and returns a copy.
    pub(super) fn insert(&mut self, mut setting: Setting) -> Setting {
        match self.certificates.get(&setting.certificates) {
            Some(known) => setting.certificates = known.clone(),
            None => _ = self.certificates.insert(setting.certificates.clone()),
        }
        let bucket = self.buckets.entry(bucket_of(&setting.key)).or_default();
        let new = hash(&setting.signed_bytes());
        let old = bucket.settings.insert(setting.key.clone(), (new, setting.clone()));
        self.len += usize::from(old.is_none());
        bucket.digest ^= new ^ old.map_or(0, |(old, _)| old);
        setting
    }

    /// The hashes of a bucket's settings whose keys follow `after`.
    pub(super) fn hashes(&self, bucket: u8, after: &str) -> Vec<u64> {
        self.following(bucket, after).map(|(hash, _)| *hash).collect()
    }

    /// The next settings whose hashes are not in `has`, and whether there are more.
    pub(super) fn page(
        &self,
        bucket: u8,
        after: &str,
        has: &BTreeSet<u64>,
    ) -> (Vec<Setting>, bool) {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (_, setting) in self.following(bucket, after).filter(|(hash, _)| !has.contains(hash)) {
            if bytes >= PAGE_BYTES {
                return (page, true);
            }
            bytes += setting.key.len() + setting.certificates.len() + setting.signature.len();
            bytes += setting.value.as_ref().map_or(0, Bytes::len);
            page.push(setting.clone());
        }
        (page, false)
    }

    pub(super) fn get(&self, key: &str) -> Option<&Setting> {
        Some(&self.buckets.get(&bucket_of(key))?.settings.get(key)?.1)
    }

    fn following<'a>(
        &'a self,
        bucket: u8,
        after: &str,
    ) -> impl Iterator<Item = &'a (u64, Setting)> + use<'a> {
        let keys = (Bound::Excluded(after), Bound::Unbounded);
        let range = self.buckets.get(&bucket).map(|bucket| bucket.settings.range::<str, _>(keys));
        range.into_iter().flatten().map(|(_, entry)| entry)
    }
}

fn bucket_of(key: &str) -> u8 {
    hash(key.as_bytes()).to_be_bytes()[0]
}

/// FNV-1a with the finaliser of SplitMix64. Nodes compare these hashes, so it must never change.
fn hash(bytes: &[u8]) -> u64 {
    avalanche(fnv1a(bytes.iter().copied()))
}
