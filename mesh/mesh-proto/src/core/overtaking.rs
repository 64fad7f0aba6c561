//! Keeps the messages of a former leaf behind those that its servers still hold for a leaf that was away.
//!
//! A [change](super::change) does not wait for such a leaf. So on each new link to a leaf, a unit that was one
//! holds its logs, and asks its servers to say when the leaf has taken theirs.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::{Class, Millis, NodeKey, Role};

use super::MeshCore;
use crate::forward::Hold;
use crate::limits::LEAF_REACHES_SERVER_WITHIN;
use crate::output::LinkKind;
use crate::wire::TopologyFrame;

#[derive(Debug, Default)]
pub(super) struct Overtaking {
    /// At a unit, the servers that have yet to answer for each leaf.
    awaited: BTreeMap<NodeKey, BTreeSet<NodeKey>>,
    /// At a server, the questions that wait for an answer.
    questions: Vec<Question>,
}

#[derive(Debug)]
struct Question {
    asker: NodeKey,
    leaf: NodeKey,
    /// Where the logs for the leaf ended when it was asked.
    ends: [u64; Class::ALL.len()],
    /// Until when the leaf may be without a link; `None` once that has passed.
    grace: Option<Millis>,
}

impl Overtaking {
    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.questions.iter().filter_map(|question| question.grace).min()
    }

    pub(super) fn handle_timeout(&mut self, now: Millis) {
        for question in &mut self.questions {
            question.grace.take_if(|until| *until <= now);
        }
    }

    /// Stops waiting for a server about one leaf, or about all. Returns the leaves that wait for no other.
    fn stop_awaiting(&mut self, server: NodeKey, leaf: Option<NodeKey>) -> Vec<NodeKey> {
        let is_free = |of: &NodeKey, servers: &mut BTreeSet<NodeKey>| {
            leaf.is_none_or(|leaf| leaf == *of) && servers.remove(&server) && servers.is_empty()
        };
        self.awaited.extract_if(.., is_free).map(|(leaf, _)| leaf).collect()
    }
}

impl MeshCore {
    /// The first of the two links to `peer` is established.
    pub(super) fn hold_behind_servers(&mut self, peer: NodeKey) {
        let was_leaf = self.leaves.as_ref().is_some_and(|leaves| leaves.topology.was_leaf());
        if !was_leaf || !self.is_leaf(peer) {
            return;
        }
        let is_asked = |server: &NodeKey| self.fx.established(*server, LinkKind::Fast);
        let servers = BTreeSet::from_iter(self.servers().filter(is_asked));
        let Some(leaves) = self.leaves.as_mut().filter(|_| !servers.is_empty()) else { return };
        leaves.overtaking.awaited.insert(peer, servers.clone());
        self.senders.hold(peer, Hold::BehindServers);
        servers.into_iter().for_each(|to| self.send_topology(to, TopologyFrame::PassOn(peer)));
    }

    pub(super) fn take_pass_on(&mut self, asker: NodeKey, leaf: NodeKey, now: Millis) {
        if self.own.role != Role::Regional || self.senders.pending(leaf) == 0 {
            return self.send_topology(asker, TopologyFrame::PassedOn(leaf));
        }
        let (ends, grace) = (self.senders.ends(leaf), Some(now + LEAF_REACHES_SERVER_WITHIN));
        let Some(leaves) = &mut self.leaves else { return };
        let questions = &mut leaves.overtaking.questions;
        if !questions.iter().any(|it| it.asker == asker && it.leaf == leaf) {
            questions.push(Question { asker, leaf, ends, grace });
        }
    }

    /// A leaf that reaches the asker but not this server gets the later messages first, rather than none.
    #[inline]
    pub(super) fn answer_pass_ons(&mut self) {
        let Some(leaves) = self.leaves.as_mut().filter(|it| !it.overtaking.questions.is_empty())
        else {
            return;
        };
        let is_over = |it: &mut Question| {
            self.senders.reached(it.leaf, &it.ends)
                || it.grace.is_none() && !self.fx.established(it.leaf, LinkKind::Fast)
        };
        for over in Vec::from_iter(leaves.overtaking.questions.extract_if(.., is_over)) {
            self.send_topology(over.asker, TopologyFrame::PassedOn(over.leaf));
        }
    }

    /// A server has answered about a leaf, or its link is gone.
    pub(super) fn release_behind(&mut self, server: NodeKey, leaf: Option<NodeKey>) {
        let Some(leaves) = &mut self.leaves else { return };
        for leaf in leaves.overtaking.stop_awaiting(server, leaf) {
            self.senders.release(leaf, Hold::BehindServers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leaf_is_free_once_every_server_has_answered_or_is_gone() {
        let [one, two, near, far] = [1, 2, 3, 4].map(NodeKey);
        let mut overtaking = Overtaking::default();
        overtaking.awaited.extend([near, far].map(|leaf| (leaf, BTreeSet::from([one, two]))));
        assert!(overtaking.stop_awaiting(one, Some(near)).is_empty());
        assert_eq!(overtaking.stop_awaiting(two, None), [near]);
        assert_eq!(overtaking.stop_awaiting(one, Some(far)), [far]);
        assert!(overtaking.stop_awaiting(one, None).is_empty());
    }

    #[test]
    fn the_grace_of_a_question_wakes_the_server_once() {
        let (asker, leaf, grace) = (NodeKey(1), NodeKey(2), Some(Millis(10)));
        let questions = vec![Question { asker, leaf, ends: <_>::default(), grace }];
        let mut overtaking = Overtaking { questions, ..<_>::default() };
        overtaking.handle_timeout(Millis(9));
        assert_eq!(overtaking.poll_timeout(), grace);
        overtaking.handle_timeout(Millis(10));
        assert_eq!(overtaking.poll_timeout(), None);
    }
}
