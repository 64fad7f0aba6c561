//! Keeps segments open until the servers of a [leaf](crate::leaves) have routed what it has accepted.
//!
//! No flush asks a leaf, so the two leaves of a handover see to their own messages:
//!
//! | at the | waits | or else |
//! |---|---|---|
//! | target | `Routed`, after which older segments may close | a message from before the arrival would miss the session |
//! | source | the closing of its segment | the next owner would not recognise the server's copy of a message |

use std::collections::BTreeMap;

use verge_broker_types::ids::SessionNo;
use verge_model::Now;

use super::machine::SealedEvent;
use crate::mail::HubMail;
use crate::shard::Shard;
use crate::shard::api::Output;

/// The ticket that each session waits for.
#[derive(Debug, Default)]
pub(in crate::shard) struct Fences {
    tickets: BTreeMap<SessionNo, u64>,
}

impl Fences {
    pub(super) fn is_open(&self, no: SessionNo) -> bool {
        self.tickets.contains_key(&no)
    }

    pub(in crate::shard) fn forget(&mut self, no: SessionNo) {
        self.tickets.remove(&no);
    }
}

/// A session's subscriptions have just entered the router, or left it.
pub(super) fn open(shard: &mut Shard, no: SessionNo) {
    if shard.shared.leaves.routes_later() {
        let ticket = shard.number();
        shard.fences.tickets.insert(no, ticket);
        let mail = HubMail::Fence { shard: shard.config.index, ticket };
        shard.turn.outputs.push_back(Output::Hub(mail));
    }
}

pub(in crate::shard) fn passed(shard: &mut Shard, upto: u64, now: Now) {
    for (no, _) in Vec::from_iter(shard.fences.tickets.extract_if(.., |_, ticket| *ticket <= upto))
    {
        match shard.sessions.get_mut(&no).and_then(|session| session.sealed_mut()) {
            Some(sealed) => {
                sealed.state.apply(SealedEvent::FencePassed { closes_at: now.mono });
                shard.arm(no);
            }
            None => shard.say_routed(no, now),
        }
    }
}
