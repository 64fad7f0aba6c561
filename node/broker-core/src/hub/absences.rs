//! Hides from the shards that a unit is out of reach while it [changes](super::change) between leaf and peer.
//!
//! Shards give up order for a node whose link is down. To them this one is only slow, until it is back or
//! the time is over.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_model::{Millis, NodeKey};

/// As long as a handover waits by default.
const HIDDEN_FOR: Duration = Duration::from_secs(2);

/// Since when each such node has been out of reach.
#[derive(Debug, Default)]
pub(super) struct HiddenAbsences(BTreeMap<NodeKey, Millis>);

impl HiddenAbsences {
    /// Returns whether an absence that began at `since` is hidden.
    pub(super) fn hide(&mut self, node: NodeKey, since: Millis, now: Millis) -> bool {
        let since = self.0.remove(&node).map_or(since, |known| known.min(since));
        let is_hidden = now < since + HIDDEN_FOR;
        self.0.extend(is_hidden.then_some((node, since)));
        is_hidden
    }

    /// The node is back, or is none of this one's concern any more.
    pub(super) fn end(&mut self, node: NodeKey) {
        self.0.remove(&node);
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.0.values().min().map(|since| *since + HIDDEN_FOR)
    }

    /// The nodes that have not come back in time, and since when they are away.
    pub(super) fn take_overdue(&mut self, now: Millis) -> Vec<(NodeKey, Millis)> {
        self.0.extract_if(.., |_, since| *since + HIDDEN_FOR <= now).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absence_is_hidden_for_a_while_from_its_beginning() {
        let (mut absences, [back, late]) = (HiddenAbsences::default(), [1, 2].map(NodeKey));
        let (start, end) = (Millis(100), Millis(100) + HIDDEN_FOR);
        assert!(absences.hide(back, start, start) && absences.hide(late, start, start));
        assert!(absences.hide(late, Millis(900), Millis(900)));
        absences.end(back);
        assert_eq!(absences.poll_timeout(), Some(end));
        assert_eq!(absences.take_overdue(end), [(late, start)]);
        assert!(!absences.hide(late, start, end) && absences.poll_timeout().is_none());
    }
}
