//! How many older logs are pulled from one node at once.
//!
//! When a node goes down, or a road is closed, thousands of sessions move in the same second. Each pulls its log
//! a part at a time, and all parts together would fill the link: it would end, and everything that waits on
//! it would begin again. So a few are asked for, and with each that comes, the next.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rustc_hash::{FxHashMap, FxHashSet};
use verge_model::{Claim, ClientKey, Millis, NodeKey, Now};

use super::Shard;

/// Parts of logs that a node is asked for at once, by all shards together: half of what a lane of a link
/// takes, if each is as [long](super::giver) as it may be.
const PULLS_MAX: usize = 64;

/// How long one may take. After that it is not waited for; its session asks again by itself.
const PULL_MAX: Duration = Duration::from_secs(2);

/// A client, and the log that its session pulls.
type Pull = (ClientKey, Claim);

/// What is pulled, by the node it comes from.
#[derive(Debug, Default)]
pub(super) struct Pulls(BTreeMap<NodeKey, OfNode>);

#[derive(Debug, Default)]
struct OfNode {
    /// Since when.
    under_way: FxHashMap<Pull, Millis>,
    /// Those that wait, each once.
    next: VecDeque<Pull>,
    waiting: FxHashSet<Pull>,
}

impl Pulls {
    /// Whether a log may be pulled now; if not, it is noted.
    fn begin(&mut self, pull: Pull, pulls_max: usize, now: Millis) -> bool {
        let of_node = self.0.entry(pull.1.node).or_default();
        let under_way = &mut of_node.under_way;
        if under_way.len() >= pulls_max && !under_way.contains_key(&pull) {
            under_way.retain(|_, since| now < *since + PULL_MAX);
            if under_way.len() >= pulls_max {
                if of_node.waiting.insert(pull.clone()) {
                    of_node.next.push_back(pull);
                }
                return false;
            }
        }
        under_way.insert(pull, now);
        true
    }

    /// An answer came.
    fn end(&mut self, pull: &Pull) {
        if let Some(of_node) = self.0.get_mut(&pull.1.node) {
            of_node.under_way.remove(pull);
        }
    }

    /// The one that waits the longest, if a node may be asked for more.
    fn next(&mut self, node: NodeKey, pulls_max: usize) -> Option<Pull> {
        let of_node = self.0.get_mut(&node).filter(|it| it.under_way.len() < pulls_max)?;
        let pull = of_node.next.pop_front()?;
        of_node.waiting.remove(&pull);
        Some(pull)
    }
}

impl Shard {
    /// No link leads to a node any more. What is wanted of it is asked for again when one does.
    pub(super) fn peer_down(&mut self, peer: NodeKey, now: Now) {
        self.peers.remove(&peer);
        self.pulls.0.remove(&peer);
        self.trails_lose(peer, now);
    }

    fn pulls_max(&self) -> usize {
        (PULLS_MAX / usize::from(self.config.count)).max(1)
    }

    /// Whether a part of a log may be asked for now. If not, it is when others have come.
    pub(super) fn may_pull(&mut self, client: &ClientKey, fragment: Claim, now: Now) -> bool {
        let pulls_max = self.pulls_max();
        self.pulls.begin((client.clone(), fragment), pulls_max, now.mono)
    }

    /// A part of a log came, or will not: others are asked for.
    pub(super) fn pulled(&mut self, client: ClientKey, fragment: Claim, now: Now) {
        self.pulls.end(&(client, fragment));
        let pulls_max = self.pulls_max();
        while let Some((client, fragment)) = self.pulls.next(fragment.node, pulls_max) {
            // It may have gone elsewhere meanwhile.
            let Some(no) = self.open_of(&client) else { continue };
            let Some(session) = self.sessions.get_mut(&no) else { continue };
            let Some(state) = session.moving.fragment_mut(fragment) else { continue };
            let actions = state.import.handle_peer_up(now.mono);
            self.act(no, fragment, actions, now);
            self.arm(no);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_asked_for_a_few_and_for_the_next_when_one_came() {
        let [here, there] = [1, 2].map(NodeKey);
        let pull = |no: u8, node| (ClientKey::anonymous(&no.to_string()), Claim { epoch: 1, node });
        let (mut pulls, at) = (Pulls::default(), Millis(5));
        let begun = [1, 2, 3, 4, 3, 1].map(|no| pulls.begin(pull(no, here), 2, at));
        assert_eq!(begun, [true, true, false, false, false, true]);
        assert!(pulls.begin(pull(9, there), 2, at), "another node has room");
        assert_eq!(pulls.next(here, 2), None);
        pulls.end(&pull(2, here));
        assert_eq!(pulls.next(here, 2), Some(pull(3, here)));
        assert!(pulls.begin(pull(3, here), 2, at));
        // Nobody answers: they are not waited for.
        assert!(!pulls.begin(pull(5, here), 2, at + PULL_MAX - Duration::from_millis(1)));
        assert!(pulls.begin(pull(5, here), 2, at + PULL_MAX));
        assert_eq!(pulls.next(here, 2), Some(pull(4, here)));
    }
}
