//! Carries the frames with which hubs repair V2X warnings.

use bytes::Bytes;
use verge_model::NodeKey;

use super::MeshCore;
use crate::output::Lane;
use crate::wire::{Features, Frame};

impl MeshCore {
    /// Whether a peer has said that it reads these frames.
    #[must_use]
    pub fn repairs_warnings(&self, peer: NodeKey) -> bool {
        self.peer_features.get(&peer).is_some_and(|it| it.has(Features::WARNINGS))
    }

    /// Sends one. It arrives, or the link ends.
    pub fn send_warnings(&mut self, to: NodeKey, body: &[u8]) {
        self.fx.send(to, Lane::Control, &Frame::Warnings(Bytes::copy_from_slice(body)));
    }

    /// The one that [`Self::handle_frame`] has just taken, with its sender.
    pub fn poll_warnings(&mut self) -> Option<(NodeKey, Bytes)> {
        self.warnings.take()
    }
}
