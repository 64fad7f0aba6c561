//! The drivers' part in a mesh whose units are leaves (`docs/adr/0032-units-are-leaves.md`).

use std::time::Duration;

use verge_mesh::{KEEP_ALIVE_MAX_BEHIND_NAT, LinkKind, Links};
use verge_mesh_proto::MeshCore;
use verge_model::NodeKey;

/// How much longer than the leaf its peer waits, so that only one of them probes.
const PROBE_MARGIN: Duration = Duration::from_secs(4);

/// Whether this process is to run in such a mesh. That is for tests: a mesh cannot change its topology.
#[must_use]
pub fn are_used() -> bool {
    std::env::var_os("VERGE_TEST_LEAVES").is_some()
}

/// What a leaf keeps although none of its clients needs it, for use behind a cut.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Pins {
    /// The filters of retained values.
    pub filters: Vec<String>,
    /// The roles of built-in users.
    pub roles: Vec<String>,
}

/// The pins of a test, which it separates by spaces.
#[must_use]
pub fn pins() -> Pins {
    let list =
        |name| std::env::var(name).unwrap_or_default().split_whitespace().map(Into::into).collect();
    Pins { filters: list("VERGE_TEST_PINNED_FILTERS"), roles: list("VERGE_TEST_PINNED_ROLES") }
}

/// Lets a new link to or from a leaf keep only its NAT mapping while it is idle.
pub fn quieten(core: &MeshCore, links: &Links, peer: NodeKey, kind: LinkKind) {
    if core.is_leaf(core.own().key()) {
        links.keep_quiet(peer, kind, KEEP_ALIVE_MAX_BEHIND_NAT);
    } else if core.is_leaf(peer) {
        links.keep_quiet(peer, kind, KEEP_ALIVE_MAX_BEHIND_NAT + PROBE_MARGIN);
    }
}
