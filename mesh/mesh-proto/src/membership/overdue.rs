//! Decommissions members that have been absent too long.
//!
//! A node cannot tell whether its peers are absent or it is partitioned itself, so it counts only
//! the time in which it saw most members alive. A roadside unit without backhaul therefore keeps
//! its data for the others indefinitely. The count uses the monotonic clock and restarts with the
//! process, so a jump of the wall clock makes no member overdue.

use std::time::Duration;

use verge_model::{Millis, NodeId, Role};

use super::{Member, MemberState, Membership};

/// When a member is named that is never forgotten.
const LONG_ABSENCE: Duration = Duration::from_hours(7 * 24);

/// What a node needs to know who is overdue.
#[derive(Debug)]
pub(super) struct Patience {
    /// [`MeshConfig::forget_after`](crate::MeshConfig::forget_after).
    length: Option<Duration>,
    /// Since when most members were alive whenever it was looked.
    among_most_since: Option<Millis>,
}

impl Patience {
    pub(super) fn new(length: Option<Duration>) -> Self {
        Self { length, among_most_since: None }
    }
}

impl Membership {
    /// Who is to be forgotten. It is asked at even intervals.
    pub(crate) fn overdue(&mut self, now: Millis) -> Vec<NodeId> {
        self.patience.length.map(|length| self.away_for(length, now)).unwrap_or_default()
    }

    /// Who has used up half of that time, or has been away for long.
    pub(crate) fn soon_overdue(&mut self, now: Millis) -> Vec<NodeId> {
        self.away_for(self.patience.length.map_or(LONG_ABSENCE, |length| length / 2), now)
    }

    fn away_for(&mut self, length: Duration, now: Millis) -> Vec<NodeId> {
        // Who said good-bye is not on the other side of a cut.
        let is_silent = |member: &&Member| member.standing.state() == MemberState::Down;
        // Servers decide on a leaf's neighbours.
        let judged =
            || self.members.values().filter(|member| !(self.roster.is_leaf && member.is_leaf));
        let silent = judged().filter(is_silent).count();
        let alive = 1 + judged().filter(|member| member.up).count();
        if alive <= silent {
            self.patience.among_most_since = None;
            return Vec::new();
        }
        let seen_since = *self.patience.among_most_since.get_or_insert(now);
        let is_overdue = |member: &&Member| {
            let since = member.standing.since().map_or(seen_since, |since| since.max(seen_since));
            // Outboxes have bounds of their own, and nothing else is kept for the cloud tier.
            let is_cloud = member.info.as_ref().is_some_and(|info| info.role == Role::Cloud);
            !member.up && !is_cloud && now.since(since) >= length
        };
        judged().filter(is_overdue).map(|member| member.node_id.clone()).collect()
    }
}
