//! Limits how many requests for log segments are outstanding at one node.
//!
//! When a node fails or returns, or a road closes, thousands of sessions need their segments in the
//! same second. All replies at once would overflow the link, close it and restart everything that
//! waits on it. The target therefore requests a few, and one more with each reply. It never delays
//! the request for a header that a client is waiting for.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rustc_hash::{FxHashMap, FxHashSet};
use verge_mesh_proto::handover::Body;
use verge_model::{Claim, ClientKey, Millis, NodeKey};

/// Parts of segments that a node is asked for at once, by all shards together: half of what a lane of a link
/// takes, if each is as [long](crate::shard::handover::source) as it may be.
const PARTS_MAX: usize = 64;

/// The same for each of the other kinds of question, whose answers are mostly some tens of bytes.
const SHORT_MAX: usize = 256;

/// How long one may take. After that it is not waited for; its session asks again by itself.
const PULL_MAX: Duration = Duration::from_secs(2);

/// A client, and the segment that its session pulls.
type Pull = (ClientKey, Claim);

/// What is asked for. Each kind has room of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A part of a segment as it was sealed.
    Part,
    /// What came to it afterwards, and whether it is closed.
    Rest,
    /// The header of a segment that its session has gone on without.
    Header,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Part, Self::Rest, Self::Header];

    /// How many one of so many shards asks a node for at once.
    fn max(self, shards: usize) -> usize {
        (if self == Self::Part { PARTS_MAX } else { SHORT_MAX } / shards).max(1)
    }
}

/// What is asked for, by the node it comes from.
#[derive(Debug)]
pub(in crate::shard) struct PullWindow {
    nodes: BTreeMap<NodeKey, OfNode>,
    /// How many shards share the limits.
    shards: usize,
}

/// By [`Kind`].
#[derive(Debug, Default)]
struct OfNode([Window; Kind::ALL.len()]);

#[derive(Debug, Default)]
struct Window {
    /// Since when.
    under_way: FxHashMap<Pull, Millis>,
    /// Those that wait and whose clients are here; then the others. Each once, in one of them.
    next: [VecDeque<Pull>; 2],
    waiting: FxHashSet<Pull>,
}

impl OfNode {
    /// No more segments are begun than are pulled soon: the source keeps each in memory from its header on.
    fn has_room(&self, kind: Kind, shards: usize) -> bool {
        let (window, max) = (&self.0[kind as usize], kind.max(shards));
        let parts = &self.0[Kind::Part as usize];
        window.under_way.len() < max
            && (kind != Kind::Header || parts.waiting.len() < max || parts.under_way.is_empty())
    }
}

impl PullWindow {
    /// The window of one of `shards` shards.
    pub(in crate::shard) fn new(shards: usize) -> Self {
        Self { nodes: BTreeMap::new(), shards }
    }

    /// The link to a node came up or went down: earlier requests will not be answered.
    pub(super) fn reset(&mut self, node: NodeKey) {
        self.nodes.remove(&node);
    }

    /// Whether it may be asked for now; if not, it is noted.
    pub(super) fn begin(&mut self, kind: Kind, pull: Pull, is_here: bool, now: Millis) -> bool {
        let shards = self.shards;
        let of_node = self.nodes.entry(pull.1.node).or_default();
        let is_again = of_node.0[kind as usize].under_way.contains_key(&pull);
        if !is_again && !of_node.has_room(kind, shards) {
            for window in [kind, Kind::Part] {
                of_node.0[window as usize].under_way.retain(|_, since| now < *since + PULL_MAX);
            }
        }
        let may = is_again || of_node.has_room(kind, shards);
        let window = &mut of_node.0[kind as usize];
        if may {
            window.under_way.insert(pull, now);
        } else if window.waiting.insert(pull.clone()) {
            window.next[usize::from(!is_here)].push_back(pull);
        }
        may
    }

    /// Whether a request waits for room.
    pub(super) fn is_waiting(&self, pull: &Pull) -> bool {
        let windows = self.nodes.get(&pull.1.node).into_iter().flat_map(|of_node| &of_node.0);
        windows.clone().any(|window| window.waiting.contains(pull))
            && !windows.clone().any(|window| window.under_way.contains_key(pull))
    }

    /// An answer came.
    pub(super) fn end(&mut self, Answer(kinds): Answer, pull: &Pull) {
        let Some(of_node) = self.nodes.get_mut(&pull.1.node) else { return };
        for kind in kinds {
            of_node.0[*kind as usize].under_way.remove(pull);
        }
    }

    /// The one that is next, if a node may be asked for more.
    pub(super) fn next(&mut self, node: NodeKey) -> Option<(Kind, Pull)> {
        let shards = self.shards;
        let of_node = self.nodes.get_mut(&node)?;
        let kind = Kind::ALL.into_iter().find(|kind| {
            !of_node.0[*kind as usize].waiting.is_empty() && of_node.has_room(*kind, shards)
        })?;
        let window = &mut of_node.0[kind as usize];
        let pull = window.next.iter_mut().find_map(VecDeque::pop_front)?;
        window.waiting.remove(&pull);
        if window.waiting.is_empty() {
            (window.next, window.waiting) = Default::default();
        }
        Some((kind, pull))
    }
}

/// What a frame is the answer to.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Answer(&'static [Kind]);

impl Answer {
    /// Answers a Takeover.
    pub(super) const HEADER: Self = Self(&[Kind::Header]);

    /// `None`: it is none.
    pub(in crate::shard) fn of(body: &Body) -> Option<Self> {
        match body {
            Body::Sealed(_) => Some(Self::HEADER),
            Body::Entries { .. } => Some(Self(&[Kind::Part, Kind::Rest])),
            Body::Refused(_) => Some(Self(&Kind::ALL)),
            Body::Takeover
            | Body::Pull { .. }
            | Body::Nudge
            | Body::Routed { .. }
            | Body::Drained
            | Body::Offer(_)
            | Body::Copy { .. }
            | Body::Copied { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: NodeKey = NodeKey(1);
    const AT: Millis = Millis(5);

    /// So many that each asks for two parts, and eight of what is short.
    const SHARDS: usize = PARTS_MAX / 2;

    fn pull(no: u8) -> Pull {
        (ClientKey::anonymous(&no.to_string()), Claim { epoch: 1, node: HERE })
    }

    #[test]
    fn a_node_is_asked_for_a_few_and_for_the_next_when_one_came() {
        let mut pulls = PullWindow::new(SHARDS);
        let part = |pulls: &mut PullWindow, pull, at| pulls.begin(Kind::Part, pull, true, at);
        let begun = [1, 2, 3, 4, 3, 1].map(|no| part(&mut pulls, pull(no), AT));
        assert_eq!(begun, [true, true, false, false, false, true]);
        let there = (pull(9).0, Claim { epoch: 1, node: NodeKey(2) });
        assert!(part(&mut pulls, there, AT), "another node has room");
        assert!(pulls.begin(Kind::Rest, pull(8), true, AT), "and so has another kind");
        assert_eq!(pulls.next(HERE), None);
        pulls.end(Answer(&[Kind::Part]), &pull(2));
        assert_eq!(pulls.next(HERE), Some((Kind::Part, pull(3))));
        assert!(part(&mut pulls, pull(3), AT));
        // Nobody answers: they are not waited for.
        assert!(!part(&mut pulls, pull(5), AT + PULL_MAX - Duration::from_millis(1)));
        assert!(part(&mut pulls, pull(5), AT + PULL_MAX));
        assert_eq!(pulls.next(HERE), Some((Kind::Part, pull(4))));
    }

    #[test]
    fn headers_wait_for_parts_and_those_of_clients_that_are_here_come_first() {
        let mut pulls = PullWindow::new(SHARDS);
        (0..10).for_each(|no| _ = pulls.begin(Kind::Part, pull(no), true, AT));
        assert!(!pulls.begin(Kind::Header, pull(20), false, AT));
        assert!(!pulls.begin(Kind::Header, pull(21), true, AT));
        pulls.end(Answer(&[Kind::Part]), &pull(0));
        assert_eq!(pulls.next(HERE), Some((Kind::Part, pull(2))));
        assert!(pulls.begin(Kind::Part, pull(2), true, AT));
        assert_eq!(pulls.next(HERE), Some((Kind::Header, pull(21))));
        assert_eq!(pulls.next(HERE), Some((Kind::Header, pull(20))));
    }
}
