//! The drivers' part in a mesh whose units are leaves (`docs/adr/0032-units-are-leaves.md`).

use std::time::Duration;

use verge_config::internal::{AddedMesh, Topology};
use verge_mesh::{LinkKind, Links};
use verge_mesh_proto::{MeshCore, Restored};
use verge_model::{NodeKey, Now};
use verge_storage::internal::meta;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, Op, Store, StoreError};

/// How much longer than the leaf its peer waits, so that only one of them probes.
const PROBE_MARGIN: Duration = Duration::from_secs(4);

/// From a leaf's last probe to its Wills, beyond the period: that margin, 10 s until the link is lost, 5 s
/// until the leaf is down, 5 s for a Will's keepers, and a second to spare.
const UNTIL_WILLS: Duration = Duration::from_secs(25);

/// Why a node cannot run with its `mesh.topology`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopologyError {
    /// Its data was routed by the other one.
    #[error(
        "mesh.topology = \"{configured}\": this node has joined a mesh of the topology \"{stored}\", \
         which cannot change; set it back"
    )]
    Changed {
        /// What the key says.
        configured: Topology,
        /// What the data directory says.
        stored: Topology,
    },
    /// The data directory.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Stores the topology of a node that has met no other, and checks that of one that has.
pub fn fix_topology(
    configured: Topology,
    restored: &Restored,
    store: &dyn Store,
) -> Result<(), TopologyError> {
    let (family, key) = (Family::Meta, KeyBuf::from_slice(meta::HAS_LEAVES.prefix));
    let stored = store.get(family, &key)?.map_or(Topology::Full, |_| Topology::Leaves);
    if stored == configured {
        return Ok(());
    }
    if !restored.members.is_empty() {
        return Err(TopologyError::Changed { configured, stored });
    }
    let mut batch = Batch::new();
    batch.push(match configured {
        Topology::Leaves => Op::Put { family, key, value: <_>::default() },
        Topology::Full => Op::Delete { family, key },
    });
    store.commit(&[batch], true)?;
    Ok(())
}

/// Gives a new core its topology.
pub fn set_up(core: &mut MeshCore, keys: &AddedMesh, now: Now) {
    if keys.topology == Topology::Leaves {
        core.use_leaves(now);
        core.take_neighbours(keys.neighbours_max);
        core.probe_idle_links_every(keys.idle_dead_after.0.0.saturating_sub(UNTIL_WILLS));
    }
}

/// Lets a new link to or from a leaf keep only its NAT mapping while it is idle.
pub fn quieten(core: &MeshCore, links: &Links, peer: NodeKey, kind: LinkKind) {
    let (own, Some(period)) = (core.own().key(), core.idle_probe_period()) else { return };
    if core.is_leaf(own) && (!core.is_leaf(peer) || own < peer) {
        links.keep_quiet(peer, kind, period);
    } else if core.is_leaf(peer) {
        links.keep_quiet(peer, kind, period + PROBE_MARGIN);
    }
}
