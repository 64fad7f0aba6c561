//! `$exclusive/<filter>`: who holds which filter at this node.
//!
//! The hub announces each [`Claim`] as a route, and its region's arbiter decides between nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use verge_broker_types::filter::EXCLUSIVE_PREFIX;
use verge_broker_types::ids::SessionNo;

use crate::router::parts::FilterParts;
use crate::router::presence::Presence;

/// A client's hold on a filter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// Without `$exclusive/`.
    pub(crate) filter: Arc<str>,
    /// The client's [hash](verge_model::ClientKey::shard_hash), by which it is known at its next node.
    pub(crate) client: u64,
}

impl Claim {
    /// The route that announces it, unless its filter is for this node only. It has the form of a
    /// [presence](crate::router::presence) marker, which routes no message.
    pub(crate) fn route(&self) -> Option<Arc<str>> {
        let Self { filter, client } = self;
        let route = Presence::Online.marker(&format!("{EXCLUSIVE_PREFIX}{client:x}/{filter}"));
        route.filter(|_| !FilterParts::of(filter).is_local())
    }

    pub(crate) fn of_route(route: &str) -> Option<Self> {
        let (_, group) = Presence::parse(route)?;
        let (client, filter) = group.strip_prefix(EXCLUSIVE_PREFIX)?.split_once('/')?;
        Some(Self { filter: filter.into(), client: u64::from_str_radix(client, 16).ok()? })
    }
}

#[derive(Debug)]
struct Holder {
    session: SessionNo,
    claim: Claim,
}

/// Who holds which filter.
#[derive(Debug, Default)]
pub struct ExclusiveFilters {
    /// Sessions of all shards compete. Bounded by the subscriptions of the node.
    holders: Mutex<FxHashMap<Arc<str>, Holder>>,
    count: AtomicUsize,
}

impl ExclusiveFilters {
    /// Whether somebody holds a filter.
    pub(crate) fn is_any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Whether the session holds the filter now: it did, or an older one of its client, or nobody.
    pub(crate) fn claim(&self, claim: &Claim, session: SessionNo) -> bool {
        let mut holders = self.holders.lock();
        let new = || Holder { session, claim: claim.clone() };
        let holder = holders.entry(Arc::clone(&claim.filter)).or_insert_with(new);
        if holder.claim == *claim {
            holder.session = session.max(holder.session);
        }
        let holder = holder.session;
        self.count.store(holders.len(), Ordering::Relaxed);
        holder == session
    }

    /// Ends the session's claim, if it has one.
    pub(crate) fn release(&self, filter: &str, session: SessionNo) -> Option<Claim> {
        let mut holders = self.holders.lock();
        holders.get(filter).filter(|holder| holder.session == session)?;
        self.count.store(holders.len() - 1, Ordering::Relaxed);
        Some(holders.remove(filter)?.claim)
    }

    pub(crate) fn claim_on(&self, filter: &str) -> Option<Claim> {
        Some(self.holders.lock().get(filter)?.claim.clone())
    }

    pub(crate) fn claims(&self) -> Vec<Claim> {
        self.holders.lock().values().map(|holder| holder.claim.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(filter: &str) -> Claim {
        Claim { filter: filter.into(), client: 0xAB }
    }

    #[test]
    fn a_filter_has_one_holder_until_that_lets_go() {
        let (filters, a) = (ExclusiveFilters::default(), claim("a"));
        assert!(filters.claim(&a, SessionNo(1)) && filters.claim(&a, SessionNo(1)));
        assert_eq!(filters.release("a", SessionNo(2)), None);
        assert!(
            !filters.claim(&Claim { client: 1, ..a.clone() }, SessionNo(2)) && filters.is_any()
        );
        assert!(filters.claim(&a, SessionNo(3)) && !filters.claim(&a, SessionNo(1)));
        assert_eq!(filters.release("a", SessionNo(3)), Some(a.clone()));
        assert!(!filters.is_any() && filters.claim(&a, SessionNo(2)));
    }

    #[test]
    fn a_route_names_its_claim() {
        let route = claim("/a/#").route().unwrap();
        assert_eq!(Claim::of_route(&route), Some(claim("/a/#")));
        assert_eq!(claim("$local/a").route(), None);
    }
}
