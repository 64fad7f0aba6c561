//! What a node stores of its place in the topology: one row of the family `meta`.

use serde::{Deserialize, Serialize};
use verge_model::NodeKey;
use verge_storage::key::KeyBuf;
use verge_storage::meta::TOPOLOGY;
use verge_storage::{Batch, Family, Op, Store, StoreError, StoreRows as _};

/// What a unit is. Every other node is a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Shape {
    /// Its first link decides.
    #[default]
    New,
    /// It links to all nodes.
    Peer,
    Leaf,
}

/// A node's place in the topology.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTopology {
    pub(crate) shape: Shape,
    /// It grows with each change of the shape, and orders what servers say of that.
    pub(crate) version: u64,
    /// It has been a member under an earlier release, and no leaf since.
    pub(crate) is_upgraded: bool,
    /// It has been a leaf, and has not had the region's routes since; or it is a new leaf that knows no server.
    pub(crate) lacks_routes: bool,
    /// It has been a leaf, and has not had all users and their rules since.
    pub(crate) lacks_users: bool,
    /// The [key](crate::regions::region_key) of the region in which it last ran.
    pub(crate) region: Option<NodeKey>,
}

impl StoredTopology {
    /// Reads the row.
    ///
    /// # Errors
    /// The store or the row cannot be read. A leaf that took itself for a peer would lack routes.
    pub fn load(store: &dyn Store, is_unit: bool) -> Result<Self, StoreError> {
        let Some(row) = store.get(Family::Meta, TOPOLOGY.prefix)? else {
            let is_upgraded = store.members().next().transpose()?.is_some();
            let shape = if is_unit && !is_upgraded { Shape::New } else { Shape::Peer };
            return Ok(Self { shape, is_upgraded, ..Self::default() });
        };
        let unreadable =
            |_| StoreError::Io { detail: "the row of the topology is unreadable".into() };
        let stored = match row.is_empty() {
            // It says only that the mesh has leaves.
            true => Self { shape: Shape::Leaf, ..Self::default() },
            // The zero stands for a row that ends before its region.
            false => postcard::from_bytes(&[&row[..], &[0]].concat()).map_err(unreadable)?,
        };
        Ok(if is_unit { stored } else { Self { shape: Shape::Peer, ..stored } })
    }

    /// Whether the node starts as a leaf.
    #[must_use]
    pub fn is_leaf(&self) -> bool {
        self.shape == Shape::Leaf
    }

    /// Whether it has stopped without a path for its messages.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.lacks_routes
    }

    /// Whether it may have only some of the users and their rules.
    #[must_use]
    pub fn has_only_copies(&self) -> bool {
        self.is_leaf() || self.lacks_users
    }

    pub(crate) fn store(&self, batch: &mut Batch) {
        let value = postcard::to_stdvec(self).expect("flags and numbers can be encoded").into();
        let key = KeyBuf::from_slice(TOPOLOGY.prefix);
        batch.push(Op::Put { family: Family::Meta, key, value });
    }
}

#[cfg(test)]
mod tests {
    use verge_storage::MemoryStore;
    use verge_storage::record::MemberRecord;

    use super::*;

    #[test]
    fn a_disk_with_members_and_no_row_is_from_an_earlier_release() {
        let (store, mut batch) = (MemoryStore::new(&"n".parse().unwrap(), 1), Batch::new());
        let new = StoredTopology::load(&store, true).unwrap();
        assert_eq!((new.shape, new.is_upgraded), (Shape::New, false));
        batch.put_member(&MemberRecord { node_id: "m".parse().unwrap(), body: <_>::default() });
        store.commit(&[std::mem::take(&mut batch)], false).unwrap();
        let upgraded = StoredTopology::load(&store, true).unwrap();
        assert_eq!((upgraded.shape, upgraded.is_upgraded), (Shape::Peer, true));
        StoredTopology { shape: Shape::Leaf, ..new }.store(&mut batch);
        store.commit(&[batch], false).unwrap();
        let as_leaf = [true, false].map(|is_unit| StoredTopology::load(&store, is_unit).unwrap());
        assert_eq!(as_leaf.map(|it| it.is_leaf()), [true, false]);
    }

    #[test]
    fn an_unreadable_row_is_an_error() {
        let (store, mut batch) = (MemoryStore::new(&"n".parse().unwrap(), 1), Batch::new());
        let key = KeyBuf::from_slice(TOPOLOGY.prefix);
        batch.push(Op::Put { family: Family::Meta, key, value: vec![9].into() });
        store.commit(&[batch], false).unwrap();
        assert!(StoredTopology::load(&store, true).is_err());
    }
}
