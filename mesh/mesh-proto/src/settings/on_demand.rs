//! Connects a node's settings to its side of the exchange of [personal](super::personal) ones.

use verge_model::NodeKey;
use verge_model::internal::personal::GroupsOf;

use super::personal::{Copies, StoredCopies, TooManyWatches, Watchers};
use super::table::Scope;
use super::{Settings, is_genuine};
use crate::effects::Effects;

impl Settings {
    pub(crate) fn fetch_personal(
        &mut self,
        of: GroupsOf,
        roles: Vec<String>,
        stored: StoredCopies,
    ) {
        self.copies = Some(Box::new(Copies::new(of, roles, stored, &self.table)));
    }

    pub(crate) fn serve_personal(&mut self, of: GroupsOf, stored: &StoredCopies) {
        self.watchers = Some(Box::new(Watchers::new(of, stored, &self.table)));
    }

    /// The peer of a new link gets personal settings on demand. Call it before [`Self::peer_up`].
    pub(crate) fn begin_on_demand(&mut self, leaf: NodeKey, fx: &mut Effects) {
        self.on_demand.insert(leaf);
        self.watchers.iter_mut().for_each(|watchers| watchers.link_up(leaf, fx));
    }

    pub(super) fn end_on_demand(&mut self, peer: NodeKey) {
        self.on_demand.remove(&peer);
        self.watchers.iter_mut().for_each(|watchers| watchers.link_down(peer));
        self.copies.iter_mut().for_each(|copies| copies.link_down(peer));
    }

    pub(super) fn scope(&self, peer: NodeKey) -> Scope {
        if self.copies.is_some() || self.on_demand.contains(&peer) {
            Scope::Common
        } else {
            Scope::All
        }
    }

    pub(crate) fn want(&mut self, keys: &[String], fx: &mut Effects) {
        self.copies.iter_mut().for_each(|copies| copies.want(keys, &self.table, fx));
    }

    pub(crate) fn tell_watchers(&mut self, fx: &mut Effects) {
        self.watchers.iter_mut().for_each(|watchers| watchers.flush(fx));
    }

    /// A frame that only a later release knows is skipped.
    pub(crate) fn handle_personal(
        &mut self,
        peer: NodeKey,
        body: &[u8],
        fx: &mut Effects,
    ) -> Result<(), TooManyWatches> {
        let Ok(frame) = postcard::from_bytes(body) else { return Ok(()) };
        let Self { copies, watchers, table, authority, revoked, .. } = self;
        if let Some(copies) = copies {
            let verify = |setting: &_| is_genuine(peer, setting, authority.as_deref(), revoked);
            copies.handle_frame(peer, frame, verify, table, fx);
        } else if let Some(watchers) = watchers {
            watchers.handle_frame(peer, frame, table, fx)?;
        }
        Ok(())
    }
}
