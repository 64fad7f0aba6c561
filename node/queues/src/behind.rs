//! Brings work to the leaves of another region, which lease only from their own regional nodes.
//!
//! Such a node tells those of other regions that its leaves have workers. One that sees no worker itself then
//! [moves](crate::transfer) its backlog there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verge_model::NodeKey;

use crate::frame::Frame;
use crate::output::Io;
use crate::spec::QUEUES_MAX;

#[derive(Debug, Default)]
pub(crate) struct Behind {
    pub(crate) leaves: BTreeSet<NodeKey>,
    /// The linked regional nodes of other regions.
    pub(crate) far: BTreeSet<NodeKey>,
    /// By peer, the queues for which it was told of workers, and those for which it has told.
    told: BTreeMap<NodeKey, BTreeSet<Arc<str>>>,
    heard: BTreeMap<NodeKey, BTreeSet<Arc<str>>>,
}

impl Behind {
    /// Tells the other regions whether any of the nodes with workers is a leaf.
    pub(crate) fn tell(
        &mut self,
        name: &Arc<str>,
        mut with_workers: impl Iterator<Item = NodeKey>,
        io: &mut Io<'_>,
    ) {
        let has_workers = with_workers.any(|node| self.leaves.contains(&node));
        for peer in &self.far {
            let told = self.told.entry(*peer).or_default();
            let is_news =
                if has_workers { told.insert(Arc::clone(name)) } else { told.remove(name) };
            if is_news {
                io.send(*peer, name, &Frame::Behind(has_workers));
            }
        }
    }

    pub(crate) fn hear(&mut self, from: NodeKey, name: Arc<str>, has_workers: bool) {
        let heard = self.heard.entry(from).or_default();
        if !has_workers {
            heard.remove(&name);
        } else if heard.len() < QUEUES_MAX {
            heard.insert(name);
        }
    }

    /// The regional nodes whose leaves have workers.
    pub(crate) fn servers_of(&self, name: &str) -> Vec<NodeKey> {
        let has_workers = |peer: &NodeKey| self.heard.get(peer).is_some_and(|it| it.contains(name));
        self.far.iter().copied().filter(has_workers).collect()
    }

    pub(crate) fn link_down(&mut self, peer: NodeKey) {
        self.far.remove(&peer);
        self.told.remove(&peer);
        self.heard.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_linked_regional_node_of_another_region_draws_a_backlog() {
        let (mut behind, [far, unit]) = (Behind::default(), [1, 2].map(NodeKey));
        behind.far.insert(far);
        [far, unit].into_iter().for_each(|from| behind.hear(from, "q".into(), true));
        assert_eq!([behind.servers_of("q"), behind.servers_of("other")], [vec![far], vec![]]);
        behind.link_down(far);
        behind.far.insert(far);
        assert_eq!(behind.servers_of("q"), []);
    }
}
