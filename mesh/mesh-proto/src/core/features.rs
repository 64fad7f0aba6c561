//! What peers have told of their [`Features`].

use super::MeshCore;
use crate::NodeInfo;
use crate::packing::FlowOf;
use crate::wire::Features;

impl MeshCore {
    /// Tells peers that sessions from before realms may exist. Call it before the first link is up.
    pub fn tell_of_older_sessions(&mut self) {
        self.features = self.features.with(Features::OLDER_SESSIONS);
    }

    /// Whether such sessions may exist, by the word of this node or of any peer.
    #[must_use]
    pub fn has_older_sessions(&self) -> bool {
        self.features.has(Features::OLDER_SESSIONS)
    }

    /// Compresses messages on the links of units from now on.
    pub fn pack_messages(&mut self, flow_of: FlowOf) {
        self.fx.packing.flow_of = Some(flow_of);
    }

    pub(super) fn note_features(&mut self, peer: &NodeInfo, features: Features) {
        self.peer_features.insert(peer.key(), features);
        if features.has(Features::OLDER_SESSIONS) {
            self.tell_of_older_sessions();
        }
    }
}
