//! Connects a node's settings to its side of the exchange of [personal](super::personal) ones.

use verge_model::NodeKey;
use verge_model::personal::{CopyEvent, GroupsOf};

use super::personal::{Copies, StoredCopies, TooManyWatches, Watchers};
use super::table::Scope;
use super::{Settings, is_genuine};
use crate::effects::Effects;

/// How a unit gets personal settings while it is a leaf.
#[derive(Debug)]
pub(super) struct FetchPlan {
    of: GroupsOf,
    roles: Vec<String>,
}

/// The copies of a unit that is a leaf no more. Its clients are admitted by them until it has all settings.
#[derive(Debug)]
pub(super) struct Retired {
    copies: Box<Copies>,
    is_over: bool,
}

impl Settings {
    /// Makes this unit get personal settings on demand whenever it is a leaf.
    pub(crate) fn plan_fetching(&mut self, of: GroupsOf, roles: Vec<String>) {
        self.plan = Some(FetchPlan { of, roles });
    }

    pub(crate) fn can_fetch(&self) -> bool {
        self.plan.is_some()
    }

    /// This unit has become a leaf. `is_whole`: it has had all settings until now.
    pub(crate) fn begin_fetching(&mut self, is_whole: bool, fx: &mut Effects) {
        let Some(FetchPlan { of, roles }) = &self.plan else { return };
        let stored = StoredCopies::begin(is_whole, &mut fx.batch);
        self.retired = None;
        self.fetch_personal(*of, roles.clone(), stored);
        self.copies.iter_mut().for_each(|it| it.events.push_back(CopyEvent::InForce(true)));
    }

    /// This unit has ceased to be a leaf. Returns whether it lacks personal settings.
    pub(crate) fn retire_copies(&mut self) -> bool {
        self.retired = self.copies.take().map(|copies| Retired { copies, is_over: false });
        self.retired.is_some()
    }

    /// It has had all settings since.
    pub(crate) fn end_retired(&mut self, fx: &mut Effects) {
        if let Some(retired) = &mut self.retired {
            StoredCopies::delete(&mut fx.batch);
            retired.copies.events.push_back(CopyEvent::InForce(false));
            retired.is_over = true;
        }
    }

    /// Call it only when the events that were polled are in effect, because it ends the leases.
    pub(crate) fn drop_retired(&mut self) {
        self.retired.take_if(|retired| retired.is_over && retired.copies.events.is_empty());
    }

    pub(crate) fn poll_copy(&mut self) -> Option<CopyEvent> {
        let retired = self.retired.as_mut().map(|retired| &mut retired.copies);
        self.copies.as_mut().or(retired)?.events.pop_front()
    }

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
        self.grant_copies.link_down(peer);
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

    /// A leaf asks again for the users that it was refused.
    pub(crate) fn offer_withheld(&mut self, leaf: NodeKey, fx: &mut Effects) {
        self.watchers.iter_mut().for_each(|watchers| watchers.offer_withheld(leaf, fx));
    }

    /// A frame that only a later release knows is skipped.
    pub(crate) fn handle_personal(
        &mut self,
        peer: NodeKey,
        body: &[u8],
        withholds_user: impl Fn(&str) -> bool,
        fx: &mut Effects,
    ) -> Result<(), TooManyWatches> {
        let Ok(frame) = postcard::from_bytes(body) else { return Ok(()) };
        let Self { copies, watchers, table, authority, revoked, .. } = self;
        if let Some(copies) = copies {
            let verify = |setting: &_| is_genuine(peer, setting, authority.as_deref(), revoked);
            copies.handle_frame(peer, frame, verify, table, fx);
        } else if let Some(watchers) = watchers {
            watchers.handle_frame(peer, frame, table, withholds_user, fx)?;
        }
        Ok(())
    }
}
