//! Machines and networks at their worst.

use verge_mesh_proto::LinkKind;

use super::{Act, Event, SECOND, World};

/// How long a link that nothing comes over stands: less than the driver's, so that it happens within
/// a run.
const SILENCE_MAX: u64 = 8 * SECOND;

impl World {
    /// Something begins to be wrong.
    pub(super) fn fault(&mut self, act: Act) {
        match act {
            Act::Slow { node, commit, down } => {
                let faults = &mut self.nodes[node].faults;
                (faults.slow_until, faults.commit) = (self.now + down, commit);
            }
            Act::Leap { node, by } => self.nodes[node].faults.skew += by,
            Act::Deaf { from, to, down } => {
                self.network.deafen(from, to, self.now + down);
                if down > SILENCE_MAX {
                    for kind in LinkKind::ALL {
                        self.at(SILENCE_MAX, Event::Act(Act::Break { a: from, b: to, kind }));
                    }
                }
            }
            Act::Pause { node, down } => {
                let faults = &mut self.nodes[node].faults;
                faults.paused_until = faults.paused_until.max(self.now + down);
                if down > SILENCE_MAX {
                    for (peer, kind) in self.network.links_of(node) {
                        self.at(SILENCE_MAX, Event::Act(Act::Break { a: node, b: peer, kind }));
                    }
                }
            }
            Act::Roam { .. }
            | Act::Park { .. }
            | Act::Fade { .. }
            | Act::TakeOver { .. }
            | Act::Publish { .. }
            | Act::Remove { .. }
            | Act::Subscribe { .. }
            | Act::Toggle { .. }
            | Act::Resolve { .. }
            | Act::Crash { .. }
            | Act::Die { .. }
            | Act::Cut { .. }
            | Act::Break { .. }
            | Act::Heal { .. }
            | Act::Drain { .. }
            | Act::Undrain { .. }
            | Act::Choose { .. }
            | Act::Forget { .. }
            | Act::Set { .. }
            | Act::Say { .. }
            | Act::Warn { .. }
            | Act::Move { .. }
            | Act::Drive { .. } => {}
        }
    }

    /// Machines and the network are well again; clocks stay as they are.
    pub(super) fn end_faults(&mut self) {
        for node in &mut self.nodes {
            (node.faults.slow_until, node.faults.paused_until) = (0, 0);
        }
        self.network.end_faults();
    }

    /// How long a node stands still from now on; nothing if it does not.
    pub(super) fn paused(&self, node: usize) -> Option<u64> {
        self.nodes[node].faults.paused_until.checked_sub(self.now).filter(|left| *left > 0)
    }

    /// How long the next commit of a node takes.
    pub(super) fn commit_takes(&mut self, node: usize) -> u64 {
        let usual = self.chance(50..4_000);
        let faults = &self.nodes[node].faults;
        if faults.slow_until > self.now { usual + faults.commit } else { usual }
    }
}
