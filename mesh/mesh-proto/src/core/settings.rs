//! The core's commands for [replicated settings](crate::settings).

use std::sync::Arc;

use verge_model::{NodeKey, Now};

use super::MeshCore;
use crate::output::{LinkKind, Output};
use crate::settings::{Authority, Setting};

/// Why a revoked node's links are closed.
pub(super) const REVOKED: &str = "the node is revoked";

impl MeshCore {
    /// Takes part in the replication of settings. Call it before the first link is up.
    pub fn open_settings(&mut self, stored: Vec<Setting>, authority: Arc<dyn Authority>) {
        self.settings.is_unit = self.own.role == verge_model::Role::Rsu;
        self.settings.open(stored, authority);
    }

    /// Applies and replicates settings that this node has signed.
    pub fn issue_settings(&mut self, settings: Vec<Setting>, now: Now) {
        for setting in settings {
            self.settings.merge(setting, &mut self.fx);
        }
        self.close_revoked(now);
        self.settle();
    }

    /// The next setting that has changed, here or at another node.
    pub fn poll_setting(&mut self) -> Option<Setting> {
        self.settings.poll_changed()
    }

    /// The linked peers, each with whether this node has had all its settings. `None` if that is no news.
    #[doc(hidden)]
    pub fn poll_settings_progress(&mut self) -> Option<Vec<(NodeKey, bool)>> {
        std::mem::take(&mut self.settings.has_progress).then(|| {
            self.fx
                .peers(LinkKind::Fast)
                .map(|peer| (peer, self.settings.has_matched(peer)))
                .collect()
        })
    }

    pub(super) fn close_revoked(&mut self, now: Now) {
        self.review_grants(now);
        let linked = self.greeted.keys().copied();
        let revoked: Vec<NodeKey> = linked.filter(|peer| self.settings.is_revoked(*peer)).collect();
        for peer in revoked {
            for kind in LinkKind::ALL {
                self.end_link(peer, kind, now);
            }
            self.fx.push(Output::Close { peer, reason: REVOKED.to_owned() });
        }
    }
}
