//! What a leaf's neighbours subscribe to. The router does not know it: only [loans](super::loans) go there.

use std::collections::BTreeMap;

use smallvec::SmallVec;
use verge_mesh_proto::RouteHead;
use verge_model::NodeKey;

use crate::router::parts::FilterParts;
use crate::router::trie::LevelTrie;

#[derive(Debug, Default)]
pub(crate) struct NeighbourRoutes {
    /// A node stands here once for each of its routes with that filter.
    filters: LevelTrie<SmallVec<[NodeKey; 1]>>,
    heads: BTreeMap<NodeKey, RouteHead>,
}

impl NeighbourRoutes {
    /// Shared subscriptions are left out, because a server chooses their member.
    pub(crate) fn set(&mut self, node: NodeKey, route: &str, is_added: bool) {
        let parts = FilterParts::of(route);
        if parts.shared || parts.is_local() {
            return;
        }
        if is_added {
            return self.filters.get_or_insert_with(parts.filter, SmallVec::new).push(node);
        }
        self.filters.update(parts.filter, |nodes| {
            nodes.iter().position(|known| *known == node).map(|at| nodes.swap_remove(at));
            ((), nodes.is_empty())
        });
    }

    pub(crate) fn set_head(&mut self, node: NodeKey, head: RouteHead) {
        self.heads.insert(node, head);
    }

    pub(crate) fn head(&self, node: NodeKey) -> RouteHead {
        self.heads.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn retain_heads(&mut self, is_member: impl Fn(NodeKey) -> bool) {
        self.heads.retain(|node, _| is_member(*node));
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.filters.is_empty()
    }

    /// Those of `among` that want a topic.
    pub(crate) fn wanting(&self, topic: &str, among: &[NodeKey]) -> SmallVec<[NodeKey; 4]> {
        let mut wanting = SmallVec::<[NodeKey; 4]>::new();
        self.filters.filters_matching(topic, |nodes| wanting.extend_from_slice(nodes));
        wanting.retain(|node| among.contains(node));
        wanting.sort_unstable();
        wanting.dedup();
        wanting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_neighbour_wants_a_topic_until_its_last_plain_route_for_it_goes() {
        let (mut routes, all) = (NeighbourRoutes::default(), [NodeKey(1), NodeKey(2)]);
        ["t/+", "$geo/48,11,500/t/+"].into_iter().for_each(|it| routes.set(all[0], it, true));
        routes.set(all[1], "$share/g/t/+", true);
        routes.set(NodeKey(3), "#", true);
        routes.set(all[0], "t/+", false);
        assert_eq!(routes.wanting("t/1", &all)[..], all[..1]);
        routes.set(all[0], "$geo/48,11,500/t/+", false);
        assert!(routes.wanting("t/1", &all).is_empty());
    }
}
