//! Decides whether the node is cut off from its region, and must store messages for [backfill](crate::late).
//!
//! One absent unit does not make the others store anything.

use verge_mesh_proto::LinkKind;
use verge_model::{Millis, Now, Role};

use super::Hub;
use crate::mail::Mail;

/// The other nodes of the region, or those of one role.
#[derive(Debug, Default, Clone, Copy)]
struct Count {
    all: usize,
    answering: usize,
}

impl Count {
    fn add(&mut self, answers: bool) {
        self.all += 1;
        self.answering += usize::from(answers);
    }
}

/// Whether the hub must look at its links again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Review {
    /// The shards have not been told anything yet.
    First,
    Due,
    Done,
}

impl Review {
    /// A link or a silence has begun or ended, or the members have changed.
    pub(super) fn ask(&mut self) {
        if *self == Self::Done {
            *self = Self::Due;
        }
    }
}

/// A node is cut off if its side has no majority of the region, and a unit also if it has no regional node.
fn is_cut_off(own: Role, nodes: Count, regional: Count) -> bool {
    let lacks_majority = 2 * (nodes.answering + 1) <= nodes.all + 1;
    lacks_majority || own != Role::Regional && regional.all > 0 && regional.answering == 0
}

impl Hub {
    #[cold]
    pub(super) fn review_cut_off(&mut self, now: Now) {
        let is_first = std::mem::replace(&mut self.cut_off, Review::Done) == Review::First;
        // The downtime is measured at the start.
        self.shared.backfill_timeline(now);
        let since = self.cut_off_since(now.mono);
        if since.is_some() != self.shared.late.is_cut_off()
            || is_first && self.shared.had_journals()
        {
            self.shared.late.set_cut_off(since);
            self.mail_all(|| Mail::LateRoutes);
        }
    }

    pub(super) fn cut_off_since(&self, now: Millis) -> Option<Millis> {
        if self.shared.leaves.is_leaf() {
            return None;
        }
        let (own, silences) = (self.core.own(), &self.shared.silences);
        let (mut nodes, mut regional) = (Count::default(), Count::default());
        let peers = self.shared.peers();
        let infos = peers.iter().filter_map(|peer| self.core.info(*peer));
        for info in infos.filter(|info| info.region == own.region) {
            let answers = self.core.is_linked(info.key(), LinkKind::Fast)
                && silences.since(info.key()).is_none();
            nodes.add(answers);
            if info.role == Role::Regional {
                regional.add(answers);
            }
        }
        is_cut_off(own.role, nodes, regional).then(|| silences.latest().unwrap_or(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_cut_off_without_a_majority_or_as_a_unit_without_a_regional_node() {
        let of = |answering, all| Count { all, answering };
        for (own, nodes, regional, expected) in [
            (Role::Regional, of(0, 0), of(0, 0), false),
            (Role::Regional, of(0, 1), of(0, 0), true),
            (Role::Regional, of(1, 2), of(0, 1), false),
            (Role::Regional, of(1, 3), of(0, 1), true),
            (Role::Rsu, of(1, 2), of(1, 1), false),
            (Role::Rsu, of(8, 9), of(0, 1), true),
            (Role::Rsu, of(8, 9), of(0, 0), false),
        ] {
            assert_eq!(
                is_cut_off(own, nodes, regional),
                expected,
                "{own:?} {nodes:?} {regional:?}"
            );
        }
    }
}
