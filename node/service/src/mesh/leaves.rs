//! The drivers' part in a mesh whose units are leaves (`docs/adr/0032-units-are-leaves.md`).

use std::time::Duration;

use verge_config::Config;
use verge_config::sections::MeshSection;
use verge_config::topology::Topology;
use verge_mesh::Links;
use verge_mesh_proto::{LinkKind, MeshCore, Obstacle, Stance, StoredTopology, TopologyView};
use verge_model::{NodeKey, Now, Role};
use verge_storage::{Store, StoreError};

use crate::fleet::status::TopologyStatus;

/// How much longer than the leaf its peer waits, so that only one of them probes.
const PROBE_MARGIN: Duration = Duration::from_secs(4);

/// From a leaf's last probe to its Wills, beyond the period: that margin, 10 s until the link is lost, 5 s
/// until the leaf is down, 5 s for a Will's keepers, and a second to spare.
const UNTIL_WILLS: Duration = Duration::from_secs(25);

/// Reads a node's place in the topology. `None` without a mesh.
pub fn load(config: &Config, store: &dyn Store) -> Result<Option<StoredTopology>, StoreError> {
    let stored = StoredTopology::load(store, config.node.role == Role::Rsu)?;
    Ok(config.mesh.is_on().then_some(stored))
}

/// What the operator has chosen.
#[must_use]
pub fn stance(keys: &MeshSection) -> Stance {
    match keys.topology {
        Topology::Auto => Stance::Open,
        Topology::Full => Stance::Full,
        Topology::Leaves => Stance::Leaves,
    }
}

/// Gives a new core its topology.
pub fn set_up(core: &mut MeshCore, keys: &MeshSection, stored: StoredTopology, now: Now) {
    core.use_leaves(stance(keys), stored, now);
    core.take_neighbours(keys.neighbours_max);
    core.probe_idle_links_every(keys.idle_dead_after.0.0.saturating_sub(UNTIL_WILLS));
}

/// The topology as a node's status names it, and why it is not the other one.
#[must_use]
pub fn describe(core: &MeshCore) -> Option<TopologyStatus> {
    let TopologyView { is_leaf, leaves, peers, obstacle } = core.topology()?;
    let name = |node| {
        let members = core.members().into_iter().map(|member| member.node_id);
        let found = members.chain([core.own().node_id.clone()]).find(|it| it.key() == node);
        found.map_or_else(|| "the regional nodes".to_owned(), |it| it.to_string())
    };
    let reason = obstacle.map(|obstacle| match obstacle {
        Obstacle::Key(node) => format!("mesh.topology is \"full\" at {}", name(node)),
        Obstacle::Upgrade(_) => {
            "the mesh was upgraded, and stays full until mesh.topology is \"leaves\" at a regional node"
                .to_owned()
        }
        Obstacle::Away(node) => format!("waiting for {} to link or be decommissioned", name(node)),
        Obstacle::Server(node) => format!("{} has not chosen leaves", name(node)),
        Obstacle::Backlog(node) => format!("waiting for the backlog for {}", name(node)),
        Obstacle::NoServer => "the region has no regional node".to_owned(),
        Obstacle::Behind => "waiting to catch up with the mesh".to_owned(),
    });
    let name = match core.own().role {
        Role::Rsu if is_leaf => "leaves",
        Role::Rsu => "full",
        _ if leaves > 0 && peers > 0 => "mixed",
        _ if leaves > 0 || peers == 0 && obstacle.is_none() => "leaves",
        Role::Regional | Role::Cloud => "full",
    };
    Some(TopologyStatus { name: name.to_owned(), reason })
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
