//! The time by the clocks of most nodes, so that a wrong clock here neither condemns nor expires their rows.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use verge_model::{Millis, NodeKey, Now, UnixMillis};

/// How long after its start a process that hears no node doubts its own clock.
const DOUBT_MAX: Duration = Duration::from_mins(5);

#[derive(Debug, Clone, Default)]
pub(crate) struct PeerTime(Arc<Mutex<Clocks>>);

#[derive(Debug, Default)]
struct Clocks {
    /// Each node's wall clock less this process's monotonic one, in milliseconds.
    bases: BTreeMap<NodeKey, i64>,
    median: Option<i64>,
}

impl PeerTime {
    /// With `None`, the node is forgotten.
    pub(crate) fn set(&self, node: NodeKey, base: Option<i64>) {
        let mut clocks = self.lock();
        clocks.bases.remove(&node);
        clocks.bases.extend(base.map(|it| (node, it)));
        clocks.median = None;
    }

    /// The later of that time and this process's own.
    pub(super) fn latest(&self, now: Now) -> UnixMillis {
        now.wall.max(self.theirs(now).unwrap_or(now.wall))
    }

    /// The earlier of both; none while this process doubts its clock.
    pub(crate) fn earliest(&self, now: Now) -> Option<UnixMillis> {
        let alone = (now.mono >= Millis(0) + DOUBT_MAX).then_some(now.wall);
        self.theirs(now).map(|theirs| theirs.min(now.wall)).or(alone)
    }

    fn theirs(&self, now: Now) -> Option<UnixMillis> {
        let Clocks { bases, median } = &mut *self.lock();
        if median.is_none() {
            let mut all = Vec::from_iter(bases.values().copied());
            all.sort_unstable();
            *median = all.get(all.len().saturating_sub(1) / 2).copied();
        }
        median.map(|base| UnixMillis(now.mono.0.saturating_add_signed(base)))
    }

    fn lock(&self) -> MutexGuard<'_, Clocks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_nodes_outvote_a_clock_that_is_behind_and_one_node_does_not() {
        let (time, now) = (PeerTime::default(), Now { mono: Millis(5), wall: UnixMillis(100) });
        assert_eq!(time.latest(now), now.wall);
        (1..).zip([7_000, 95]).for_each(|(node, base)| time.set(NodeKey(node), Some(base)));
        assert_eq!(time.latest(now), now.wall);
        time.set(NodeKey(3), Some(7_000));
        assert_eq!(time.latest(now), UnixMillis(7_005));
    }

    #[test]
    fn nothing_expires_by_a_clock_that_is_ahead_or_unconfirmed() {
        let (time, now) = (PeerTime::default(), Now { mono: Millis(5), wall: UnixMillis(9_000) });
        assert_eq!(time.earliest(now), None);
        assert_eq!(time.earliest(Now { mono: now.mono + DOUBT_MAX, ..now }), Some(now.wall));
        time.set(NodeKey(1), Some(95));
        assert_eq!(time.earliest(now), Some(UnixMillis(100)));
    }
}
