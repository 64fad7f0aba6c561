//! The `[things]` section.

use crate::keys::section;

section! {
    /// Shadows and jobs.
    ThingsSection {
        /// serve shadows and jobs under $aws/things/; set it at every node
        enabled: bool,
        /// users that may use the topics of any thing, each with its mountpoint
        backends: Vec<String>,
        /// roles that may do so
        backend_roles: Vec<String>,
        /// a client's thing is its ClientId, which it chooses, and not its verified name
        trust_client_id: bool,
        /// shadows and job executions that a roadside unit keeps; those in use or unsent stay beyond it
        cache_documents_max: u64 = 100_000,
    }
}
