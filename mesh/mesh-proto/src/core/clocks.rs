//! Tells peers this node's clocks, and the hub theirs.

use verge_model::clock_skips::ClockSkips;
use verge_model::{NodeKey, Now};

use super::MeshCore;
use crate::CLOCK_PERIOD;
use crate::output::Lane;
use crate::wire::Frame;

impl MeshCore {
    /// What the clock skipped in earlier incarnations, whose deadlines the forward logs may have.
    pub fn restore_clock_skips(&mut self, skips: ClockSkips) {
        self.wall_clocks.set_skips(skips);
    }

    /// Tells all peers if the wall clock has stepped. Call it before sending anything that carries a time.
    pub fn watch_wall_clock(&mut self, now: Now) {
        self.note_time(now);
        if self.wall_clocks.has_stepped(now) {
            for peer in self.greeted.keys() {
                for lane in Lane::ALL {
                    self.fx.send_encoded(*peer, lane, self.wall_clocks.reading(now));
                }
            }
        }
    }

    /// The next peer whose clock offset may have changed, with its wall clock minus this node's
    /// monotonic clock, in milliseconds. Nodes of version 0.1.0 do not tell theirs.
    pub fn poll_peer_clock(&mut self) -> Option<(NodeKey, i64)> {
        self.wall_clocks.poll_changed()
    }

    /// What a peer's wall clock has skipped: deadlines in its backlog may predate that.
    #[must_use]
    pub fn peer_clock_skips(&self, peer: NodeKey) -> ClockSkips {
        self.wall_clocks.skips_of(peer).cloned().unwrap_or_default()
    }

    /// Tells peers this node's clocks, if it is time.
    pub(super) fn tell_clock(&mut self, now: Now) {
        if self.clock_due > now.mono {
            return;
        }
        self.clock_due = now.mono + CLOCK_PERIOD;
        for (peer, info) in &self.greeted {
            self.fx.send_encoded(*peer, Lane::Control, self.wall_clocks.reading(now));
            if self.shares_sessions_with(info) {
                self.fx.send(*peer, Lane::Control, &Frame::Clock(now.mono.0));
            }
        }
    }
}
