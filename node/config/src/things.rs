//! The `[things]` section.

use serde::{Deserialize, Serialize};

/// Shadows and jobs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ThingsSection {
    /// Whether the node serves `$aws/things/`.
    pub enabled: bool,
    /// Users that may use any thing.
    pub backends: Vec<String>,
    /// Roles that may.
    pub backend_roles: Vec<String>,
    /// A client's thing is its ClientId.
    pub trust_client_id: bool,
    /// The size of a roadside unit's cache.
    pub cache_documents_max: u64,
}

impl Default for ThingsSection {
    fn default() -> Self {
        let (backends, backend_roles) = <_>::default();
        Self {
            enabled: false,
            backends,
            backend_roles,
            trust_client_id: false,
            cache_documents_max: 100_000,
        }
    }
}
