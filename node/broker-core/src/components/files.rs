//! [Files for updates](verge_files). Their driver has the core, its timer, its settings and its disk.

use std::sync::Arc;

use verge_mesh_proto::Channel;
use verge_mesh_proto::settings::Setting;
use verge_model::component::Status;
use verge_model::{Millis, NodeKey};
use verge_storage::meta::Rows;

use super::{Carrier, Component, Context, Inbound, NEVER, Peer};
use crate::custody::Part;
use crate::shared::NodeShared;

/// The driver of a node's files.
pub trait FileHost: Send + Sync {
    /// Calls the core, and carries out what that causes without waiting for a disk.
    fn call(self: Arc<Self>, call: &mut dyn FnMut(&mut verge_files::Files));
}

#[derive(Default)]
pub(crate) struct Files {
    pub(crate) host: Option<Arc<dyn FileHost>>,
}

impl Files {
    fn call<T>(&self, call: impl Fn(&mut verge_files::Files) -> T) -> Option<T> {
        let mut result = None;
        self.host.clone()?.call(&mut |core| result = Some(call(core)));
        result
    }
}

impl Component for Files {
    const NAME: &'static str = "files";
    /// Chunks are files beside the store.
    const ROWS: &'static [Rows] = &[];
    const PART: Option<Part> = Some(Part::Files);

    type Item<'a> = ();

    /// Any node may send a chunk, because it is taken only if it has the hash that an issuer has signed.
    fn is_granted(_: &NodeShared, _: NodeKey, (): ()) -> bool {
        true
    }

    fn carrier(&self) -> Carrier {
        Carrier::Channel(Channel::Files)
    }

    fn handle_link_up(&mut self, peer: Peer, cx: &mut Context<'_>) {
        self.call(|core| {
            core.handle_link_up(peer.node, (peer.is_regional, peer.is_in_region), cx.now.mono)
        });
    }

    fn handle_link_down(&mut self, peer: NodeKey, cx: &mut Context<'_>) {
        self.call(|core| core.handle_link_down(peer, cx.now.mono));
    }

    fn handle_frame(&mut self, frame: &Inbound, cx: &mut Context<'_>) {
        frame.read::<Self>(cx.shared, |body, _| {
            self.call(|core| core.handle_frame(frame.from, body, cx.now.mono)).unwrap_or(Ok(()))
        });
    }

    fn handle_setting(&mut self, _: &Setting, _: &NodeShared) {}

    fn handle_timeout(&mut self, _: &mut Context<'_>) {}

    fn poll_timeout(&self) -> Millis {
        NEVER
    }

    fn status(&self, _: &NodeShared) -> Status {
        self.call(|core| core.component_status()).unwrap_or(Status::UNUSED)
    }
}
