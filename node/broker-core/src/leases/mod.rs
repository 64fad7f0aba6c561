//! Confines a leaf to what its clients may read (`docs/adr/0037-leases.md`).
//!
//! ```text
//! leaf                                         each of its servers
//!   |--Presenting, Leases(all), Presented------->|  first on each link
//!   |--Leases(Ask, Left, Release)--------------->|  before any other frame about that client
//!   |<-Refused, Granted, Recalled----------------|  silence means granted
//!   |<-Permissions, Probe------------------------|
//!   |--Question--------------------------------->|  about a SUBSCRIBE, if the permissions differ
//! ```
//!
//! Messages are routed as if there were no leases, and are judged when they leave for the leaf. So a server
//! stores no lease, and a leaf that is off loses nothing.

mod consent;
mod doubts;
pub(crate) mod frame;
mod holders;
pub(crate) mod holdings;
mod index;
mod judge;
mod reading;
mod review;
mod rights;
mod screen;
pub(crate) mod sweep;
mod table;
#[cfg(test)]
mod tests;
mod unit;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use verge_access::Policy;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RegistryEntry;
use verge_model::{ClientKey, NodeKey};
use verge_storage::StoreRows as _;

use self::frame::Ask;
use self::holdings::Holdings;
pub(crate) use self::index::Ends;
use self::judge::Claim;
pub(crate) use self::judge::{Elsewhere, Facts};
pub(crate) use self::screen::Screening;
pub(crate) use self::table::{Output, Table};
use crate::router::parts::FilterParts;
use crate::shared::NodeShared;

/// What a node's threads share of this.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// At a unit.
    pub(crate) holdings: Arc<Holdings>,
    /// At a leaf.
    pub(crate) servers: consent::Servers,
    /// At a server. A unit uses only its rights.
    table: Mutex<Table>,
}

impl Leases {
    /// Do not call the mesh core while you hold it.
    pub(crate) fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    pub(crate) fn set_policy(&self, policy: Arc<Policy>) {
        self.table().rights.set_policy(policy);
    }
}

/// A subscription of a client of this leaf.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Subscription<'a> {
    pub(crate) client: &'a ClientKey,
    pub(crate) mountpoint: &'a str,
    /// Whether its login has rights that its servers cannot know.
    pub(crate) has_own_rights: bool,
    pub(crate) filter: FilterParts<'a>,
}

impl NodeShared {
    /// Whether this node is a leaf that needs leases.
    #[inline]
    pub(crate) fn is_confined(&self) -> bool {
        self.leaves.is_leaf() && self.grants.confines(self.node)
    }

    /// The most clients that this node may have, if it needs leases for them.
    #[must_use]
    pub fn leases_max(&self) -> Option<u64> {
        (self.is_confined() && self.grants.enforces_leases())
            .then(|| self.grants.confinement().leases_max.into())
    }

    /// A unit has a session or a log segment of a client.
    #[inline]
    pub(crate) fn hold_session(&self, session: SessionNo, client: &ClientKey) {
        if self.leaves.may_be_leaf() {
            self.leases.holdings.add_session(session, client);
        }
    }

    /// Whether this leaf's servers would withhold messages that a subscription is permitted.
    pub(crate) fn exceeds_lease(&self, asked: Subscription<'_>) -> bool {
        let rights = self.leases.table().rights.current(self);
        !rights.serves(asked, &rights::granted(self, self.node))
    }

    /// Whether this node would refuse a permitted subscription for its leases.
    #[must_use]
    pub fn refuses_for_lease(&self, client: &ClientKey, mountpoint: &str, filter: &str) -> bool {
        let asked = Subscription {
            client,
            mountpoint,
            has_own_rights: false,
            filter: FilterParts::of(filter),
        };
        self.leases_max().is_some() && self.exceeds_lease(asked)
    }

    /// Whether this leaf's servers would withhold messages that the name of an absent client is permitted.
    pub(crate) fn would_miss(&self, client: &ClientKey, filters: &[String]) -> bool {
        let rights = self.leases.table().rights.current(self);
        let own = rights::granted(self, self.node);
        let mountpoint = holdings::mountpoint_of_session(client, filters);
        let reach = rights.reach_of_session(client, &mountpoint, &own);
        let is_missed = |parts: FilterParts<'_>| {
            !rights.covers(&reach, &own, parts) && rights.may_miss(&reach, parts.filter, false)
        };
        reach.is_partial && filters.iter().map(|it| FilterParts::of(it)).any(is_missed)
    }

    /// The filters of a stored session that this node owns.
    pub(crate) fn stored_filters(&self, client: &ClientKey) -> Vec<String> {
        let entry = self.stored_entry(client).filter(|it| it.owner_node() == self.node);
        entry.map(|it| it.subscriptions().into_keys().collect()).unwrap_or_default()
    }

    /// Whether this leaf must not take a session. Its servers say so too, but know only those of their region.
    pub(crate) fn must_leave_session(&self, asked: &Ask, entry: &RegistryEntry) -> bool {
        let Ask { client, mountpoint, has_own_rights, .. } = asked;
        let claim = Claim {
            leaf: self.node,
            client,
            mountpoint,
            has_own_rights: *has_own_rights,
            at: None,
        };
        let must_stay = |session: Elsewhere| {
            let rights = self.leases.table().rights.current(self);
            judge::must_stay(&claim, &session, &rights, self)
        };
        self.is_confined()
            && self.grants.enforces_leases()
            && Elsewhere::of(entry, self.node).is_some_and(must_stay)
    }

    /// The registry entry of a session of this node, which need not be a replica of it.
    pub(crate) fn stored_entry(&self, client: &ClientKey) -> Option<RegistryEntry> {
        let store = self.store();
        let header = store.session(store.open_session(client).ok()??).ok()??;
        RegistryEntry::decode(&header.subscription_clock).ok()
    }

    /// Whether the permissions confine no leaf's reading.
    pub fn lets_anybody_read_all(&self) -> bool {
        self.leases.table().rights.current(self).common.covers("#", false, false)
    }

    /// Whether a client is of the back office, which a confined unit does not serve.
    pub fn is_of_back_office(&self, client: &verge_model::ClientKey, mountpoint: &str) -> bool {
        self.leases
            .table()
            .rights
            .current(self)
            .reach(client, mountpoint, &[])
            .back_office
            .is_some()
    }

    /// The filters that every leaf may read, because only a login tells which part of them is a client's.
    pub fn vague_filters(&self) -> Vec<String> {
        self.leases.table().rights.current(self).vague.clone()
    }

    /// Whether a peer may be sent a thing's documents.
    pub(crate) fn shows_thing(&self, peer: NodeKey, thing: &str) -> bool {
        !self.leaves.is_server() || self.leases.table().shows_thing(peer, thing, self)
    }
}
