//! Opens a node's data directory.

use std::path::Path;

use bytes::Bytes;
use verge_broker_core::copies::damage::outdated_sessions;
use verge_broker_types::options::Copying;
use verge_config::Config;
use verge_mesh_proto::{INCARNATION_AHEAD_MAX, Starts};
use verge_model::{Incarnation, NodeId};
use verge_service::backup::manifest::MANIFEST;
use verge_storage::key::{Key as _, KeyBuf, MetaKey};
use verge_storage::{Batch, Family, Op, Store, StoreError, meta};
use verge_storage_rocksdb::RocksStore;

use super::{StartError, settings};

/// An unused directory takes the node's name if either name is the host's, under which packages and containers start.
pub(super) fn open(config: &Config) -> Result<RocksStore, StartError> {
    let (dir, id) = (&config.node.data_dir, &config.node.id);
    if dir.join(MANIFEST).exists() {
        return Err(StartError::Backup { dir: dir.clone() });
    }
    let open = |id: &NodeId| RocksStore::open(&settings::store(config), id, rand::random());
    let opened = open(id);
    if let Err(StoreError::WrongNode { found, .. }) = &opened
        && [found, id].contains(&&verge_config::profile::default_node_id())
        && RocksStore::has_only_meta(&settings::store(config))?
    {
        let store = open(found)?;
        if !meta::has_data(&store)? && store.logs()?.is_empty() {
            let (mut batch, value) = (Batch::new(), Bytes::from(id.to_string()));
            batch.push(Op::Put { family: Family::Meta, key: MetaKey::Node.encode(), value });
            store.commit(&[batch], true)?;
            drop(store);
            tracing::info!(before = %found, "the unused data directory takes this node's id");
            return Ok(open(id)?);
        }
    }
    let mut store = opened?;
    if let Some(row) = store.get(Family::Meta, meta::COPIED.prefix)? {
        let original = row.first_chunk().copied().map_or(0, Incarnation::from_be_bytes);
        let own = store.identity().incarnation;
        drop(store);
        verge_storage_rocksdb::renew(
            dir,
            id,
            original.clamp(own, own.saturating_add(INCARNATION_AHEAD_MAX)),
            rand::random(),
        )?;
        store = open(id)?;
        // Only `strict` rules out that the copy has acknowledged what the replicas lack.
        if config.session.copying() == Copying::Strict {
            prefer_replicas(&store, Copying::Strict, dir)?;
        }
        // The original has reported that interval.
        let prefix = KeyBuf::from_slice(meta::USAGE.prefix);
        commit(&store, Op::DeletePrefix { family: Family::Meta, prefix })?;
        commit(
            &store,
            Op::Delete { family: Family::Meta, key: KeyBuf::from_slice(meta::COPIED.prefix) },
        )?;
        tracing::warn!("this copy of a data directory has taken a new log id");
    }
    store.after_damage(|kept| prefer_replicas(&store, config.session.copying(), kept))?;
    Ok(store)
}

/// Sets the sessions of a damaged or outdated store aside in `kept`, if the backup node has later ones.
fn prefer_replicas(store: &RocksStore, copying: Copying, kept: &Path) -> Result<(), StoreError> {
    let outdated = outdated_sessions(store, copying == Copying::Strict)?;
    let Some(removal) = outdated.filter(|_| copying != Copying::Alone) else { return Ok(()) };
    store.checkpoint(&kept.join(format!("store-{}", store.identity().incarnation)))?;
    tracing::warn!("this node's sessions are recovered from its backup node");
    store.commit(&[removal], true).map(drop)
}

pub(super) fn begin_start(config: &Config, store: &RocksStore) -> Starts {
    if !config.mesh.is_on() {
        return Starts::default();
    }
    // A node with a full disk must start, to be emptied.
    Starts::begin(store, rand::random()).unwrap_or_else(|error| {
        tracing::warn!(%error, "copies of this directory are not recognised until its next start");
        Starts::default()
    })
}

/// Makes the next [`open`] take a new log id, and an incarnation beyond that of the original.
pub(super) fn mark_copied(store: &dyn Store, original: Incarnation) -> Result<(), StoreError> {
    let value = original.to_be_bytes().to_vec().into();
    commit(
        store,
        Op::Put { family: Family::Meta, key: KeyBuf::from_slice(meta::COPIED.prefix), value },
    )
}

fn commit(store: &dyn Store, op: Op) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    batch.push(op);
    store.commit(&[batch], true).map(drop)
}
