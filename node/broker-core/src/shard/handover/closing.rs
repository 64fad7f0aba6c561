//! Withdraws a sealed segment's routes once no node needs them, and then closes it.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::session::StreamTag;

use super::machine::SealedEvent;
use crate::shard::Shard;
use crate::shard::handover::last_values::{self, Check};

/// How long after a session's routes went a delivery planned before may still be under way between
/// the threads of this node.
const CLOSING: Duration = Duration::from_secs(1);

impl Shard {
    /// Asks whether the routes of a sealed segment may go, and lets the segment go after them.
    pub(in crate::shard) fn seal_timeout(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(sealed) = session.sealed_mut() else { return };
        if sealed.poll_timeout().is_none_or(|due| now.mono < due) {
            return;
        }
        if let Some(head) = sealed.state.routed().filter(|_| sealed.has_routes()) {
            let target = sealed.to.node;
            sealed.state.apply(SealedEvent::FlushAsked);
            self.ask_for_flush(no, target, head);
        } else if self.fences.is_open(no) {
            sealed.state.apply(SealedEvent::FenceAwaited);
        } else {
            sealed.state.apply(SealedEvent::Closed);
            sealed.nudged = false;
            self.nudge(no);
        }
    }

    /// Takes the routes of a sealed segment away; what is under way between the threads of this
    /// node may still arrive.
    pub(in crate::shard) fn begin_closing(&mut self, no: SessionNo, now: Now) {
        last_values::check(self, no, Check::Last, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let filters: Vec<_> = session.subscriptions.keys().cloned().collect();
        let Some(sealed) = session.sealed_mut().filter(|sealed| sealed.has_routes()) else {
            return;
        };
        sealed.state.apply(SealedEvent::RoutesWithdrawn { closes_at: now.mono + CLOSING });
        for filter in filters {
            self.unroute(no, StreamTag::CONTROL, &filter);
        }
        super::fence::open(self, no);
        // A message may wait there for this segment to come as far.
        self.nudge(no);
        self.arm(no);
    }
}
