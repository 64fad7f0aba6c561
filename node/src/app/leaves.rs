//! Sets a node up for a mesh that may have leaves (`docs/adr/0032-units-are-leaves.md`).

use verge_access::directory::copies::groups_of;
use verge_broker_core::shared::NodeShared;
use verge_config::Config;
use verge_mesh_proto::{MeshCore, StoredCopies, StoredTopology};
use verge_model::{Now, Role};
use verge_service::mesh::leaves;
use verge_storage::{Store, StoreError};

use crate::access::Access;
use crate::mailbox::hub::HubMailbox;

pub(super) struct Setup {
    stored: StoredTopology,
    personal: Personal,
}

/// How a node comes by users and their rules.
enum Personal {
    /// While it is a leaf.
    Fetched {
        pinned_roles: Vec<String>,
        stored: StoredCopies,
    },
    Served(StoredCopies),
    /// A unit that issues settings needs them all.
    Replicated,
}

impl Setup {
    /// `None` if the node can have no part in that. Call it before any session is restored and any policy is made.
    pub(super) fn prepare(
        config: &Config,
        shared: &NodeShared,
        (access, hub): (&Access, &HubMailbox),
        store: &dyn Store,
    ) -> Result<Option<Self>, StoreError> {
        let Some(stored) = leaves::load(config, store)? else { return Ok(None) };
        let copies = StoredCopies::load(store)?;
        shared.use_leaves(config.node.role, &stored);
        shared.pin_retained(config.retained.pinned_filters.clone());
        let personal = match config.node.role {
            Role::Rsu if config.settings.issuers.contains(&config.node.id) => Personal::Replicated,
            Role::Rsu => {
                access.fetch_through(hub.clone(), stored.has_only_copies());
                let pinned_roles = config.auth.pinned_roles.clone();
                Personal::Fetched { pinned_roles, stored: copies }
            }
            Role::Regional | Role::Cloud => Personal::Served(copies),
        };
        Ok(Some(Self { stored, personal }))
    }

    /// Call it right after the core is made.
    pub(super) fn begin(&self, core: &mut MeshCore, config: &Config, now: Now) {
        leaves::set_up(core, &config.mesh, self.stored, now);
    }

    /// Call it when the core has its stored settings.
    pub(super) fn open_personal(self, core: &mut MeshCore) {
        match self.personal {
            Personal::Fetched { pinned_roles, stored } => {
                core.fetch_personal_settings(groups_of, pinned_roles, stored);
            }
            Personal::Served(stored) => core.serve_personal_settings(groups_of, &stored),
            Personal::Replicated => {}
        }
    }
}
