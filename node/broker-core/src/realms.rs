//! The quotas of realms, and what each realm uses of them at this node.
//!
//! From the first quota on, or once [usage](crate::usage) is metered, every realm is tracked until the node stops.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use verge_broker_types::options::RealmQuota;
use verge_model::{Incarnation, Millis};
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, KeyRange, Op, Store, StoreError, meta};

use crate::meter::Rates;
use crate::usage::{Account, Accounts, Amount, Amounts};

/// The key of a row in `meta`. While it is there, no session from before realms exists in the mesh.
const ALL_IN_REALMS: &[u8] = meta::ALL_IN_REALMS.prefix;

/// The key of a row in `meta`: the first incarnation that knew realms, on a store with older sessions.
const REALMS_SINCE: &[u8] = meta::REALMS_SINCE.prefix;

/// The interval of usage reports, unless one is configured.
const USAGE_INTERVAL: Duration = Duration::from_secs(60);

/// What one realm uses now.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    pub(crate) connections: Count,
    pub(crate) sessions: Count,
    pub(crate) queued_bytes: Count,
    has_quota: AtomicBool,
    has_rates: AtomicBool,
    /// Shards share it, since the limits are of the whole realm.
    pub(crate) rates: Arc<Mutex<RealmRates>>,
    pub(crate) account: Arc<Account>,
}

#[derive(Debug, Default)]
pub(crate) struct RealmRates {
    pub(crate) buckets: Rates,
    /// Until then, clients of MQTT 3.1.1 have overdrawn them.
    pub(crate) lent_until: Millis,
}

/// The rates outlive the realm's last client until they have filled again, or reconnecting would fill them.
#[derive(Debug, Default)]
struct Tracked {
    usage: Weak<Usage>,
    rates: Arc<Mutex<RealmRates>>,
}

impl Usage {
    fn set_quota(&self, quota: Option<&RealmQuota>) {
        self.has_quota.store(quota.is_some(), Ordering::Relaxed);
        let quota = quota.cloned().unwrap_or_default();
        self.connections.max.store(quota.connections_max, Ordering::Relaxed);
        self.sessions.max.store(quota.sessions_max, Ordering::Relaxed);
        self.queued_bytes.max.store(quota.queued_bytes_max, Ordering::Relaxed);
        self.rates.lock().buckets.set(quota.publish_rate_max.into(), quota.publish_bytes_rate_max);
        let has_rates = quota.publish_rate_max > 0 || quota.publish_bytes_rate_max > 0;
        self.has_rates.store(has_rates, Ordering::Relaxed);
    }

    pub(crate) fn has_rates(&self) -> bool {
        self.has_rates.load(Ordering::Relaxed)
    }

    pub(crate) fn add_session(&self, now: Millis) {
        self.sessions.change(0, 1);
        self.account.change_sessions(1, now);
    }

    pub(crate) fn remove_session(&self, now: Millis) {
        self.sessions.change(1, 0);
        self.account.change_sessions(-1, now);
    }

    /// Replaces one contribution to the queued bytes by another.
    pub(crate) fn change_queued(&self, from: usize, to: usize) {
        self.queued_bytes.change(from, to);
        self.account.change_queued(from, to);
    }

    pub(crate) fn note_refusal(&self) {
        self.account.add(Amount::Refused, 1);
    }
}

/// An amount that several shards change, and its limit.
#[derive(Debug, Default)]
pub(crate) struct Count {
    used: AtomicUsize,
    /// 0 is unlimited.
    max: AtomicUsize,
}

impl Count {
    pub(crate) fn get(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// Replaces one contribution by another. Returns the amount before.
    fn change(&self, from: usize, to: usize) -> usize {
        self.used.fetch_add(to.wrapping_sub(from), Ordering::Relaxed)
    }

    pub(crate) fn is_full(&self) -> bool {
        (1..=self.get()).contains(&self.max())
    }
}

/// A connection's place among those of its realm, until it is dropped.
#[derive(Debug)]
pub(crate) struct Seat(Arc<Usage>);

impl Seat {
    /// `None` if the realm has no room. A connection that `replaces` another always gets one.
    pub(crate) fn take(usage: Arc<Usage>, replaces: bool) -> Option<Self> {
        let before = usage.connections.change(0, 1);
        let max = usage.connections.max();
        // Made in any case, because dropping it takes the count back.
        let counted = Self(usage);
        (replaces || max == 0 || before < max).then_some(counted)
    }

    pub(crate) fn usage(&self) -> &Arc<Usage> {
        &self.0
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
        usage.change_queued(0, bytes);
        Self(usage, bytes)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.change_queued(self.1, 0);
    }
}

/// The realms of a node.
#[derive(Debug, Default)]
pub struct Realms {
    quotas: RwLock<Arc<[RealmQuota]>>,
    /// It is 0 while no realm is tracked, and grows with each change that shards must apply.
    revision: AtomicU32,
    is_metered: AtomicBool,
    /// 0 unless it is configured.
    interval_millis: AtomicU64,
    pub(crate) accounts: Mutex<Accounts>,
    usage: Mutex<BTreeMap<Box<str>, Tracked>>,
    has_older_sessions: AtomicBool,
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

    pub(crate) fn with(quotas: &[RealmQuota]) -> Self {
        let realms = Self::default();
        realms.set_quotas(quotas.into());
        realms
    }

    /// What realms use stays, also beyond a lower quota.
    pub(crate) fn set_quotas(&self, quotas: Arc<[RealmQuota]>) {
        let all = self.usage.lock();
        if **self.quotas.read() == *quotas {
            return;
        }
        for (realm, usage) in
            all.iter().filter_map(|(realm, tracked)| Some((realm, tracked.usage.upgrade()?)))
        {
            usage.set_quota(quota_of(&quotas, realm));
        }
        *self.quotas.write() = quotas;
        self.revision.fetch_add(1, Ordering::Release);
    }

    /// Sets `usage.interval`, which starts the metering.
    pub fn set_usage_interval(&self, interval: Option<Duration>) {
        let millis = interval.map_or(0, |interval| interval.as_millis() as u64);
        if self.interval_millis.swap(millis, Ordering::Relaxed) != millis {
            self.is_metered.store(true, Ordering::Relaxed);
            self.revision.fetch_add(1, Ordering::Release);
        }
    }

    pub(crate) fn start_metering(&self) {
        if !self.is_metered.swap(true, Ordering::Relaxed) {
            self.revision.fetch_add(1, Ordering::Release);
        }
    }

    /// Whether usage is counted.
    #[must_use]
    pub fn is_metered(&self) -> bool {
        self.is_metered.load(Ordering::Relaxed)
    }

    pub(crate) fn usage_interval(&self) -> Duration {
        match self.interval_millis.load(Ordering::Relaxed) {
            0 => USAGE_INTERVAL,
            millis => Duration::from_millis(millis),
        }
    }

    #[inline]
    pub(crate) fn revision(&self) -> u32 {
        self.revision.load(Ordering::Acquire)
    }

    /// Takes over the usage that the last run counted and did not report.
    ///
    /// # Errors
    /// The store's.
    pub fn recover_usage(&self, store: &dyn Store) -> Result<(), StoreError> {
        self.accounts.lock().recover(store)
    }

    /// What each realm has used since the node started, as far as the shards have added it.
    #[must_use]
    pub fn totals(&self, now: Millis) -> Vec<(Box<str>, Amounts)> {
        self.accounts.lock().totals(now)
    }

    /// Adds to what the realm of a message's author has used.
    pub fn charge(&self, author: &str, amount: Amount, count: u64) {
        let is_client = !author.ends_with(verge_model::principal::RULE_PRINCIPAL);
        if count > 0
            && is_client
            && self.is_metered()
            && let Some(usage) = self.usage_of_author(author)
        {
            usage.account.add(amount, count);
        }
    }

    /// Whether a mounted client's session may be stored under a key without its realm, at any node.
    #[must_use]
    pub fn has_older_sessions(&self) -> bool {
        self.has_older_sessions.load(Ordering::Relaxed)
    }

    /// Calls `visit` with each realm that has a quota and clients: its connections, sessions and queued bytes.
    pub fn for_each(&self, mut visit: impl FnMut(&str, [usize; 3])) {
        for (realm, Tracked { usage, .. }) in self.usage.lock().iter() {
            if let Some(it) =
                usage.upgrade().filter(|usage| usage.has_quota.load(Ordering::Relaxed))
            {
                visit(realm, [&it.connections, &it.sessions, &it.queued_bytes].map(Count::get));
            }
        }
    }

    /// The realms whose queues have reached half their quota.
    #[must_use]
    pub fn half_full(&self) -> Vec<Box<str>> {
        let is_half_full = |usage: Arc<Usage>| {
            (1..=2 * usage.queued_bytes.get()).contains(&usage.queued_bytes.max())
        };
        let all = self.usage.lock();
        all.iter()
            .filter(|(_, tracked)| tracked.usage.upgrade().is_some_and(is_half_full))
            .map(|(realm, _)| realm.clone())
            .collect()
    }

    /// Takes what the peers have said of themselves. That older sessions may exist is stored.
    pub(crate) fn note_peers(&self, older_sessions: bool, batch: &mut Batch) {
        if older_sessions && !self.has_older_sessions.swap(true, Ordering::Relaxed) {
            batch.push(Op::Delete { family: Family::Meta, key: KeyBuf::from_slice(ALL_IN_REALMS) });
        }
    }

    pub(crate) fn quotas(&self) -> Arc<[RealmQuota]> {
        Arc::clone(&self.quotas.read())
    }

    /// The usage of the realm of a message's author.
    pub(crate) fn usage_of_author(&self, author: &str) -> Option<Arc<Usage>> {
        self.usage(verge_model::Principal::of_author(author).1.realm)
    }

    /// The usage of a realm; `None` if it is not tracked. Clients without one have no quota, but an account.
    pub(crate) fn usage(&self, realm: Option<&str>) -> Option<Arc<Usage>> {
        let realm = realm.or(self.is_metered().then_some("")).filter(|_| self.revision() > 0)?;
        let mut all = self.usage.lock();
        if let Some(usage) = all.get(realm).and_then(|tracked| tracked.usage.upgrade()) {
            return Some(usage);
        }
        if all.len().is_power_of_two() && !all.contains_key(realm) {
            let now = all
                .values()
                .map(|tracked| tracked.rates.lock().buckets.last_used())
                .max()
                .unwrap_or_default();
            all.retain(|_, tracked| {
                tracked.usage.strong_count() > 0 || !tracked.rates.lock().buckets.are_full(now)
            });
        }
        let tracked = all.entry(realm.into()).or_default();
        let (account, rates) = (self.accounts.lock().of(realm), Arc::clone(&tracked.rates));
        let usage = Arc::new(Usage { account, rates, ..Usage::default() });
        usage.set_quota(quota_of(&self.quotas.read(), realm));
        tracked.usage = Arc::downgrade(&usage);
        Some(usage)
    }
}

fn quota_of<'a>(quotas: &'a [RealmQuota], realm: &str) -> Option<&'a RealmQuota> {
    RealmQuota::of(quotas, realm).filter(|_| !realm.is_empty())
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
        assert!(realms.usage(None).is_none());
        let _held = [seat("other", false).unwrap(), seat("other", false).unwrap()];
        realms.set_quotas([quota("other", 2)].into());
        assert!(seat("other", false).is_none());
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
        realms.note_peers(true, &mut batch);
        store.commit(&[batch], false).unwrap();
        assert!(Realms::open(&[], &store, 3).unwrap().has_older_sessions());
        let later = Realms::open(&[], &store, 9).unwrap();
        assert!(later.is_before(2) && !later.is_before(3));
    }
}
