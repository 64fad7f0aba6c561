//! Which peer is asked for a chunk, and for how many at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use verge_model::{Millis, NodeKey};

use crate::manifest::{Chunk, Digest};

/// The largest window of chunks that one peer is asked for.
pub(crate) const WINDOW_MAX: usize = 8;
/// So many files may each have a chunk on its way whatever the window, because a peer may be slow for one
/// file only.
const LANES: usize = 3;
/// Most chunks that one peer is asked for at once.
pub(crate) const ASKED_MAX: usize = WINDOW_MAX + LANES;
/// The window keeps answers within this time, because other frames queue behind them on the link.
const DELAY_TARGET: Duration = Duration::from_millis(400);
/// A peer is passed over when it has not answered for this long, plus twice its last delay.
const SILENCE: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(crate) struct Sources(BTreeMap<NodeKey, Peer>);

#[derive(Debug)]
struct Peer {
    is_regional: bool,
    /// Whether it is in this node's region.
    is_near: bool,
    asked: BTreeMap<Chunk, Millis>,
    window: usize,
    delay: Duration,
    /// Whether it had the last chunk that it was asked for.
    had_last: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    /// With whether it is a regional node of this region.
    Ask(NodeKey, bool),
    /// For an answer, or for room in a window.
    Wait,
    Nobody,
}

impl Peer {
    fn has_room(&self, file: Digest) -> bool {
        let files = || self.asked.keys().map(|it| it.0);
        self.asked.len() < self.window
            || files().all(|it| it != file) && files().collect::<BTreeSet<_>>().len() < LANES
    }

    fn is_silent(&self, file: Digest, now: Millis) -> bool {
        let mut late = self.asked.iter().filter(|(_, at)| **at + SILENCE + 2 * self.delay <= now);
        let is_asked = self.asked.keys().any(|it| it.0 == file);
        late.any(|(it, _)| it.0 == file || !is_asked && !self.has_room(file))
    }
}

impl Sources {
    pub(crate) fn insert(&mut self, node: NodeKey, is_regional: bool, is_near: bool) {
        let (asked, delay) = <_>::default();
        self.0
            .insert(node, Peer { is_regional, is_near, asked, window: 1, delay, had_last: false });
    }

    pub(crate) fn remove(&mut self, node: NodeKey) {
        self.0.remove(&node);
    }

    /// A unit prefers the regional nodes of its region, which fetch for it. Then come the origin, other
    /// regional nodes, and last the caches of units.
    pub(crate) fn choose(
        &mut self,
        (chunk, origin): (Chunk, NodeKey),
        (own, is_unit): (NodeKey, bool),
        tried: &BTreeSet<NodeKey>,
        now: Millis,
    ) -> Choice {
        let mut asked = self.0.values().filter(|it| it.asked.contains_key(&chunk));
        // One second source is enough: if that is silent too, the backhaul is slow.
        if asked.next().is_some_and(|it| !it.is_silent(chunk.0, now) || asked.next().is_some()) {
            return Choice::Wait;
        }
        let is_parent = |it: &Peer| is_unit && it.is_regional && it.is_near;
        let untried = self.0.iter_mut().filter(|(node, _)| !tried.contains(node));
        let best = untried.min_by_key(|(node, it)| {
            let rank =
                (!is_parent(it), **node != origin, !it.is_regional, !it.had_last, !it.is_near);
            (it.is_silent(chunk.0, now), rank, node.0 ^ own.0)
        });
        let Some((node, peer)) = best else { return Choice::Nobody };
        if !peer.has_room(chunk.0) || peer.is_silent(chunk.0, now) {
            return Choice::Wait;
        }
        peer.asked.insert(chunk, now);
        Choice::Ask(*node, is_parent(peer))
    }

    /// False if the peer was not asked for that.
    pub(crate) fn answered(
        &mut self,
        node: NodeKey,
        chunk: Chunk,
        has_it: bool,
        now: Millis,
    ) -> bool {
        let Some(peer) = self.0.get_mut(&node) else { return false };
        let Some(asked) = peer.asked.remove(&chunk) else { return false };
        peer.had_last = has_it;
        // The window follows the slowest file.
        if peer.asked.iter().any(|(other, at)| other.0 != chunk.0 && *at < asked) {
            return true;
        }
        peer.delay = now.since(asked);
        let window = if peer.delay < DELAY_TARGET { peer.window + 1 } else { peer.window - 1 };
        peer.window = window.clamp(1, WINDOW_MAX);
        true
    }

    pub(crate) fn has(&self, node: NodeKey) -> bool {
        self.0.contains_key(&node)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_file_does_not_hold_up_the_next_two() {
        let (mut sources, peer) = (Sources::default(), NodeKey(1));
        sources.insert(peer, true, true);
        let asked = [(0, 0), (0, 1), (1, 0), (2, 0), (3, 0)].map(|(file, number)| {
            let (what, now) =
                (((Digest::of(&[file]), number), peer), Millis(u64::from(file) * 9_000));
            sources.choose(what, (NodeKey(2), true), &BTreeSet::new(), now) != Choice::Wait
        });
        assert_eq!(asked, [true, false, true, true, false]);
    }
}
