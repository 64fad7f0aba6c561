//! The wall clocks of other nodes. The hub writes them; it and the shards translate times by them.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::RwLock;
use verge_broker_types::queue::QueueSettings;
use verge_model::clock_skips::ClockSkips;
use verge_model::limits::HLC_AHEAD_MAX;
use verge_model::{NodeKey, Now, UnixMillis};
use verge_mqtt_proto::session::Entry;

/// The offset, in milliseconds, beyond which a node logs a warning. It is above any path's delay,
/// which the estimate includes.
const OFFSET_WARNED: u64 = 2_000;

/// At most one entry for each member.
#[derive(Debug, Default)]
pub(crate) struct PeerClocks {
    clocks: RwLock<BTreeMap<NodeKey, Clock>>,
    /// The median of their offsets and this node's own, once it has been asked for.
    median: RwLock<Option<i64>>,
}

#[derive(Debug)]
struct Clock {
    skips: ClockSkips,
    /// The peer's wall clock minus this node's monotonic clock, which no step here changes.
    base: i64,
    /// The offset when either clock was last read or stepped.
    offset: i64,
}

impl PeerClocks {
    /// Returns the peer's offset if that has just passed the warning's limit, either way, and whether it
    /// is beyond it now.
    pub(crate) fn set(
        &self,
        node: NodeKey,
        base: i64,
        skips: ClockSkips,
        now: Now,
    ) -> Option<(i64, bool)> {
        let offset = offset_of(base, now);
        let before = self
            .clocks
            .write()
            .insert(node, Clock { skips, base, offset })
            .map_or(0, |it| it.offset);
        *self.median.write() = None;
        let [was_wrong, is_wrong] = [before, offset].map(|it| it.unsigned_abs() > OFFSET_WARNED);
        (was_wrong != is_wrong).then_some((offset, is_wrong))
    }

    pub(crate) fn forget(&self, node: NodeKey) {
        self.clocks.write().remove(&node);
        *self.median.write() = None;
    }

    /// By how many milliseconds a peer's wall clock is ahead of this node's.
    pub(crate) fn offset(&self, node: NodeKey) -> Option<i64> {
        self.clocks.read().get(&node).map(|clock| clock.offset)
    }

    /// By how much this node's clock is ahead of most clocks that it knows, its own included.
    pub(crate) fn lead(&self) -> Duration {
        let lead = self.median().min(0).unsigned_abs();
        Duration::from_millis(if lead > OFFSET_WARNED { lead } else { 0 })
    }

    /// By how much it is ahead of at least half of them: with one peer, nobody can tell which is right.
    pub(crate) fn lead_over_half(&self) -> Duration {
        let mut offsets =
            Vec::from_iter(self.clocks.read().values().map(|clock| clock.offset).chain([0]));
        offsets.sort_unstable();
        Duration::from_millis(offsets[(offsets.len() - 1) / 2].min(0).unsigned_abs())
    }

    /// A time of this node by the median clock, on which all nodes agree. `None` if it knows no other.
    pub(crate) fn common(&self, time: UnixMillis) -> Option<UnixMillis> {
        let offset = self.common_offset();
        (!self.clocks.read().is_empty()).then(|| UnixMillis(time.0.saturating_add_signed(offset)))
    }

    /// By how many milliseconds that clock is ahead of this node's, unless they agree.
    pub(crate) fn common_offset(&self) -> i64 {
        unless_agreed(self.median())
    }

    /// The same, but a unit's own clock decides no tie: a leaf may know only that of one regional node.
    pub(crate) fn offset_for_rows(&self, is_unit: bool) -> i64 {
        if !is_unit || self.clocks.read().len().is_multiple_of(2) {
            return self.common_offset();
        }
        let mut offsets = Vec::from_iter(self.clocks.read().values().map(|it| it.offset));
        let middle = offsets.len() / 2;
        let (_, median, _) = offsets.select_nth_unstable(middle);
        unless_agreed(*median)
    }

    fn median(&self) -> i64 {
        *self.median.write().get_or_insert_with(|| {
            let mut offsets =
                Vec::from_iter(self.clocks.read().values().map(|it| it.offset).chain([0]));
            let middle = offsets.len() / 2;
            let (_, median, _) = offsets.select_nth_unstable(middle);
            *median
        })
    }

    /// Translates a time on the clock of `node` to this node's, so that as much time remains until it.
    /// Clocks that agree within [`HLC_AHEAD_MAX`] count as one.
    pub(crate) fn translate(&self, time: &mut Option<UnixMillis>, node: NodeKey, now: Now) {
        if let Some(time) = time
            && let Some(clock) = self.clocks.read().get(&node)
        {
            *time = clock.skips.adjust(*time);
            let offset = offset_of(clock.base, now);
            if u128::from(offset.unsigned_abs()) > HLC_AHEAD_MAX.as_millis() {
                time.0 = time.0.saturating_add_signed(offset.saturating_neg());
            }
        }
    }
}

impl crate::shared::NodeShared {
    /// Whether an entry has outlived `queue.age_max`, also by the clock of the node that accepted it.
    #[inline]
    pub(crate) fn is_too_old(&self, queues: QueueSettings, entry: &Entry, now: Now) -> bool {
        self.own_clock.is_too_old(queues, entry, now) && {
            let mut deadline = queues.age_max.map(|age| entry.message.stamp.wall() + age);
            self.peer_clocks.translate(&mut deadline, entry.message.id.node, now);
            deadline <= Some(now.wall)
        }
    }
}

fn unless_agreed(offset: i64) -> i64 {
    if u128::from(offset.unsigned_abs()) > HLC_AHEAD_MAX.as_millis() { offset } else { 0 }
}

fn offset_of(base: i64, now: Now) -> i64 {
    base.saturating_add_unsigned(now.mono.0).saturating_sub_unsigned(now.wall.0)
}

#[cfg(test)]
mod tests {
    use verge_model::Millis;

    use super::*;

    const PEER: NodeKey = NodeKey(2);
    const NOW: Now = Now { mono: Millis(1_000), wall: UnixMillis(501_000) };

    #[test]
    fn as_much_time_remains_here_as_at_the_peer() {
        let clocks = PeerClocks::default();
        let translated = |time, now| {
            let mut time = Some(UnixMillis(time));
            clocks.translate(&mut time, PEER, now);
            time.map(|time| time.0)
        };
        assert_eq!(translated(441_000, NOW), Some(441_000), "its clock is not known");
        clocks.set(PEER, 380_000, <_>::default(), NOW);
        assert_eq!(translated(441_000, NOW), Some(561_000));
        assert_eq!(translated(441_000, Now { wall: UnixMillis(0), ..NOW }), Some(60_000));
        clocks.set(PEER, 499_700, <_>::default(), NOW);
        assert_eq!(translated(441_000, NOW), Some(441_000), "the clocks agree");
    }

    #[test]
    fn a_clock_is_ahead_only_if_most_are_behind_it() {
        let clocks = PeerClocks::default();
        let leads =
            [(2, 0), (3, 400_000), (4, 400_000), (5, 500_000), (6, 900_000)].map(|(peer, base)| {
                clocks.set(NodeKey(peer), base, <_>::default(), NOW);
                clocks.lead().as_secs()
            });
        assert_eq!(leads, [0, 100, 100, 100, 0]);
    }

    #[test]
    fn a_wrong_clock_and_its_correction_are_each_reported_once() {
        let clocks = PeerClocks::default();
        let reports = [500_000, 497_000, 490_000, 500_100]
            .map(|base| clocks.set(PEER, base, <_>::default(), NOW));
        assert_eq!(reports, [None, Some((-3_000, true)), None, Some((100, false))]);
    }
}
