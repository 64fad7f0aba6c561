//! The settings of a node, in buckets whose digests are kept up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use verge_model::hash::{avalanche, fnv1a};
use verge_model::personal::Kind;

use super::setting::Setting;

/// A key belongs to the bucket that the top byte of its hash names.
pub(super) const BUCKETS: usize = 256;

/// Bytes of a page, beyond its first setting: 130 ms on a path of 1 Mbit/s.
pub(super) const PAGE_BYTES: usize = 16 * 1024;

/// The settings that two nodes compare.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Scope {
    #[default]
    All,
    /// Those that every leaf has: all but personal ones and grants.
    Common,
}

impl Scope {
    pub(super) fn covers(self, key: &str) -> bool {
        self == Self::All || Kind::of(key).is_none() && !crate::grants::is_about_a_grant(key)
    }
}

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
    /// That of [`Scope::Common`].
    common_digest: u64,
}

impl Bucket {
    fn digest(&self, scope: Scope) -> u64 {
        match scope {
            Scope::All => self.digest,
            Scope::Common => self.common_digest,
        }
    }

    fn toggle(&mut self, key: &str, hash: u64) {
        self.digest ^= hash;
        self.common_digest ^= if Scope::Common.covers(key) { hash } else { 0 };
    }
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn digest(&self, scope: Scope) -> u64 {
        self.buckets.values().fold(0, |digest, bucket| digest ^ bucket.digest(scope))
    }

    pub(super) fn bucket_digest(&self, scope: Scope, bucket: u8) -> u64 {
        self.buckets.get(&bucket).map_or(0, |bucket| bucket.digest(scope))
    }

    pub(super) fn bucket_digests(&self, scope: Scope) -> Vec<u64> {
        (0..=u8::MAX).map(|bucket| self.bucket_digest(scope, bucket)).collect()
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
        bucket.toggle(&setting.key, new ^ old.map_or(0, |(old, _)| old));
        setting
    }

    /// Forgets a key, which is no removal that other nodes learn of.
    pub(super) fn forget(&mut self, key: &str) -> Option<Setting> {
        let bucket = self.buckets.get_mut(&bucket_of(key))?;
        let (hash, setting) = bucket.settings.remove(key)?;
        bucket.toggle(key, hash);
        self.len -= 1;
        Some(setting)
    }

    /// The hash of a key's setting, or 0.
    pub(super) fn hash_of(&self, key: &str) -> u64 {
        let entry = self.buckets.get(&bucket_of(key)).and_then(|bucket| bucket.settings.get(key));
        entry.map_or(0, |(hash, _)| *hash)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Setting> {
        self.buckets.values().flat_map(|bucket| bucket.settings.values()).map(|(_, it)| it)
    }

    /// The hashes of a bucket's settings whose keys follow `after`.
    pub(super) fn hashes(&self, scope: Scope, bucket: u8, after: &str) -> Vec<u64> {
        self.following(scope, bucket, after).map(|(hash, _)| *hash).collect()
    }

    /// The next settings whose hashes are not in `has`, and whether there are more.
    pub(super) fn page(
        &self,
        scope: Scope,
        bucket: u8,
        after: &str,
        has: &BTreeSet<u64>,
    ) -> (Vec<Setting>, bool) {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (_, setting) in
            self.following(scope, bucket, after).filter(|(hash, _)| !has.contains(hash))
        {
            if bytes >= PAGE_BYTES {
                return (page, true);
            }
            bytes += setting.bytes();
            page.push(setting.clone());
        }
        (page, false)
    }

    pub(super) fn get(&self, key: &str) -> Option<&Setting> {
        Some(&self.buckets.get(&bucket_of(key))?.settings.get(key)?.1)
    }

    fn following<'a>(
        &'a self,
        scope: Scope,
        bucket: u8,
        after: &str,
    ) -> impl Iterator<Item = &'a (u64, Setting)> + use<'a> {
        let keys = (Bound::Excluded(after), Bound::Unbounded);
        let range = self.buckets.get(&bucket).map(|bucket| bucket.settings.range::<str, _>(keys));
        let all = range.into_iter().flatten();
        all.filter(move |(key, _)| scope.covers(key)).map(|(_, entry)| entry)
    }
}

fn bucket_of(key: &str) -> u8 {
    hash(key.as_bytes()).to_be_bytes()[0]
}

/// FNV-1a with the finaliser of SplitMix64. Nodes compare these hashes, so it must never change.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    avalanche(fnv1a(bytes.iter().copied()))
}
