//! Backs off from a peer that completes the TLS handshake, and then refuses the link.
//!
//! Each side accepts the other's greeting by itself, so such a link looks established until it closes. It
//! counts as accepted once the peer has said how it serves, which every release does first.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_model::{Millis, NodeKey};

use crate::limits::{REFUSAL_BACKOFF_MAX, REFUSAL_BACKOFF_MIN};

/// So many links in a row may have been lost by chance.
const FREE_ATTEMPTS: u32 = 2;

/// One entry for each member and join address at most.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    peers: BTreeMap<NodeKey, Unaccepted>,
}

#[derive(Debug, Default)]
struct Unaccepted {
    links: u32,
    /// The pause after the next link.
    pause: Duration,
    pause_until: Millis,
}

impl Refusals {
    pub(super) fn note_link(&mut self, peer: NodeKey, now: Millis) {
        let known = self.peers.entry(peer).or_default();
        known.links = known.links.saturating_add(1);
        known.pause_until = now + known.pause;
        if known.links >= FREE_ATTEMPTS {
            // Slowly, because a replaced unit is refused until its predecessor is found dead.
            known.pause = (known.pause * 5 / 4).clamp(REFUSAL_BACKOFF_MIN, REFUSAL_BACKOFF_MAX);
        }
    }

    /// The peer has accepted a link, or is no member any more.
    pub(super) fn clear(&mut self, peer: NodeKey) {
        self.peers.remove(&peer);
    }

    /// Until when a peer is not dialled, if that is later than now.
    pub(super) fn pause(&self, peer: NodeKey, now: Millis) -> Option<Millis> {
        self.peers.get(&peer).map(|known| known.pause_until).filter(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_their_limit_and_end_with_an_accepted_link() {
        let (mut refusals, peer, now) = (Refusals::default(), NodeKey(1), Millis(0));
        let pauses = Vec::from_iter((0..100).map(|_| {
            refusals.note_link(peer, now);
            refusals.pause(peer, now)
        }));
        assert_eq!(pauses[..4], [None, None, Some(Millis(1_000)), Some(Millis(1_250))]);
        assert_eq!(pauses[99], Some(now + REFUSAL_BACKOFF_MAX));
        refusals.clear(peer);
        assert_eq!(refusals.pause(peer, now), None);
    }
}
