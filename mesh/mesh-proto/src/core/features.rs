//! What peers have told of their [`Features`].

use verge_model::NodeKey;

use super::MeshCore;
use crate::NodeInfo;
use crate::packing::FlowOf;
use crate::wire::{Features, Mode};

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

    /// Whether a member that serves clients knew no realms on its last link.
    #[must_use]
    pub fn has_older_nodes(&self) -> bool {
        self.peer_features.iter().any(|(peer, features)| {
            !features.has(Features::PRINCIPALS)
                && self.info(*peer).is_some_and(NodeInfo::serves_clients)
        })
    }

    /// Whether a peer has said that it knows principals.
    #[must_use]
    pub fn knows_principals(&self, peer: NodeKey) -> bool {
        self.peer_features.get(&peer).is_some_and(|it| it.has(Features::PRINCIPALS))
    }

    /// Whether a peer's release reads packed messages and bundled batches. It is the first that has leaves.
    #[must_use]
    pub fn reads_packed(&self, peer: NodeKey) -> bool {
        self.peer_features.get(&peer).is_some_and(|it| it.mode() != Mode::Unaware)
    }

    /// Compresses messages on the links of units from now on.
    pub fn pack_messages(&mut self, flow_of: FlowOf) {
        self.fx.packing.flow_of = Some(flow_of);
    }

    pub(super) fn note_features(&mut self, peer: &NodeInfo, features: Features) {
        self.peer_features.insert(peer.key(), features);
        let is_older = !features.has(Features::PRINCIPALS) && peer.serves_clients();
        if is_older || features.has(Features::OLDER_SESSIONS) {
            self.tell_of_older_sessions();
        }
    }
}
