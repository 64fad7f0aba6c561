//! Protects what a client does with its session while some node is unreachable.
//!
//! The client may just have set Clean Start at that node. When the partition heals, that discards
//! the log segments the node knew of, with the subscriptions made under them. The shard therefore
//! writes everything after a CONNECT under an ownership epoch that the other node cannot have
//! known.

use std::collections::BTreeSet;

use rustc_hash::FxHashSet;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::Unsubscribed;
use verge_model::{Mutation, NodeKey, Now};
use verge_mqtt_proto::TopicFilter;

use super::update::Change;
use crate::shard::Shard;

/// Most sessions remembered as claimed anew; then each may be once more.
const CLAIMED_MAX: usize = 65_536;

/// Who cannot be heard.
#[derive(Debug, Default)]
pub(in crate::shard) struct Partition {
    /// Members that had a link in this life of the node, and have none.
    lost: BTreeSet<NodeKey>,
    /// Sessions that were claimed anew since the last of them was lost: it has heard of none of those claims.
    claimed: FxHashSet<SessionNo>,
}

impl Partition {
    pub(in crate::shard) fn lose(&mut self, node: NodeKey) {
        self.lost.insert(node);
        self.claimed = FxHashSet::default();
    }

    /// A node has a link again, or is forgotten.
    pub(in crate::shard) fn miss_no_more(&mut self, node: NodeKey) {
        self.lost.remove(&node);
    }
}

impl Shard {
    fn is_apart(&self) -> bool {
        self.config.mesh
            && (self.peers.is_empty() || !self.partition.lost.is_empty())
            && !Mutation::ResumedUnderOldClaim.is_on()
    }

    /// Claims a session of this node anew that is being resumed, if some node cannot be heard.
    pub(in crate::shard) fn claim_apart(&mut self, no: SessionNo, now: Now) {
        if self.partition.claimed.len() >= CLAIMED_MAX {
            self.partition.claimed.clear();
        }
        if !self.is_apart() || !self.has_entry(no) || !self.partition.claimed.insert(no) {
            return;
        }
        let Some(session) = self.sessions.get(&no) else { return };
        let claim = self.claim_after(&session.client, session.claim);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.say_all();
        let older = std::mem::replace(&mut session.claim, claim);
        // Another node may serve it under the same epoch, or have done so a moment ago.
        session.outbound.set_ids(claim.epoch, self.config.node.0 as u16);
        session.moving.restart_imports(now);
        if let Some(entry) = &mut session.entry {
            entry.mark_drained(older);
            entry.claim(claim, false);
        }
        let client = session.client.clone();
        self.forget_copied(&client, older);
        self.store_claim(no);
    }

    /// A change that has no effect here is recorded all the same, if some node cannot be heard or was not.
    pub(in crate::shard) fn record_change(
        &mut self,
        no: SessionNo,
        filter: &TopicFilter,
        change: Change,
        now: Now,
    ) {
        let is_apart = self.is_apart();
        if let Some(session) = self.sessions.get_mut(&no)
            && let Some(entry) = &mut session.entry
        {
            let is_silent = || {
                self.shared.silences.latest().is_some() && !Mutation::ResumedUnderOldClaim.is_on()
            };
            // A node that has stalled reads late what a client sent before its next connection.
            let since = session
                .conn
                .and_then(|it| self.conns.get(&it))
                .map_or(now.wall, |it| it.connected_at);
            let at = self.shared.peer_clocks.common(since).unwrap_or(since);
            let change = match change {
                Change::Unsubscribed(_) if session.moving.may_doubt() => {
                    Change::Unsubscribed(Unsubscribed::Unknown)
                }
                Change::Unsubscribed(_) | Change::Subscribed => change,
            };
            entry.note_change(
                filter,
                change,
                is_apart || session.moving.may_doubt() || is_silent(),
                at,
            );
        }
    }
}
