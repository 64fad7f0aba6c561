//! What a shard remembers of sessions that it has no more, for those who ask for them.

use std::collections::VecDeque;

use rustc_hash::{FxHashMap, FxHashSet};
use verge_model::{Claim, ClientKey};

/// Most clients remembered as handed over, to point later claimants to the node that has them.
const POINTERS_MAX: usize = 65_536;

/// Most sessions remembered as ended: their homes hear of it within seconds.
const ENDED_MAX: usize = 16_384;

/// Where sessions went whose logs have gone too; the oldest are forgotten first.
#[derive(Debug, Default)]
pub(super) struct Pointers {
    to: FxHashMap<ClientKey, Claim>,
    order: VecDeque<ClientKey>,
}

impl Pointers {
    pub(super) fn insert(&mut self, client: ClientKey, claim: Claim) {
        if self.to.insert(client.clone(), claim).is_none() {
            self.order.push_back(client);
        }
        if self.order.len() > POINTERS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.to.remove(&oldest);
        }
    }

    pub(super) fn get(&self, client: &ClientKey) -> Option<Claim> {
        self.to.get(client).copied()
    }
}

/// Sessions that ended here a short time ago, of which their homes may not have heard yet: by a hash of
/// the client, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Ended {
    clients: FxHashSet<u64>,
    order: VecDeque<u64>,
}

impl Ended {
    pub(super) fn note(&mut self, client: &ClientKey) {
        let hash = client.stable_hash();
        if self.clients.insert(hash) {
            self.order.push_back(hash);
        }
        if self.order.len() > ENDED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.clients.remove(&oldest);
        }
    }

    pub(super) fn has(&self, client: &ClientKey) -> bool {
        self.clients.contains(&client.stable_hash())
    }
}
