//! Remembers sessions that have moved away or ended, to answer later requests for them.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;
use verge_model::{Claim, ClientKey};

/// Most clients remembered as handed over, to point later claimants to the node that has them.
const POINTERS_MAX: usize = 65_536;

/// Most sessions remembered as ended: their homes hear of it within seconds.
const ENDED_MAX: usize = 16_384;

/// Where sessions went whose logs have gone too; the oldest are forgotten first.
#[derive(Debug, Default)]
pub(in crate::shard) struct Pointers {
    to: FxHashMap<ClientKey, Claim>,
    order: VecDeque<ClientKey>,
}

impl Pointers {
    pub(in crate::shard) fn insert(&mut self, client: ClientKey, claim: Claim) {
        if self.to.insert(client.clone(), claim).is_none() {
            self.order.push_back(client);
        }
        if self.order.len() > POINTERS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.to.remove(&oldest);
        }
    }

    pub(in crate::shard) fn get(&self, client: &ClientKey) -> Option<Claim> {
        self.to.get(client).copied()
    }

    /// The homes know no later owner than this. If the session went to one from here, it has ended and was
    /// forgotten: theirs is another, whose claims began again.
    pub(super) fn forget_beyond(&mut self, client: &ClientKey, owner: Claim) {
        if self.get(client) > Some(owner) {
            self.to.remove(client);
        }
    }
}

/// Sessions that ended here a short time ago, of which their homes may not have heard yet: by a hash of
/// the client, the oldest first.
#[derive(Debug, Default)]
pub(in crate::shard) struct Ended {
    /// The claims that they ended under, which the next must not have again.
    clients: FxHashMap<u64, Claim>,
    order: VecDeque<u64>,
}

impl Ended {
    pub(in crate::shard) fn note(&mut self, client: &ClientKey, claim: Claim) {
        let hash = client.stable_hash();
        let claim = self.clients.get(&hash).map_or(claim, |known| claim.max(*known));
        if self.clients.insert(hash, claim).is_none() {
            self.order.push_back(hash);
        }
        if self.order.len() > ENDED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.clients.remove(&oldest);
        }
    }

    pub(in crate::shard) fn has(&self, client: &ClientKey) -> bool {
        self.claim_of(client).is_some()
    }

    pub(in crate::shard) fn claim_of(&self, client: &ClientKey) -> Option<Claim> {
        self.clients.get(&client.stable_hash()).copied()
    }
}
