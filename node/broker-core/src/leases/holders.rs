//! Which leaves have a lease for each client, so that a claim can be compared with where that client is.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;
use verge_model::{ClientKey, Millis, NodeKey};

use super::rights::Reach;

/// What only one client has: its session's key, or a personal filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity(u64);

/// The session's key comes first.
pub(super) type Identities = SmallVec<[Identity; 3]>;

pub(super) fn identities(client: &ClientKey, reach: &Reach) -> Identities {
    let personal = reach.personal_filters().map(Identity::of_filter);
    [Identity(client.stable_hash())].into_iter().chain(personal).collect()
}

impl Identity {
    pub(super) fn of_filter(filter: &str) -> Self {
        Self(FxBuildHasher.hash_one(filter))
    }
}

/// The leases of one leaf that have an identity.
#[derive(Debug, Default)]
pub(super) struct Holder {
    leases: u32,
    connections: u32,
    /// Since when one of them has had a connection.
    pub(super) connected_since: Option<Millis>,
    /// When its client connected far away, by the leaf's [clock](super::unit::LinkedTime).
    pub(super) overtaken_at: Option<Millis>,
}

#[derive(Debug, Default)]
pub(super) struct Holders(BTreeMap<(Identity, NodeKey), Holder>);

impl Holders {
    pub(super) fn add(
        &mut self,
        leaf: NodeKey,
        identities: &[Identity],
        connected: Option<Millis>,
    ) {
        for identity in identities {
            let holder = self.0.entry((*identity, leaf)).or_default();
            holder.leases += 1;
            holder.connections += u32::from(connected.is_some());
            holder.connected_since = holder.connected_since.or(connected);
        }
    }

    /// Undoes [`Self::add`]. Add a lease's new state first, so that its holders stay.
    pub(super) fn remove(&mut self, leaf: NodeKey, identities: &[Identity], was_connected: bool) {
        for identity in identities {
            let Some(holder) = self.0.get_mut(&(*identity, leaf)) else { continue };
            holder.leases -= 1;
            holder.connections -= u32::from(was_connected);
            holder.connected_since.take_if(|_| holder.connections == 0);
            if holder.leases == 0 {
                self.0.remove(&(*identity, leaf));
            }
        }
    }

    pub(super) fn get(&self, identity: Identity, leaf: NodeKey) -> Option<&Holder> {
        self.0.get(&(identity, leaf))
    }

    pub(super) fn of(&self, identity: Identity) -> impl Iterator<Item = (NodeKey, &Holder)> {
        let all = self.0.range((identity, NodeKey(0))..=(identity, NodeKey(u64::MAX)));
        all.map(|((_, leaf), holder)| (*leaf, holder))
    }

    pub(super) fn of_mut(
        &mut self,
        identity: Identity,
    ) -> impl Iterator<Item = (NodeKey, &mut Holder)> {
        let all = self.0.range_mut((identity, NodeKey(0))..=(identity, NodeKey(u64::MAX)));
        all.map(|((_, leaf), holder)| (*leaf, holder))
    }
}
