//! A leaf whose permissions differ from a server's asks it before it grants a subscription.
//!
//! The server would withhold what its own permissions deny, and the subscriber would never know.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use verge_model::NodeKey;

use super::Subscription;
use super::frame::{Answer, LeaseFrame, Question};
use super::reading::is_public;
use super::rights::granted;
use super::table::{Output, Table};
use crate::router::parts::FilterParts;
use crate::shared::NodeShared;

/// Most filters that a server judges for one question. It takes further ones as served.
const JUDGED_MAX: usize = 4_096;

/// At a leaf, the digests of the linked servers that withhold messages.
#[derive(Debug, Default)]
pub(crate) struct Servers(Mutex<BTreeMap<NodeKey, u64>>);

impl Servers {
    pub(crate) fn set(&self, server: NodeKey, digest: Option<u64>) {
        let mut known = self.0.lock();
        known.remove(&server);
        known.extend(digest.map(|it| (server, it)));
    }
}

impl NodeShared {
    /// A linked server whose permissions differ from this leaf's.
    pub(crate) fn server_to_ask(&self) -> Option<NodeKey> {
        let own = self.leases.table().rights.current(self).digest;
        let servers = self.leases.servers.0.lock();
        servers.iter().find(|(_, digest)| **digest != own).map(|(server, _)| *server)
    }

    /// The filters whose messages this leaf would deliver to a subscription, unless it is sent them anyway.
    pub(crate) fn filters_to_ask(&self, asked: Subscription<'_>) -> Vec<String> {
        let rights = self.leases.table().rights.current(self);
        rights.delivered(asked, &granted(self, self.node))
    }
}

impl Table {
    /// Tells a leaf of a change of this server's permissions.
    pub(super) fn tell_permissions(&mut self, leaf: NodeKey, shared: &NodeShared) {
        let rights = self.rights.current(shared);
        let withholds = shared.grants.enforces_leases()
            && shared.grants.confines(leaf)
            && !rights.common.covers("#", true, false);
        let digest = withholds.then_some(rights.digest);
        let Some(unit) = self.units.get_mut(&leaf) else { return };
        if std::mem::replace(&mut unit.told_digest, digest) != digest {
            self.outputs.push_back(Output::Send(leaf, LeaseFrame::Permissions(digest)));
        }
    }

    pub(super) fn answer(&mut self, leaf: NodeKey, question: Question, shared: &NodeShared) {
        let Question { ticket, client, mountpoint, subscriptions } = question;
        let (rights, granted) = (self.rights.current(shared), granted(shared, leaf));
        let (reach, mut judged) = (rights.reach(&client, &mountpoint, &granted), 0);
        let mut is_served = |filter: &String| {
            let parts = FilterParts::of(filter);
            judged += 1;
            judged > JUDGED_MAX
                || rights.covers(&reach, &granted, parts)
                || is_public(parts.filter, shared)
        };
        let are_served = subscriptions.iter().map(|it| it.iter().all(&mut is_served)).collect();
        let answer = Answer { ticket, client, are_served };
        self.outputs.push_back(Output::Send(leaf, LeaseFrame::Answer(answer)));
    }
}
