//! Gives up log segments on nodes that will not return.
//!
//! The session continues without the segment and loses what only that segment held. The shard
//! counts segments, because the number of lost messages is unknown. With session replicas, or
//! if the node is back with an empty disk, it first
//! [asks other nodes](crate::shard::handover::recovery_request) for the data, and waits for absent
//! ones until a replica is found. If the node does return with its disk, it reminds the owner of the
//! segment as any [source](crate::shard::handover::source) does, and the messages arrive late.

use verge_broker_types::ids::SessionNo;
use verge_model::{Claim, NodeKey, Now};

use super::recovery_request::await_backup;
use crate::shard::Shard;

impl Shard {
    /// A node is forgotten: a session that pulls segments from it goes on without.
    pub(super) fn forget_logs(&mut self, no: SessionNo, node: NodeKey, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        let of_node = session.moving.segments.keys().filter(|log| log.node == node);
        for log in of_node.copied().collect::<Vec<Claim>>() {
            self.forget_log(no, log, now);
        }
    }

    /// Goes on without an older segment; if it was to say what the session is, its registry replicas do.
    pub(super) fn forget_log(&mut self, no: SessionNo, log: Claim, now: Now) {
        let Some(session) = self.sessions.get_mut(&no).filter(|it| it.moving.pulls(log)) else {
            return;
        };
        // A node that has only restarted says the same of a segment that it handed over in full.
        if self.shared.places.is_forgotten(log.node) || self.shared.custody.is_replaced(log.node) {
            session.give_up_ids(log, &mut self.turn.batch);
        }
        if session.moving.claiming() == Some(log) && !self.shared.copies.are_made() {
            self.serve_without_owner(no, true, now);
        }
        if self.search_before_end(no, log, now) {
            // Its node will say no more, so nothing is in doubt for it.
            return self.segment_heard(no, log, now);
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };

        if session.moving.claiming() == Some(log) {
            self.serve_without_owner(no, true, now);
        }
        // What was planned for it alone will not come by its segment.
        self.shared.arrivals.forget(no, &mut self.turn.batch);
        if let Some(moves) = self.sessions.get_mut(&no).and_then(|it| it.moving.kept()) {
            moves.forget_arrival();
        }
        if await_backup(self, no, log, now) {
            return;
        }
        self.shared.counters.handover_forgotten(1);
        tracing::info!(log = %log, "dropped a log segment that its node does not have any more");
        self.segment_finished(no, log, false, now);
    }
}
