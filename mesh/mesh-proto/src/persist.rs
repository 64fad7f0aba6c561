//! The stored state from which a core starts after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use verge_model::{Class, MessageId, NodeKey};
use verge_storage::key::{LinkInKey, RouteHeadKey, RouteKey};
use verge_storage::record::MemberRecord;
use verge_storage::{LogKey, Numbering, StoreError, StoreRows};

use crate::crdt::sessions::StoredEntries;
use crate::forward::ForwardBounds;
use crate::wire::RouteHead;

/// The mesh's part of a node's disk. `Default`: a node's first start.
#[derive(Debug, Default)]
pub struct Restored {
    /// Known members.
    pub members: Vec<MemberRecord>,
    /// Routes of other origins.
    pub routes: Vec<RestoredRoutes>,
    pub registry: StoredEntries,
    /// What was taken from other nodes' logs.
    pub links: Vec<RestoredLink>,
    /// This node's logs for others.
    pub forward: Vec<ForwardBounds>,
    /// Wills that were published, each by some node.
    pub wills: Vec<MessageId>,
    /// Rows that could not be read.
    pub corrupt: usize,
}

/// An origin's routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredRoutes {
    pub origin: NodeKey,
    /// How far its operations are in.
    pub head: RouteHead,
    /// Its filters and the sequences of their additions.
    pub routes: Vec<(Arc<str>, u64)>,
}

/// What was taken from one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoredLink {
    /// Whose log.
    pub origin: NodeKey,
    /// Which log of that node.
    pub log_id: u64,
    pub class: Class,
    /// The last sequence taken.
    pub last: u64,
}

impl Restored {
    /// Reads it from a store. Rows that are corrupt are passed over and counted in `corrupt`; what
    /// they spoke of is learnt from peers again.
    ///
    /// # Errors
    /// The store's, when it cannot be read at all.
    pub fn load(store: &impl StoreRows) -> Result<Self, StoreError> {
        Ok(Self::load_but_registry(store)?.with_registry_of(Self::load_registry(store)?))
    }

    /// Reads the registry's entries alone, which may be the most work.
    ///
    /// # Errors
    /// As [`load`](Self::load).
    pub fn load_registry(store: &impl StoreRows) -> Result<Self, StoreError> {
        let mut this = Self::default();
        let rows = store.registry_all().filter_map(|row| this.readable(row).transpose());
        let entries = rows.map(|row| row.map(|(key, entry)| (key.0, entry.body)));
        Ok(Self { registry: entries.collect::<Result<_, _>>()?, ..this })
    }

    /// Puts together what was read apart.
    #[must_use]
    pub fn with_registry_of(self, other: Self) -> Self {
        Self { registry: other.registry, corrupt: self.corrupt + other.corrupt, ..self }
    }

    /// Reads all but the registry's entries.
    ///
    /// # Errors
    /// As [`load`](Self::load).
    pub fn load_but_registry(store: &impl StoreRows) -> Result<Self, StoreError> {
        let mut this = Self::default();
        let mut routes: BTreeMap<NodeKey, RestoredRoutes> = BTreeMap::new();
        for row in store.route_heads() {
            if let Some((RouteHeadKey(origin), record)) = this.readable(row)? {
                let head = RouteHead { incarnation: record.incarnation, seq: record.seq };
                routes.entry(origin).or_insert_with(|| RestoredRoutes::of(origin)).head = head;
            }
        }
        for row in store.routes() {
            if let Err(StoreError::Corrupt { key, .. }) = &row
                && let Some(origin) = key.first_chunk()
            {
                // A head that no origin has: the whole is asked for again.
                let origin = NodeKey(u64::from_be_bytes(*origin));
                routes.entry(origin).or_insert_with(|| RestoredRoutes::of(origin)).head =
                    RouteHead::default();
            }
            if let Some((RouteKey { origin, filter }, record)) = this.readable(row)? {
                let known = routes.entry(origin).or_insert_with(|| RestoredRoutes::of(origin));
                known.routes.push((Arc::from(&*filter), record.seq));
            }
        }
        this.routes = routes.into_values().collect();
        for row in store.links_in() {
            if let Some((LinkInKey { origin, log_id, class }, record)) = this.readable(row)? {
                this.links.push(RestoredLink { origin, log_id, class, last: record.last });
            }
        }
        for row in store.members() {
            let member = this.readable(row)?.map(|(_, member)| member);
            this.members.extend(member);
        }
        for row in store.published_wills() {
            let will = this.readable(row)?.map(|(key, _)| key.0);
            this.wills.extend(will);
        }
        for log in store.logs()? {
            match log {
                LogKey::Forward { peer, class } => {
                    let (rows, numbering) = (store.log_bounds(log)?, Numbering::load(store, log)?);
                    this.forward.push(ForwardBounds { peer, class, rows, numbering });
                }
                LogKey::Outbox { .. } => {}
            }
        }
        Ok(this)
    }

    fn readable<T>(&mut self, row: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
        match row {
            Ok(row) => Ok(Some(row)),
            Err(error @ StoreError::Corrupt { .. }) => {
                tracing::error!(%error, "skipped a corrupt row");
                self.corrupt += 1;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

impl RestoredRoutes {
    fn of(origin: NodeKey) -> Self {
        Self { origin, head: RouteHead::default(), routes: Vec::new() }
    }
}
