//! What a server tells a leaf about the topics that the leaf publishes to.
//!
//! Advice answers a message, so a leaf that publishes nothing gets none. It holds until the server withdraws
//! it or their link ends. Without advice a leaf accepts every message, and sends it up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use verge_access::readable::filters::overlap;
use verge_model::NodeKey;

use super::LeafFrame;
use super::interest::Interest;
use crate::full_routes::Marker;
use crate::router::parts::FilterParts;
use crate::router::presence::MARKER_FILTER;
use crate::router::trie::LevelTrie;

/// Most different pieces of advice that a server has given. Every new route is compared with them.
const ADVICE_MAX: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Advice {
    /// No other node wants what this filter matches, so QoS 0 stays at the leaf.
    Unwanted(Arc<str>),
    /// The route of a [`Marker`]: a queue elsewhere is full.
    Full(Arc<str>),
}

/// A server's side.
#[derive(Debug, Default)]
pub(crate) struct Advisor {
    interest: Interest,
    /// The markers of all nodes, by the filter without its prefixes.
    full: LevelTrie<BTreeSet<(Marker, NodeKey)>>,
    given: BTreeMap<Advice, BTreeSet<NodeKey>>,
    frames: Vec<(NodeKey, LeafFrame)>,
}

impl Advisor {
    /// A node or region has added a route, or removed one.
    pub(crate) fn note_route(&mut self, node: NodeKey, route: &str, is_added: bool) {
        let FilterParts { filter, shared, .. } = FilterParts::of(route);
        if let Some(marker) = Marker::parse(route) {
            return self.note_marker(node, marker, is_added);
        }
        if shared && filter.starts_with(MARKER_FILTER) {
            return;
        }
        if !is_added {
            return self.interest.remove(node, filter);
        }
        self.interest.add(node, filter);
        let is_wrong =
            |advice: &&Advice| matches!(advice, Advice::Unwanted(it) if overlap(it, filter));
        for advice in Vec::from_iter(self.given.keys().filter(is_wrong).cloned()) {
            self.withdraw(&advice, Some(node));
        }
    }

    /// A leaf has sent a message that nobody wanted.
    pub(crate) fn note_unwanted(&mut self, leaf: NodeKey, topic: &str) {
        if let Some(filter) = self.interest.unwanted(topic, leaf) {
            self.give(leaf, Advice::Unwanted(filter.into()));
        }
    }

    /// A leaf has acknowledged a message. `is_awake` tells whether a group has a connected member.
    pub(crate) fn note_acknowledged(
        &mut self,
        leaf: NodeKey,
        topic: &str,
        is_awake: impl Fn(&str) -> bool,
    ) {
        let mut due = Vec::new();
        self.full.filters_matching(topic, |markers| {
            let others =
                markers.iter().filter(|(marker, node)| *node != leaf && !is_awake(&marker.filter));
            due.extend(others.filter_map(|(marker, _)| advice_for(marker)));
        });
        due.into_iter().for_each(|advice| self.give(leaf, advice));
    }

    /// A group has a connected member, which takes what its full members refuse.
    pub(crate) fn note_awake(&mut self, group: &str) {
        let markers = self.full.get(FilterParts::of(group).filter).into_iter().flatten();
        let of_group = markers.filter(|(marker, _)| &*marker.filter == group);
        for advice in Vec::from_iter(of_group.filter_map(|(marker, _)| advice_for(marker))) {
            self.withdraw(&advice, None);
        }
    }

    pub(crate) fn link_down(&mut self, leaf: NodeKey) {
        self.given.retain(|_, leaves| !leaves.remove(&leaf) || !leaves.is_empty());
        self.frames.retain(|(to, _)| *to != leaf);
    }

    pub(crate) fn take_frames(&mut self) -> Vec<(NodeKey, LeafFrame)> {
        std::mem::take(&mut self.frames)
    }

    fn note_marker(&mut self, node: NodeKey, marker: Marker, is_added: bool) {
        let whole = Arc::clone(&marker.filter);
        let filter = FilterParts::of(&whole).filter;
        if !is_added && let Some(advice) = advice_for(&marker) {
            // If another queue is still full, a leaf's next message brings it back.
            self.withdraw(&advice, None);
        }
        let markers = self.full.get_or_insert_with(filter, BTreeSet::new);
        match is_added {
            true => markers.insert((marker, node)),
            false => markers.remove(&(marker, node)),
        };
        if markers.is_empty() {
            self.full.remove(filter);
        }
    }

    fn give(&mut self, leaf: NodeKey, advice: Advice) {
        if self.given.len() >= ADVICE_MAX && !self.given.contains_key(&advice) {
            let rarest = self.given.iter().min_by_key(|(_, leaves)| leaves.len());
            if let Some(rarest) = rarest.map(|(advice, _)| advice.clone()) {
                self.withdraw(&rarest, None);
            }
        }
        if self.given.entry(advice.clone()).or_default().insert(leaf) {
            self.frames.push((leaf, LeafFrame::Advised(advice)));
        }
    }

    fn withdraw(&mut self, advice: &Advice, except: Option<NodeKey>) {
        let Some(leaves) = self.given.get_mut(advice) else { return };
        let told = leaves.extract_if(.., |leaf| Some(*leaf) != except);
        self.frames.extend(told.map(|leaf| (leaf, LeafFrame::Withdrawn(advice.clone()))));
        if leaves.is_empty() {
            self.given.remove(advice);
        }
    }
}

/// A leaf does not know the groups of other nodes, so it is told their filters.
fn advice_for(marker: &Marker) -> Option<Advice> {
    let filter = FilterParts::of(&marker.filter).filter.into();
    Some(Advice::Full(Marker { filter, refuses: marker.refuses }.route()?.shared_text()))
}

/// A leaf's side: the advice in force, and the servers that have given it.
#[derive(Debug, Default)]
pub(crate) struct Advised(BTreeMap<NodeKey, BTreeSet<Advice>>);

impl Advised {
    /// Returns whether the advice is in force afterwards.
    pub(crate) fn set(&mut self, server: NodeKey, advice: &Advice, is_given: bool) -> bool {
        let Self(all) = self;
        let given = all.entry(server).or_default();
        match is_given && given.len() < ADVICE_MAX {
            true => given.insert(advice.clone()),
            false => given.remove(advice),
        };
        all.values().any(|given| given.contains(advice))
    }

    pub(crate) fn given_by(&self, server: NodeKey) -> Vec<Advice> {
        let Self(all) = self;
        all.get(&server).into_iter().flatten().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAF: NodeKey = NodeKey(1);
    const OTHER: NodeKey = NodeKey(2);

    #[test]
    fn only_an_overlapping_route_of_another_node_withdraws_advice() {
        let (mut advisor, advice) = (Advisor::default(), Advice::Unwanted("cam/#".into()));
        advisor.note_unwanted(LEAF, "cam/1");
        advisor.note_unwanted(LEAF, "cam/2");
        advisor.note_route(LEAF, "cam/#", true);
        advisor.note_route(OTHER, "cmd/1", true);
        assert_eq!(advisor.take_frames(), [(LEAF, LeafFrame::Advised(advice.clone()))]);
        advisor.note_route(OTHER, "$share/g/+/1", true);
        assert_eq!(advisor.take_frames(), [(LEAF, LeafFrame::Withdrawn(advice))]);
    }

    #[test]
    fn a_full_group_is_told_to_its_publishers_until_it_has_a_member_or_room() {
        let (mut advisor, route) = (Advisor::default(), "$share/rejects/$SYS/members/$share/g/a/#");
        let advice = Advice::Full("$share/rejects/$SYS/members/a/#".into());
        let both =
            [(LEAF, LeafFrame::Advised(advice.clone())), (LEAF, LeafFrame::Withdrawn(advice))];
        advisor.note_route(OTHER, route, true);
        advisor.note_acknowledged(LEAF, "a/1", |_| false);
        advisor.note_awake("$share/g/a/#");
        advisor.note_acknowledged(LEAF, "a/1", |_| true);
        advisor.note_acknowledged(LEAF, "b/1", |_| false);
        assert_eq!(advisor.take_frames(), both);
        advisor.note_acknowledged(LEAF, "a/1", |_| false);
        advisor.note_route(OTHER, route, false);
        advisor.note_acknowledged(LEAF, "a/1", |_| false);
        assert_eq!(advisor.take_frames(), both);
    }

    #[test]
    fn advice_holds_while_one_server_gives_it() {
        let (mut advised, advice) = (Advised::default(), Advice::Unwanted("cam/#".into()));
        let steps = [(1, true), (2, true), (1, false), (2, false)];
        let holds = steps.map(|(server, is_given)| advised.set(NodeKey(server), &advice, is_given));
        assert_eq!(holds, [true, true, true, false]);
    }
}
