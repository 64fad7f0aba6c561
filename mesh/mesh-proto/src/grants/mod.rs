//! Confines each node to its [`Grant`], a replicated setting that receivers check.
//!
//! Issuers are not confined, since they could sign any grant. Until enforcement is on, a violation is
//! only counted, and in a mesh without any grant nothing is checked.

pub mod confinement;
mod grant;
pub mod permits;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use verge_access::permit::{Author, Permit};
use verge_model::{LatLon, NodeId, NodeKey, Role};

use self::confinement::{CONFINEMENT_KEY, Confinement};
pub use self::grant::{Excess, Grant};
use self::permits::{PERMITS_PREFIX, Permits};
use crate::settings::{REVOKED_NODE_PREFIX, Setting};
use crate::{MEMBERS_MAX, NodeInfo};

/// The start of a grant's key. The node's name follows.
pub const GRANT_PREFIX: &str = "node-grant/";

/// The start of a key that ends a node's [draining](Grant::draining). Its value is the stamp of the grant, or of a later
/// retirement of permits, in big endian.
/// Signing the grant again instead could undo another issuer's change.
pub const DRAINED_PREFIX: &str = "node-drained/";

/// The last deleted grant of the node named after it, under which it may still have a backlog.
pub const DELETED_GRANT_PREFIX: &str = "node-grant-deleted/";

/// The start of the keys of what issuers record about each unit, beside its grant.
pub const UNIT_PREFIX: &str = "node-record/";

/// Whether a key has one of the four prefixes. A leaf has only a few of those.
#[must_use]
pub fn is_about_a_grant(key: &str) -> bool {
    [GRANT_PREFIX, DRAINED_PREFIX, DELETED_GRANT_PREFIX, UNIT_PREFIX]
        .iter()
        .any(|it| key.starts_with(it))
}

/// The node whose grant in force a key is part of.
#[must_use]
pub fn subject_of(key: &str) -> Option<NodeId> {
    key.strip_prefix(GRANT_PREFIX).or_else(|| key.strip_prefix(DRAINED_PREFIX))?.parse().ok()
}

/// Characters that are kept of a violation's description.
const DETAIL_CHARS_MAX: usize = 200;

/// What a node did beyond its grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Violation {
    /// It claimed another role, region, position or host, or has no grant.
    Handshake,
    /// It originated a message on another topic or in another area, or as another node.
    Message,
    /// It relayed a link.
    Relay,
    /// It decommissioned a node.
    Decommission,
    /// It answered an uplink.
    Uplink,
    /// It asked for a message, a retained value, a user or a document that no client of it may read.
    Read,
    /// It claimed a client or a session without a lease.
    Claim,
}

const VIOLATIONS: [&str; 7] =
    ["handshake", "message", "relay", "decommission", "uplink", "read", "claim"];

/// The grants that a node knows. The mesh thread writes them, and shards and the admin API read them.
#[derive(Debug, Default)]
pub struct Grants {
    table: RwLock<Table>,
    is_active: AtomicBool,
    is_enforced: AtomicBool,
    has_draining_will: AtomicBool,
    version: AtomicU64,
    counts: [AtomicU64; VIOLATIONS.len()],
    unleased: [AtomicU64; VIOLATIONS.len()],
    /// Each node's first violation since its grant was set or its handshake accepted.
    offenders: Mutex<BTreeMap<NodeKey, String>>,
}

#[derive(Debug, Default)]
struct Table {
    grants: BTreeMap<NodeKey, (NodeId, Grant)>,
    /// The stamp of each grant, and of the last one that its node has drained.
    stamps: BTreeMap<NodeKey, (u64, Option<u64>)>,
    issuers: BTreeSet<NodeKey>,
    confinement: Arc<Confinement>,
    permits: BTreeMap<NodeId, Permits>,
    /// Those of all issuers: the current ones, and then the retired ones in the order of their stamps.
    all_permits: Vec<(Permit, Option<u64>)>,
}

impl Table {
    /// The permits that are in force for a grant, and with `is_accepting` those that its backlog may still need.
    fn permits_of(
        &self,
        node: NodeKey,
        grant: &Grant,
        is_accepting: bool,
    ) -> impl Iterator<Item = &Permit> {
        let all = if grant.permits_after.is_some() { &self.all_permits[..] } else { &[] };
        let counts = move |(_, retired_at): &&(Permit, Option<u64>)| {
            retired_at.is_none_or(|at| is_accepting && at > self.drained(node, grant))
        };
        // Where the permissions set no limit, a grant's filters are the limit.
        let names_topics = !grant.publish.is_empty();
        all.iter()
            .filter(counts)
            .map(|(permit, _)| permit)
            .filter(move |permit| !(names_topics && permit.is_open()))
    }

    /// The stamp up to which a node needs no retired permit.
    fn drained(&self, node: NodeKey, grant: &Grant) -> u64 {
        let confirmed = self.stamps.get(&node).and_then(|(_, drained)| *drained);
        grant.permits_after.map_or(u64::MAX, |after| after.max(confirmed.unwrap_or(0)))
    }

    /// The stamp of the latest retirement of a permit, or 0.
    fn retired_at(&self) -> u64 {
        self.all_permits.last().and_then(|(_, at)| *at).unwrap_or(0)
    }

    /// The stamp that ends a node's draining, if it has any.
    fn drain_stamp(&self, node: NodeKey) -> Option<u64> {
        let (_, grant) = self.grants.get(&node)?;
        let retired_at = Some(self.retired_at()).filter(|at| *at > self.drained(node, grant));
        let granted_at = self.stamps.get(&node).filter(|_| grant.is_draining());
        retired_at.max(granted_at.map(|(at, _)| *at))
    }

    fn apply_permits(&mut self, issuer: NodeId, value: Option<&[u8]>) {
        match value.and_then(Permits::decode) {
            Some(permits) => self.permits.insert(issuer, permits),
            None => self.permits.remove(&issuer),
        };
        let current = self.permits.values().flat_map(|of| &of.current).map(|permit| (None, permit));
        let retired = self
            .permits
            .values()
            .flat_map(|of| &of.retired)
            .map(|(permit, at)| (Some(*at), permit));
        let all = BTreeSet::from_iter(current.chain(retired));
        self.all_permits = all.into_iter().map(|(at, permit)| (permit.clone(), at)).collect();
    }

    fn apply(&mut self, node: NodeId, setting: &Setting) {
        let (key, value) = (node.key(), setting.value.as_deref());
        let (granted, drained) = self.stamps.entry(key).or_default();
        if setting.key.starts_with(DRAINED_PREFIX) {
            *drained = value.and_then(|it| it.try_into().ok()).map(u64::from_be_bytes);
        } else {
            *granted = setting.stamp;
            match value.and_then(Grant::decode) {
                Some(grant) => self.grants.insert(key, (node, grant)),
                None => self.grants.remove(&key),
            };
        }
        if let Some((_, grant)) = self.grants.get_mut(&key).filter(|_| *drained >= Some(*granted)) {
            grant.end_draining();
        }
    }
}

impl Grants {
    /// Sets the issuers, and whether violations are refused.
    pub fn configure(&self, issuers: &[NodeId], is_enforced: bool) {
        self.table.write().issuers = issuers.iter().map(NodeId::key).collect();
        if self.is_enforced.swap(is_enforced, Ordering::AcqRel) != is_enforced {
            self.changed();
        }
    }

    /// Puts a verified setting into effect, if it concerns grants.
    pub fn apply(&self, setting: &Setting) {
        let revoked = setting.key.strip_prefix(REVOKED_NODE_PREFIX);
        if let Some(Ok(node)) = revoked.map(str::parse::<NodeId>) {
            self.offenders.lock().remove(&node.key());
        }
        if setting.key == CONFINEMENT_KEY {
            let value = setting.value.as_deref().and_then(Confinement::decode);
            self.table.write().confinement = Arc::new(value.unwrap_or_default());
            // Those that still offend are named again.
            self.offenders.lock().clear();
            return self.changed();
        }
        if let Some(Ok(issuer)) = setting.key.strip_prefix(PERMITS_PREFIX).map(str::parse) {
            self.table.write().apply_permits(issuer, setting.value.as_deref());
            return self.changed();
        }
        let Some(node) = subject_of(&setting.key) else { return };
        self.offenders.lock().remove(&node.key());
        self.table.write().apply(node, setting);
        self.changed();
    }

    /// A leaf has no more use for a node's grant.
    pub(crate) fn forget(&self, node: NodeKey) {
        let mut table = self.table.write();
        table.grants.remove(&node);
        table.stamps.remove(&node);
        drop(table);
        self.changed();
    }

    /// Whether a node's grant is for a regional node or the cloud tier. Every leaf has those.
    pub fn is_for_a_server(&self, node: NodeKey) -> bool {
        self.table.read().grants.get(&node).is_some_and(|(_, grant)| grant.role != Role::Rsu)
    }

    /// Whether a node needs a grant, and has none here.
    pub(crate) fn lacks(&self, info: &NodeInfo) -> bool {
        matches!(self.check(info), Err(Excess::Missing))
    }

    /// Whether anything is checked.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    /// Whether violations are refused.
    pub fn is_enforced(&self) -> bool {
        self.is_enforced.load(Ordering::Acquire)
    }

    /// What the mesh has chosen for its leaves.
    pub fn confinement(&self) -> Arc<Confinement> {
        Arc::clone(&self.table.read().confinement)
    }

    /// Whether a leaf is refused what goes beyond its leases.
    pub fn enforces_leases(&self) -> bool {
        self.is_enforced() && self.table.read().confinement.is_enforced
    }

    /// Whether a node needs leases while it is a leaf.
    pub fn confines(&self, node: NodeKey) -> bool {
        self.is_active() && {
            let table = self.table.read();
            let is_confined = |grant: &Grant| grant.role == Role::Rsu && !grant.reads_all_topics();
            !table.issuers.contains(&node)
                && table.grants.get(&node).is_some_and(|(_, grant)| is_confined(grant))
        }
    }

    /// The area that a node is granted.
    pub fn area(&self, node: NodeKey) -> Option<(LatLon, u32)> {
        self.table.read().grants.get(&node)?.1.area
    }

    /// The metres between the areas of two nodes, if both have one.
    pub fn gap_m(&self, one: NodeKey, other: NodeKey) -> Option<f64> {
        let ((here, radius), (there, other_radius)) = self.area(one).zip(self.area(other))?;
        Some(here.distance_m(there) - f64::from(radius) - f64::from(other_radius))
    }

    /// Whether two leaves may be neighbours, who trust each other with their clients.
    pub fn may_pair(&self, one: NodeKey, other: NodeKey) -> bool {
        let metres_max = f64::from(self.table.read().confinement.roaming_distance_m);
        !self.enforces_leases() || self.gap_m(one, other).is_none_or(|gap| gap <= metres_max)
    }

    /// A node's name, for messages.
    pub fn name(&self, node: NodeKey) -> String {
        self.table.read().grants.get(&node).map_or(node.to_string(), |(name, _)| name.to_string())
    }

    /// A node's grant.
    pub fn get(&self, node: NodeKey) -> Option<Grant> {
        self.table.read().grants.get(&node).map(|(_, grant)| grant.clone())
    }

    /// All grants.
    pub fn all(&self) -> BTreeMap<NodeId, Grant> {
        self.table.read().grants.values().cloned().collect()
    }

    /// Whether a node may relay, decommission, and pass on other nodes' messages.
    pub fn is_regional(&self, node: NodeKey) -> bool {
        self.holds(node, |grant| grant.role == Role::Regional)
    }

    /// Whether a node may originate messages on any topic.
    pub fn has_all_topics(&self, node: NodeKey) -> bool {
        self.is_unlimited(node, false)
    }

    /// Whether its messages on any topic are accepted, also by a permit that it is still draining.
    pub fn accepts_all_topics(&self, node: NodeKey) -> bool {
        self.is_unlimited(node, true)
    }

    /// Whether a node may originate a message. Its own system topics are always granted. State that it passes on may
    /// have no `author`.
    pub fn may_publish(&self, node: NodeKey, author: Option<&str>, topic: &str) -> bool {
        self.allows(node, author, topic, false)
    }

    /// Whether a node's message is accepted: it may publish that, or is still draining what it could.
    pub fn accepts(&self, node: NodeKey, author: Option<&str>, topic: &str) -> bool {
        self.allows(node, author, topic, true)
    }

    /// Whether a unit with the default grant may publish a message.
    pub fn permits(&self, author: &str, topic: &str) -> bool {
        let (table, author) = (self.table.read(), Some(Author::parse(author)));
        table.permits.values().flat_map(|of| &of.current).any(|permit| permit.allows(author, topic))
    }

    /// Whether a retired permit allows a message.
    pub fn was_permitted(&self, author: Option<&str>, topic: &str) -> bool {
        let (table, author) = (self.table.read(), author.map(Author::parse));
        table
            .permits
            .values()
            .flat_map(|of| &of.retired)
            .any(|(permit, _)| permit.allows(author, topic))
    }

    /// The permits of each issuer.
    pub fn all_permits(&self) -> BTreeMap<NodeId, Permits> {
        self.table.read().permits.clone()
    }

    /// The stamp of the latest retirement of a permit, or 0.
    pub fn retired_at(&self) -> u64 {
        self.table.read().retired_at()
    }

    /// The stamps up to which all units, and any unit, need no retired permit.
    pub fn drained_stamps(&self) -> RangeInclusive<u64> {
        let table = self.table.read();
        let units = table.grants.iter().filter(|(_, (_, grant))| grant.permits_after.is_some());
        let stamps = units.map(|(node, (_, grant))| table.drained(*node, grant));
        stamps.clone().min().unwrap_or(u64::MAX)..=stamps.max().unwrap_or(0)
    }

    /// The nodes that are [draining](Grant::draining) their grant or retired permits, each with the stamp that ends it.
    pub fn draining(&self) -> BTreeMap<NodeId, u64> {
        let table = self.table.read();
        let draining = |(key, (node, _)): (&NodeKey, &(NodeId, Grant))| {
            Some((node.clone(), table.drain_stamp(*key)?))
        };
        table.grants.iter().filter_map(draining).collect()
    }

    /// Whether a node is among those.
    pub fn is_draining(&self, node: NodeKey) -> bool {
        self.table.read().drain_stamp(node).is_some()
    }

    /// Whether a Will waits at this node on a topic that it is draining.
    pub fn has_draining_will(&self) -> bool {
        self.has_draining_will.load(Ordering::Acquire)
    }

    pub(crate) fn set_has_draining_will(&self, has: bool) {
        self.has_draining_will.store(has, Ordering::Release);
    }

    /// Whether a node may raise a warning at a position.
    pub fn may_warn(&self, node: NodeKey, at: LatLon) -> bool {
        self.holds(node, |grant| grant.covers(at))
    }

    /// Whether a node's warning is accepted: it may raise it, or is still draining that area. The position is
    /// computed only if the node has an area.
    pub fn covers(&self, node: NodeKey, at: impl FnOnce() -> Option<LatLon>) -> bool {
        self.holds(node, |grant| grant.area.is_none())
            || at()
                .is_none_or(|at| self.holds(node, |grant| grant.covers(at) || grant.drains_at(at)))
    }

    /// Counts a violation. Returns whether it is refused.
    #[cold]
    pub fn refuses(&self, node: NodeKey, kind: Violation, what: impl Display) -> bool {
        self.note(node, kind, format_args!("{}: {what}", self.name(node)))
    }

    /// Counts a request beyond a leaf's leases. An honest leaf makes some too, so it names no offender.
    pub fn count_unleased(&self, node: NodeKey, kind: Violation) {
        self.unleased[kind as usize].fetch_add(1, Ordering::Relaxed);
        self.counts[kind as usize].fetch_add(self.is_offender(node).into(), Ordering::Relaxed);
    }

    /// The number of requests beyond leases, of each kind.
    pub fn unleased(&self) -> [(&'static str, u64); 2] {
        let count = |at: usize| (VIOLATIONS[at], self.unleased[at].load(Ordering::Relaxed));
        [Violation::Read, Violation::Claim].map(|kind| count(kind as usize))
    }

    /// The number of violations of each kind.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        VIOLATIONS.into_iter().zip(self.counts.iter().map(|it| it.load(Ordering::Relaxed)))
    }

    /// One line for each node that exceeds its grant.
    pub fn offenders(&self) -> Vec<String> {
        self.offenders.lock().values().cloned().collect()
    }

    /// Whether a node is among the [offenders](Self::offenders).
    pub fn is_offender(&self, node: NodeKey) -> bool {
        self.offenders.lock().contains_key(&node)
    }

    /// Checks a new handshake. It fails only under enforcement.
    pub(crate) fn admit(&self, info: &NodeInfo) -> Result<(), Excess> {
        if self.check(info).is_ok() {
            self.offenders.lock().remove(&info.key());
        }
        self.review(info)
    }

    /// Checks an earlier handshake again.
    pub(crate) fn review(&self, info: &NodeInfo) -> Result<(), Excess> {
        self.check(info).or_else(|excess| {
            let line = format!("{}: {excess}", info.node_id);
            if self.note(info.key(), Violation::Handshake, line) { Err(excess) } else { Ok(()) }
        })
    }

    /// Rises with every change.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    fn check(&self, info: &NodeInfo) -> Result<(), Excess> {
        let table = self.table.read();
        if !self.is_active() || table.issuers.contains(&info.key()) {
            return Ok(());
        }
        table.grants.get(&info.key()).ok_or(Excess::Missing)?.1.check_info(info)
    }

    // `make bench-permits` finds it by name.
    #[inline(never)]
    fn allows(&self, node: NodeKey, author: Option<&str>, topic: &str, is_accepting: bool) -> bool {
        let broker = || topic.strip_prefix("$SYS/brokers/")?.split('/').next();
        self.holds_in(node, |table, name, grant| {
            grant.has_topic(topic)
                || {
                    let author = author.map(Author::parse);
                    table
                        .permits_of(node, grant, is_accepting)
                        .any(|permit| permit.allows(author, topic))
                }
                || is_accepting && grant.drains(topic)
                || broker() == Some(name.as_str())
        })
    }

    fn is_unlimited(&self, node: NodeKey, is_accepting: bool) -> bool {
        let is_whole = |permit: &Permit| permit.is_open() && permit.except.is_empty();
        self.holds_in(node, |table, _, grant| {
            grant.has_all_topics() || table.permits_of(node, grant, is_accepting).any(is_whole)
        })
    }

    fn holds(&self, node: NodeKey, test: impl FnOnce(&Grant) -> bool) -> bool {
        self.holds_in(node, |_, _, grant| test(grant))
    }

    #[inline]
    fn holds_in(&self, node: NodeKey, test: impl FnOnce(&Table, &NodeId, &Grant) -> bool) -> bool {
        !self.is_active() || {
            let table = self.table.read();
            table.issuers.contains(&node)
                || table.grants.get(&node).is_some_and(|(name, grant)| test(&table, name, grant))
        }
    }

    fn note(&self, node: NodeKey, kind: Violation, line: impl Display) -> bool {
        let is_of_leases = matches!(kind, Violation::Read | Violation::Claim);
        self.counts[kind as usize].fetch_add(1, Ordering::Relaxed);
        self.unleased[kind as usize].fetch_add(is_of_leases.into(), Ordering::Relaxed);
        let refused = if is_of_leases { self.enforces_leases() } else { self.is_enforced() };
        let mut offenders = self.offenders.lock();
        if !offenders.contains_key(&node) && offenders.len() < MEMBERS_MAX {
            let detail: String = line.to_string().chars().take(DETAIL_CHARS_MAX).collect();
            tracing::warn!(detail, refused, "a node exceeds its grant");
            offenders.insert(node, detail);
        }
        refused
    }

    fn changed(&self) {
        let table = self.table.write();
        self.is_active.store(self.is_enforced() || !table.grants.is_empty(), Ordering::Release);
        self.version.fetch_add(1, Ordering::AcqRel);
    }
}
