//! Notifies owners that lost a session while they had no link.
//!
//! A node that takes a session over asks the old owner until it answers. A clean start does not, so
//! the old owner would keep the session, its routes and its messages until the session expires. The
//! registry replicas therefore tell the old owner when it returns.

use std::collections::{BTreeMap, VecDeque};

use verge_model::NodeKey;

use crate::effects::Effects;
use crate::output::Lane;
use crate::wire::{Frame, Superseded};

/// Most that is kept for all nodes together, which a lane takes at once: some 20,000 sessions.
const UNTOLD_BYTES_MAX: usize = 2 * 1024 * 1024;

/// What nodes have yet to be told, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Untold {
    of: BTreeMap<NodeKey, VecDeque<Superseded>>,
    bytes: usize,
}

impl Untold {
    /// Tells a node now, or when it has a link again.
    pub(super) fn tell(&mut self, node: NodeKey, lost: Superseded, fx: &mut Effects) {
        if fx.send(node, Lane::Control, &Frame::Superseded(lost.clone())) || !lost.clean {
            return;
        }
        self.bytes += bytes(&lost);
        self.of.entry(node).or_default().push_back(lost);
        while self.bytes > UNTOLD_BYTES_MAX
            && let Some(longest) = self.of.values_mut().max_by_key(|kept| kept.len())
        {
            self.bytes -= longest.pop_front().as_ref().map_or(0, bytes);
        }
    }

    /// A node has a link again.
    pub(super) fn peer_up(&mut self, node: NodeKey, fx: &mut Effects) {
        for lost in self.forget(node) {
            self.tell(node, lost, fx);
        }
    }

    /// A node is not to be told.
    pub(super) fn forget(&mut self, node: NodeKey) -> VecDeque<Superseded> {
        let kept = self.of.remove(&node).unwrap_or_default();
        self.bytes -= kept.iter().map(bytes).sum::<usize>();
        kept
    }
}

fn bytes(lost: &Superseded) -> usize {
    size_of::<Superseded>() + lost.client.principal.len() + lost.client.client_id.len()
}
