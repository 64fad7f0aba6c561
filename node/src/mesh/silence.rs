//! Finds out quickly that a peer is silent, when a CONNECT may be waiting for it.
//!
//! Keep-alive needs seconds for that. After a lookup or a handover request, the link is checked
//! [`CHECKS`] times, a round trip apart. If its QUIC connection has received nothing by then, not even an
//! acknowledgement, the peer is silent. Time is counted in checks, so a pause of this process does not
//! count against the peer.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_model::{Millis, NodeKey};

const CHECKS: u32 = 4;

/// The shortest time between two checks: over twice QUIC's delay of acknowledgements.
const PERIOD_MIN: Duration = Duration::from_millis(60);

/// How many frames a link has received, and its round trip time. `None` if it is down.
pub(super) type Reading = Option<(u64, Duration)>;

/// The peers that were asked something and have not been heard since. One entry for each at most.
#[derive(Debug, Default)]
pub(super) struct SilenceWatch(BTreeMap<NodeKey, Watched>);

#[derive(Debug)]
struct Watched {
    received: u64,
    since: Millis,
    checks: u32,
    due: Millis,
}

impl SilenceWatch {
    /// A request was sent to `peer`.
    pub(super) fn asked(&mut self, peer: NodeKey, read: impl FnOnce() -> Reading, now: Millis) {
        if !self.0.contains_key(&peer)
            && let Some((received, rtt)) = read()
        {
            let due = now + rtt.max(PERIOD_MIN);
            self.0.insert(peer, Watched { received, since: now, checks: 0, due });
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.0.values().map(|it| it.due).min()
    }

    /// Makes the checks that are due. Returns the peers that fell silent, with the length of their
    /// silence, and those whose silence has ended, with `None`.
    pub(super) fn check(
        &mut self,
        read: impl Fn(NodeKey) -> Reading,
        now: Millis,
    ) -> Vec<(NodeKey, Option<Duration>)> {
        let mut changes = Vec::new();
        self.0.retain(|peer, it| {
            if it.due > now {
                return true;
            }
            let Some((received, rtt)) = read(*peer) else { return false };
            if received != it.received {
                changes.extend((it.checks >= CHECKS).then_some((*peer, None)));
                return false;
            }
            (it.checks, it.due) = (it.checks + 1, now + rtt.max(PERIOD_MIN));
            changes.extend((it.checks == CHECKS).then(|| (*peer, Some(now.since(it.since)))));
            true
        });
        changes
    }

    pub(super) fn is_silent(&self, peer: NodeKey) -> bool {
        self.0.get(&peer).is_some_and(|it| it.checks >= CHECKS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeKey = NodeKey(7);

    fn asked(rtt_ms: u64) -> SilenceWatch {
        let mut watch = SilenceWatch::default();
        watch.asked(PEER, || Some((5, Duration::from_millis(rtt_ms))), Millis(0));
        watch
    }

    /// Checks whenever it is due, until something changes or nobody is watched.
    fn run(watch: &mut SilenceWatch, reading: Reading) -> Vec<(NodeKey, Option<Duration>)> {
        let next = || Some(watch.check(|_| reading, watch.poll_timeout()?));
        std::iter::from_fn(next).find(|changes| !changes.is_empty()).unwrap_or_default()
    }

    #[test]
    fn a_peer_is_silent_after_four_round_trips_and_until_it_is_heard() {
        for (rtt_ms, silent_ms) in [(1, 240), (300, 1_200)] {
            let (mut watch, rtt) = (asked(rtt_ms), Duration::from_millis(rtt_ms));
            let silence = Some(Duration::from_millis(silent_ms));
            assert_eq!(run(&mut watch, Some((5, rtt))), [(PEER, silence)]);
            assert!(watch.is_silent(PEER));
            assert_eq!(run(&mut watch, Some((6, rtt))), [(PEER, None)]);
            assert_eq!(watch.poll_timeout(), None);
        }
    }

    #[test]
    fn a_peer_that_acknowledges_or_is_unlinked_is_not_reported() {
        assert_eq!(run(&mut asked(1), Some((6, Duration::ZERO))), []);
        assert_eq!(run(&mut asked(1), None), []);
    }

    #[test]
    fn a_pause_of_this_process_is_one_check() {
        let mut watch = asked(1);
        assert_eq!(watch.check(|_| Some((5, Duration::ZERO)), Millis(15_000)), []);
        assert!(!watch.is_silent(PEER));
    }
}
