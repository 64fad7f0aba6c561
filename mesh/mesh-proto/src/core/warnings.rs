//! Carries the frames with which hubs repair V2X warnings.

use bytes::Bytes;
use verge_model::NodeKey;

use super::MeshCore;
use crate::output::Lane;
use crate::wire::Frame;

impl MeshCore {
    /// The frame arrives, or the link ends.
    pub fn send_warnings(&mut self, to: NodeKey, body: &[u8]) {
        self.fx.send(to, Lane::Control, &Frame::Warnings(Bytes::copy_from_slice(body)));
    }

    /// The one that [`Self::handle_frame`] has just taken, with its sender.
    pub fn poll_warnings(&mut self) -> Option<(NodeKey, Bytes)> {
        self.warnings.take()
    }
}
