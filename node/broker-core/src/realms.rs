//! The quotas of realms, and what each realm uses of them at this node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
pub use verge_broker_types::options::RealmQuota;
use verge_model::Incarnation;
use verge_storage::internal::meta;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, KeyRange, Op, Store, StoreError};

/// The key of a row in `meta`. While it is there, no session from before realms exists in the mesh.
const ALL_IN_REALMS: &[u8] = meta::ALL_IN_REALMS.prefix;

/// The key of a row in `meta`: the first incarnation that knew realms, on a store with older sessions.
const REALMS_SINCE: &[u8] = meta::REALMS_SINCE.prefix;

/// What one realm with a quota uses.
#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) quota: RealmQuota,
    pub(crate) connections: Count,
    pub(crate) sessions: Count,
    pub(crate) queued_bytes: Count,
}

/// An amount that several shards change.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicUsize);

impl Count {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Replaces one contribution by another.
    pub(crate) fn change(&self, from: usize, to: usize) {
        self.0.fetch_add(to.wrapping_sub(from), Ordering::Relaxed);
    }

    /// Whether it has reached a limit, of which 0 is none.
    pub(crate) fn has_reached(&self, max: usize) -> bool {
        max > 0 && self.get() >= max
    }
}

/// A connection's place among those of its realm, until it is dropped.
#[derive(Debug)]
pub(crate) struct Seat(pub(crate) Arc<Usage>);

impl Seat {
    /// `None` if the realm has no room. A connection that `replaces` another always gets one.
    pub(crate) fn take(usage: Arc<Usage>, replaces: bool) -> Option<Self> {
        let before = usage.connections.0.fetch_add(1, Ordering::Relaxed);
        let max = usage.quota.connections_max;
        Some(Self(usage)).filter(|_| replaces || max == 0 || before < max)
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.connections.change(1, 0);
    }
}

/// Bytes that count as queued in a realm, until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge(Arc<Usage>, usize);

impl Charge {
    pub(crate) fn new(usage: Arc<Usage>, bytes: usize) -> Self {
        usage.queued_bytes.change(0, bytes);
        Self(usage, bytes)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.queued_bytes.change(self.1, 0);
    }
}

/// The realms of a node.
#[derive(Debug, Default)]
pub struct Realms {
    quotas: Arc<[RealmQuota]>,
    /// An entry lives while a connection or a session refers to it.
    usage: Mutex<BTreeMap<Box<str>, Weak<Usage>>>,
    has_older_sessions: AtomicBool,
    has_older_nodes: AtomicBool,
    /// This node stored no older session in this incarnation or a later one.
    since: Incarnation,
}

impl Realms {
    /// The realms of a node that starts on `store`.
    ///
    /// # Errors
    /// The store's.
    pub fn open(
        quotas: &[RealmQuota],
        store: &dyn Store,
        incarnation: Incarnation,
    ) -> Result<Self, StoreError> {
        // Without a row, a later start only looks for older sessions in vain.
        let put = |key, value: &[u8]| {
            let (mut batch, key) = (Batch::new(), KeyBuf::from_slice(key));
            batch.push(Op::Put { family: Family::Meta, key, value: value.to_vec().into() });
            let _ = store.commit(&[batch], false);
        };
        if store.get(Family::Meta, ALL_IN_REALMS)?.is_some() {
            return Ok(Self::with(quotas));
        }
        if store.scan(Family::Session, &KeyRange::all(), 1)?.rows.is_empty() {
            put(ALL_IN_REALMS, &[]);
            return Ok(Self::with(quotas));
        }
        let since = store.get(Family::Meta, REALMS_SINCE)?;
        let since = since.and_then(|row| row[..].try_into().ok()).map(Incarnation::from_be_bytes);
        if since.is_none() {
            put(REALMS_SINCE, &incarnation.to_be_bytes());
        }
        let since = since.unwrap_or(incarnation);
        Ok(Self { has_older_sessions: true.into(), since, ..Self::with(quotas) })
    }

    /// Whether this node may have stored sessions under keys without their realms in an incarnation.
    pub(crate) fn is_before(&self, incarnation: u64) -> bool {
        incarnation < u64::from(self.since)
    }

    /// Whether new sessions without a realm must be told from older ones, and can be.
    pub(crate) fn marks_sessions(&self) -> bool {
        self.has_older_sessions() && !self.has_older_nodes()
    }

    pub(crate) fn with(quotas: &[RealmQuota]) -> Self {
        Self { quotas: quotas.into(), ..Self::default() }
    }

    /// Whether a mounted client's session may be stored under a key without its realm, at any node.
    #[must_use]
    pub fn has_older_sessions(&self) -> bool {
        self.has_older_sessions.load(Ordering::Relaxed)
    }

    /// Calls `visit` with each realm that has a quota and clients: its connections, sessions and queued bytes.
    pub fn for_each(&self, mut visit: impl FnMut(&str, [usize; 3])) {
        for (realm, usage) in self.usage.lock().iter() {
            if let Some(it) = usage.upgrade() {
                visit(realm, [&it.connections, &it.sessions, &it.queued_bytes].map(Count::get));
            }
        }
    }

    /// The realms whose queues have reached half their quota.
    #[doc(hidden)]
    #[must_use]
    pub fn half_full(&self) -> Vec<Box<str>> {
        let is_half_full =
            |it: Arc<Usage>| it.queued_bytes.has_reached(it.quota.queued_bytes_max.div_ceil(2));
        let all = self.usage.lock();
        all.iter()
            .filter(|(_, usage)| usage.upgrade().is_some_and(is_half_full))
            .map(|(realm, _)| realm.clone())
            .collect()
    }

    /// Whether a node of the mesh serves clients, and knows no realms.
    pub(crate) fn has_older_nodes(&self) -> bool {
        self.has_older_nodes.load(Ordering::Relaxed)
    }

    /// Takes what the peers have said of themselves. That older sessions may exist is stored.
    pub(crate) fn note_peers(&self, older_nodes: bool, older_sessions: bool, batch: &mut Batch) {
        self.has_older_nodes.store(older_nodes, Ordering::Relaxed);
        if older_sessions && !self.has_older_sessions.swap(true, Ordering::Relaxed) {
            batch.push(Op::Delete { family: Family::Meta, key: KeyBuf::from_slice(ALL_IN_REALMS) });
        }
    }

    pub(crate) fn quotas(&self) -> &Arc<[RealmQuota]> {
        &self.quotas
    }

    /// The usage of the realm of a message's author.
    pub(crate) fn usage_of_author(&self, author: &str) -> Option<Arc<Usage>> {
        self.usage(verge_model::Principal::of_author(author).1.realm)
    }

    /// The usage of a realm; `None` if it has no quota.
    pub(crate) fn usage(&self, realm: Option<&str>) -> Option<Arc<Usage>> {
        let (realm, quota) = realm.and_then(|it| Some((it, RealmQuota::of(&self.quotas, it)?)))?;
        let mut all = self.usage.lock();
        if let Some(usage) = all.get(realm).and_then(Weak::upgrade) {
            return Some(usage);
        }
        if all.len().is_power_of_two() {
            all.retain(|_, usage| usage.strong_count() > 0);
        }
        let (connections, sessions, queued_bytes) = <_>::default();
        let usage = Arc::new(Usage { quota: quota.clone(), connections, sessions, queued_bytes });
        all.insert(realm.into(), Arc::downgrade(&usage));
        Some(usage)
    }
}

#[cfg(test)]
mod tests {
    use verge_storage::MemoryStore;

    use super::*;

    #[test]
    fn each_realm_of_a_pattern_has_its_own_seats() {
        let quota = |name: &str, connections_max| {
            let mut quota = RealmQuota::default();
            (quota.name, quota.connections_max) = (name.into(), connections_max);
            quota
        };
        let realms = Realms::with(&[quota("t/big/", 2), quota("t/*", 1)]);
        let seat = |realm, replaces| Seat::take(realms.usage(Some(realm)).unwrap(), replaces);
        let held = ["t/a", "t/b", "t/big", "t/big"].map(|realm| seat(realm, false).unwrap());
        assert!(seat("t/a", false).is_none() && seat("t/big", false).is_none());
        assert!(seat("t/a", true).is_some());
        drop(held);
        assert!(seat("t/a", false).is_some());
        assert!(realms.usage(Some("other")).is_none() && realms.usage(None).is_none());
    }

    #[test]
    fn a_new_node_looks_for_older_sessions_only_after_a_peer_has_some() {
        let store = MemoryStore::new(&"n".parse().unwrap(), 1);
        let realms = Realms::open(&[], &store, 1).unwrap();
        assert!(!realms.has_older_sessions());
        let mut batch = Batch::new();
        batch.push(Op::Put {
            family: Family::Session,
            key: KeyBuf::from_slice(&[0; 8]),
            value: <_>::default(),
        });
        store.commit(&[std::mem::take(&mut batch)], false).unwrap();
        assert!(!Realms::open(&[], &store, 1).unwrap().has_older_sessions());
        realms.note_peers(false, true, &mut batch);
        store.commit(&[batch], false).unwrap();
        assert!(Realms::open(&[], &store, 3).unwrap().has_older_sessions());
        let later = Realms::open(&[], &store, 9).unwrap();
        assert!(later.is_before(2) && !later.is_before(3));
    }
}
