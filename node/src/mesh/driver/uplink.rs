//! Connects the uplink to the bulk links of the cloud tier.

use verge_mesh_proto::{Lane, LinkKind};
use verge_model::{NodeKey, Now, Role};
use verge_storage::Promise;

use super::{Commit, Driver};
use crate::uplink::{Route, UplinkOutput};

impl Driver {
    /// There is a new bulk link to a node.
    pub(super) fn start_uplink(&mut self, peer: NodeKey, now: Now) {
        let core = self.hub.core();
        if core.info(peer).is_none_or(|info| info.role != Role::Cloud) {
            return;
        }
        let route = core.via(peer, LinkKind::Bulk).map_or(Route::Direct, |_| Route::Indirect);
        self.uplink.pack_for(peer, route);
        self.uplink.handle_link_up(peer, now);
    }

    /// The link may have changed again since, and a direct one may be in use already.
    pub(super) fn follow_indirect(&mut self, peer: NodeKey, is_up: bool, now: Now) {
        let core = self.hub.core();
        let is_indirect = core.via(peer, LinkKind::Bulk).is_some();
        if is_up && is_indirect {
            self.start_uplink(peer, now);
        } else if is_indirect || !core.is_linked(peer, LinkKind::Bulk) {
            self.uplink.handle_link_down(peer);
        }
    }

    /// Does what the uplink asks for. True if there was anything.
    pub(super) fn drive_uplink(&mut self, now: Now) -> bool {
        if let Some(links) = &self.links {
            let next_hop = |peer| self.hub.core().via(peer, LinkKind::Bulk).unwrap_or(peer);
            self.uplink.watch_links(|peer| links.queued_span(next_hop(peer), Lane::Bulk), now);
        }
        if self.shared.storage.is_refusing()
            || self.shared.storage.space.get() >= verge_storage::space::Space::Short
        {
            self.uplink.drop_sent(now);
        }
        let mut has_acted = false;
        while let Some(output) = self.uplink.poll_output() {
            has_acted = true;
            match output {
                UplinkOutput::Send { peer, frame } => {
                    if !self.hub.send_uplink(peer, frame, now) {
                        self.uplink.handle_link_down(peer);
                    }
                }
                UplinkOutput::Trim(batch) => {
                    let promise = Promise::Buffered;
                    self.commits.push_back(Commit { ticket: None, batch, promise });
                }
            }
        }
        has_acted
    }
}
