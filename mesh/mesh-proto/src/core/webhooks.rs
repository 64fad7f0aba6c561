//! Carries the frames with which the webhooks of two nodes keep a client's rows in order.

use bytes::Bytes;
use verge_model::NodeKey;

use super::MeshCore;
use crate::output::{Lane, LinkKind};
use crate::wire::Frame;

impl MeshCore {
    /// Sends one, on a link or through servers. It may be lost.
    pub fn send_to_webhooks(&mut self, to: NodeKey, body: &[u8]) {
        let frame = Frame::Webhooks(Bytes::copy_from_slice(body)).encode();
        match self.fx.established(to, LinkKind::Fast) {
            true => self.fx.send_encoded(to, Lane::Control, frame),
            false => _ = self.fx.route(to, Bytes::new(), frame),
        }
    }

    /// The one that [`Self::handle_frame`] has just taken, with its sender.
    #[inline]
    pub fn poll_for_webhooks(&mut self) -> Option<(NodeKey, Bytes)> {
        self.for_webhooks.take()
    }
}
