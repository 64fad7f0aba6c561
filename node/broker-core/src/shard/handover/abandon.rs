//! Logs of nodes that will not come back.
//!
//! A session whose older log is at such a node goes on without it: what only that log held is lost to
//! it, and the log is counted, since nobody knows how much that was. Where sessions have second copies,
//! others are asked for that first ([`rescue`](crate::shard::replication::recovery_request)). Should the node come back with its
//! disk, it reminds the session's owner of its log as it would of any ([`giver`](crate::shard::handover::source)), and what
//! it holds comes late.

use verge_model::{Claim, NodeKey, Now};

use crate::shard::Shard;
use crate::shard::api::SessionNo;

impl Shard {
    /// A node is forgotten: a session that pulls logs from it goes on without.
    pub(super) fn forget_logs(&mut self, no: SessionNo, node: NodeKey, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        let of_node = session.moving.fragments.keys().filter(|log| log.node == node);
        for log in of_node.copied().collect::<Vec<Claim>>() {
            self.forget_log(no, log, now);
        }
    }

    /// Goes on without an older log; if it was to say what the session is, its homes do.
    pub(super) fn forget_log(&mut self, no: SessionNo, log: Claim, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if !session.moving.fragments.contains_key(&log) || self.search_before_end(no, log, now) {
            return;
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if session.moving.claiming == Some(log) {
            self.serve_without_owner(no, true, now);
        }
        // What was planned for it alone will not come by its log.
        self.shared.arrivals.forget(no);
        self.shared.counters.handover_forgotten(1);
        tracing::info!(log = %log, "a log is given up with its node");
        self.fragment_finished(no, log, false, now);
    }
}
