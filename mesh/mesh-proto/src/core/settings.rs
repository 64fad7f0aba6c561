//! The core's commands for [replicated settings](crate::settings).

use std::sync::Arc;

use verge_model::personal::{CopyEvent, GroupsOf};
use verge_model::{NodeKey, Now, Role};

use super::MeshCore;
use crate::config::NodeInfo;
use crate::output::{LinkKind, Output};
use crate::settings::personal::StoredCopies;
use crate::settings::{Authority, Setting};

/// Why a revoked node's links are closed.
pub(super) const REVOKED: &str = "the node is revoked";

impl MeshCore {
    /// Takes part in the replication of settings. Call it before the first link is up.
    pub fn open_settings(&mut self, stored: Vec<Setting>, authority: Arc<dyn Authority>) {
        self.settings.is_unit = self.own.role == Role::Rsu;
        self.settings.open(stored, authority);
    }

    /// Applies and replicates settings that this node has signed.
    pub fn issue_settings(&mut self, settings: Vec<Setting>, now: Now) {
        for setting in settings {
            self.settings.merge(setting, &mut self.fx);
        }
        self.settings.tell_watchers(&mut self.fx);
        self.close_revoked(now);
        self.settle();
    }

    /// The next setting that has changed, here or at another node.
    pub fn poll_setting(&mut self) -> Option<Setting> {
        self.settings.poll_changed()
    }

    /// The linked peers, each with whether this node has had all its settings. `None` if that is no news.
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

/// [Personal settings](crate::settings::personal).
impl MeshCore {
    /// Makes this unit get them on demand while it is a leaf. Call it right after [`Self::open_settings`].
    pub fn fetch_personal_settings(
        &mut self,
        of: GroupsOf,
        pinned_roles: Vec<String>,
        stored: StoredCopies,
    ) {
        let Some(topology) = self.leaves.as_ref().map(|leaves| leaves.topology.stored) else {
            return;
        };
        self.settings.plan_fetching(of, pinned_roles.clone());
        if topology.has_only_copies() {
            self.settings.fetch_personal(of, pinned_roles, stored);
        }
        if topology.lacks_users {
            self.settings.retire_copies();
        }
    }

    /// Makes this server answer such leaves. Call it right after [`Self::open_settings`].
    pub fn serve_personal_settings(&mut self, of: GroupsOf, stored: &StoredCopies) {
        self.settings.serve_personal(of, stored);
    }

    /// This node has had all settings, as far as it takes them.
    pub fn note_settings_whole(&mut self) {
        self.settings.watchers.iter_mut().for_each(|watchers| watchers.open(&mut self.fx));
    }

    /// A former leaf has all users once it has had the settings of a regional node, or of any peer if there is none.
    pub(super) fn review_users(&mut self) {
        if !self.leaves.as_ref().is_some_and(|leaves| leaves.topology.stored.lacks_users) {
            return;
        }
        let has_regional = self.membership.infos().any(|info| info.role == Role::Regional);
        let is_source = |info: &&NodeInfo| {
            info.role == Role::Regional || !has_regional && !self.is_leaf(info.key())
        };
        if self.greeted.values().filter(is_source).any(|it| self.settings.has_matched(it.key())) {
            self.settings.end_retired(&mut self.fx);
            self.update_stored(|stored| stored.lacks_users = false);
        }
    }

    /// Asks this leaf's servers for keys that a client needs.
    pub fn want_settings(&mut self, keys: &[String]) {
        self.settings.want(keys, &mut self.fx);
        self.settle();
    }

    /// The next change in what this leaf knows.
    pub fn poll_copy(&mut self) -> Option<CopyEvent> {
        self.settings.poll_copy()
    }

    pub(super) fn settings_link_up(&mut self, peer: NodeKey) {
        let can_fetch = self
            .peer_features
            .get(&peer)
            .and_then(|features| features.mode())
            .is_some_and(crate::wire::Mode::is_on_demand);
        if (can_fetch || self.must_stay_leaf(peer)) && self.is_leaf(peer) {
            self.settings.begin_on_demand(peer, &mut self.fx);
        }
        // The cloud tier may not know yet that the unit is a leaf.
        if self.own.role == Role::Cloud
            && self.grants().enforces_leases()
            && self.grants().confines(peer)
        {
            self.settings.withhold_personal(peer);
        }
        self.settings.peer_up(peer, &mut self.fx);
    }

    /// Only a regional node is believed when it says that a key has no value.
    pub(super) fn take_personal(&mut self, peer: NodeKey, body: &[u8]) -> Result<(), String> {
        let is_server = self.greeted.get(&peer).is_some_and(|info| info.role == Role::Regional);
        if self.settings.copies.is_some() && !(is_server && self.accepts_relay(peer)) {
            return Ok(());
        }
        let screen = self.screen_of(peer).cloned();
        let withholds =
            |name: &str| screen.as_ref().is_some_and(|it| it.withholds_user(peer, name));
        let taken = self.settings.handle_personal(peer, body, withholds, &mut self.fx);
        taken.map_err(|error| error.to_string())
    }
}
