//! Tells a node that has started without stored members when it knows its mesh.

use verge_model::Millis;

use super::Membership;
use crate::limits::MEMBERS_HEARD_WITHIN;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Joining {
    /// No other member is up.
    Alone,
    /// Members that are up have yet to greet, until this time at most.
    Meeting(Millis),
    Done,
}

impl Membership {
    /// Whether there may be members that this node has not heard of.
    pub(crate) fn is_joining(&self) -> bool {
        let has_seeds = (self.has_seed_names || !self.joins.is_empty()) && !self.is_only_seed;
        self.joining != Joining::Done && has_seeds
    }

    /// Whether every member that is up has greeted, and sent what a new link begins with.
    pub(crate) fn has_met_all(&self) -> bool {
        let mut up =
            self.members.values().filter(|member| member.up && self.is_peer(member)).peekable();
        // A leaf knows too few members to speak for the others.
        let mut others = self.members.values().filter(|member| !member.is_leaf);
        let has_source = others.clone().next().is_none() || others.any(|member| member.up);
        has_source && up.peek().is_some() && up.all(|member| member.service.is_some())
    }

    pub(crate) fn review_joining(&mut self, now: Millis) {
        self.joining = match self.joining {
            Joining::Done => return,
            _ if self.has_met_all() => Joining::Done,
            Joining::Meeting(until) if until <= now => Joining::Done,
            Joining::Alone if self.members.values().any(|it| it.up) => {
                Joining::Meeting(now + MEMBERS_HEARD_WITHIN)
            }
            unchanged @ (Joining::Alone | Joining::Meeting(_)) => unchanged,
        };
    }
}
