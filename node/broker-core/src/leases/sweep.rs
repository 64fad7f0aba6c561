//! Finds a leaf's clients that may have a subscription beyond its rights, after those have changed.

use std::time::Duration;

use verge_model::{ClientKey, Millis};

use super::frame::Ask;
use super::rights::granted;
use crate::shared::NodeShared;

/// Most clients that one turn looks at.
const AT_ONCE: usize = 256;

/// The pause after a sweep, and what each client adds to it.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_PER_CLIENT: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(crate) struct Sweep {
    is_wanted: bool,
    /// The clients that the running sweep has not looked at.
    left: Vec<Ask>,
    not_before: Millis,
}

impl Sweep {
    pub(crate) fn request(&mut self) {
        self.is_wanted = true;
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        match self.left.is_empty() {
            true => self.is_wanted.then_some(self.not_before),
            false => Some(Millis::default()),
        }
    }

    /// The next clients whose subscriptions their shards must check. Call it when it is due.
    pub(crate) fn step(&mut self, shared: &NodeShared, now: Millis) -> Vec<ClientKey> {
        if self.left.is_empty() {
            let is_on = shared.is_confined() && shared.grants.enforces_leases();
            self.left = is_on.then(|| shared.leases.holdings.all()).flatten().unwrap_or_default();
            self.is_wanted = false;
            self.not_before = now + PAUSE + PAUSE_PER_CLIENT * self.left.len() as u32;
        }
        let rights = shared.leases.table().rights.current(shared);
        let granted = granted(shared, shared.node);
        let may_exceed = |ask: &Ask| {
            let reach = rights.reach(&ask.client, &ask.mountpoint, &granted);
            // Only a connection tells what its login permits.
            reach.is_partial || ask.is_connected && (ask.has_own_rights || !reach.wide.is_empty())
        };
        let next = self.left.drain(self.left.len().saturating_sub(AT_ONCE)..);
        next.filter(may_exceed).map(|ask| ask.client).collect()
    }
}
