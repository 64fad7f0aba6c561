//! Since when other nodes have not answered this one. The hub writes it, and a shard reads it when
//! a client comes from one of them.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use verge_model::{Millis, NodeKey};

/// The silent nodes: at most one entry for each node that had a link.
#[derive(Debug, Default)]
pub(crate) struct Silences(Mutex<BTreeMap<NodeKey, Millis>>);

impl Silences {
    /// A node has not answered since `at`, or since an earlier time that is known already. Returns whether
    /// its silence is new.
    pub(crate) fn begin(&self, node: NodeKey, at: Millis) -> bool {
        let mut silent = self.0.lock();
        let is_new = !silent.contains_key(&node);
        silent.entry(node).and_modify(|since| *since = at.min(*since)).or_insert(at);
        is_new
    }

    /// A node has answered. Returns whether it was silent.
    pub(crate) fn end(&self, node: NodeKey) -> bool {
        self.0.lock().remove(&node).is_some()
    }

    /// When the last of the silent nodes fell silent.
    pub(crate) fn latest(&self) -> Option<Millis> {
        self.0.lock().values().copied().max()
    }

    pub(crate) fn any(&self, is_so: impl Fn(NodeKey) -> bool) -> bool {
        self.0.lock().keys().copied().any(is_so)
    }

    pub(crate) fn since(&self, node: NodeKey) -> Option<Millis> {
        self.0.lock().get(&node).copied()
    }
}
