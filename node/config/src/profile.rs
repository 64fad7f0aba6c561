//! Defaults by role. A role only selects defaults, and each of them can be overridden.

use verge_model::{NodeId, Role};

use super::sections::{Config, DiskProfile, ListenerSection};
use crate::memory::Shares;

/// The port of the admin API.
pub const ADMIN_PORT: u16 = 18_083;

/// The standard port of MQTT.
pub const MQTT_PORT: u16 = 1_883;

pub(crate) const MIB: usize = 1024 * 1024;

/// About what the smallest delayed message takes of memory, with its timer, in bytes.
const DELAYED_BYTES_LEAST: u64 = 512;

/// What defaults depend on.
pub(crate) struct Profile {
    pub(crate) id: NodeId,
    pub(crate) role: Role,
}

impl Profile {
    /// A roadside unit has 512 MB, and a server some gigabytes.
    pub(crate) fn pick<T>(&self, of_unit: T, of_server: T) -> T {
        if self.role == Role::Rsu { of_unit } else { of_server }
    }

    pub(crate) fn listeners(&self) -> Vec<ListenerSection> {
        Vec::from_iter((self.role != Role::Cloud).then(ListenerSection::default))
    }

    pub(crate) fn disk(&self) -> DiskProfile {
        match self.role {
            Role::Rsu => DiskProfile::Auto,
            Role::Regional => DiskProfile::Is(verge_storage_rocksdb::Profile::Ssd),
            Role::Cloud => DiskProfile::Is(verge_storage_rocksdb::Profile::Server),
        }
    }
}

/// What a node of `role` does when nothing is configured.
#[must_use]
pub fn defaults(role: Role, id: NodeId) -> Config {
    Config::of(&Profile { id, role })
}

/// Lowers those defaults that a node with this `node.memory_bytes_max` has no room for.
pub(crate) fn fit(defaults: &mut Config, memory_bytes_max: u64) {
    let shares = Shares::of(memory_bytes_max);
    let Config { storage, retained, delayed, mesh, .. } = defaults;
    storage.write_buffer_bytes = storage.write_buffer_bytes.min(shares.write_buffer);
    storage.cache_bytes = storage.cache_bytes.min(shares.other);
    retained.bytes_max = retained.bytes_max.min(shares.retained);
    delayed.bytes_max = delayed.bytes_max.min(shares.other as u64);
    delayed.messages_max = delayed.messages_max.min(shares.other as u64 / DELAYED_BYTES_LEAST);
    mesh.late_routes_bytes_max = mesh.late_routes_bytes_max.min(shares.other);
}

/// The name of a node that was given none: the machine's, as far as it fits.
#[must_use]
pub fn default_node_id() -> NodeId {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    host.trim().parse().unwrap_or_else(|_| "verge".parse().expect("a letter begins it"))
}
