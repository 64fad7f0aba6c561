//! Sets a node up as a leaf, or as a server of leaves (`docs/adr/0032-units-are-leaves.md`).

use verge_access::directory::copies::groups_of;
use verge_broker_core::shared::NodeShared;
use verge_config::internal::{Configuration, Topology};
use verge_mesh_proto::MeshCore;
use verge_mesh_proto::internal::StoredCopies;
use verge_model::Role;
use verge_storage::{Store, StoreError};

use crate::access::Access;
use crate::mailbox::hub::HubMailbox;

/// How a node in a mesh with leaves comes by users and their rules.
pub(super) enum Personal {
    Fetched {
        pinned_roles: Vec<String>,
        stored: StoredCopies,
    },
    Served(StoredCopies),
    /// A unit that issues settings needs them all.
    Replicated,
}

/// `None` if the mesh has no leaves. Call it before any session is restored and any policy is made.
pub(super) fn prepare(
    config: &Configuration,
    shared: &NodeShared,
    (access, hub): (&Access, &HubMailbox),
    store: &dyn Store,
) -> Result<Option<Personal>, StoreError> {
    if !config.mesh.is_on() || config.added.mesh.topology == Topology::Full {
        return Ok(None);
    }
    let stored = StoredCopies::load(store)?;
    shared.use_leaves(config.node.role);
    shared.pin_retained(config.added.retained.pinned_filters.clone());
    Ok(Some(match config.node.role {
        Role::Rsu if config.settings.issuers.contains(&config.node.id) => Personal::Replicated,
        Role::Rsu => {
            access.fetch_through(hub.clone());
            Personal::Fetched { pinned_roles: config.added.auth.pinned_roles.clone(), stored }
        }
        Role::Regional | Role::Cloud => Personal::Served(stored),
    }))
}

impl Personal {
    /// Call it when the core has its stored settings.
    pub(super) fn open(self, core: &mut MeshCore) {
        match self {
            Self::Fetched { pinned_roles, stored } => {
                core.fetch_personal_settings(groups_of, pinned_roles, stored);
            }
            Self::Served(stored) => core.serve_personal_settings(groups_of, &stored),
            Self::Replicated => {}
        }
    }
}
