//! Loads stored state on several threads before the node starts serving.

use std::sync::Arc;
use std::thread::{self, available_parallelism};

use verge_broker_core::shard::restore::{self, Restored};
use verge_broker_core::shared::NodeShared;
use verge_storage::StoreError;
use verge_storage_rocksdb::RocksStore;

/// More threads wait for the router, which they fill, and for the disk.
const THREADS_MAX: usize = 4;

/// Reads what must be in memory: subscriptions in parts, side by side, and the registry and the rest beside them.
pub(super) fn load(
    store: &Arc<RocksStore>,
    shared: &NodeShared,
    shards: u16,
) -> Result<(Restored, verge_mesh_proto::Restored), StoreError> {
    let threads = available_parallelism().map_or(1, |cores| cores.get()).min(THREADS_MAX);
    let parts = restore::parts(&**store, threads)?;
    thread::scope(|scope| {
        let registry = scope.spawn(|| verge_mesh_proto::Restored::load_registry(&**store));
        let read = |part| scope.spawn(move || restore::routes(&**store, shared, shards, part));
        let reading: Vec<_> = parts.into_iter().map(read).collect();
        let mut restored = restore::load_but_routes(&**store, shared)?;
        let of_mesh = verge_mesh_proto::Restored::load_but_registry(&**store)?;
        restored.damaged += reading.into_iter().map(join).sum::<Result<u64, StoreError>>()?;
        Ok((restored, of_mesh.with_registry_of(join(registry)?)))
    })
}

fn join<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
