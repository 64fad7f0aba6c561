//! Takes topics or area from a node's grant without losing what the node has acknowledged on them.
//!
//! ```text
//! the node gets the grant, and refuses them ─▶ its backlog leaves ─▶ an issuer signs that ─▶ receivers refuse them
//! ```
//!
//! An earlier region is accepted until the node has restarted in the new one, so that it can hand its sessions over.

use std::time::Duration;

use axum::http::Method;
use verge_mesh_proto::grants::DRAINED_PREFIX;
use verge_model::NodeId;
use verge_runtime::idle::Pace;
use verge_storage::{LogBounds, LogKey};

use super::routes::DRAINED_PATH;
use super::{Fleet, Host, way_to};
use crate::admin::remote::Call;

const LOOK: Duration = Duration::from_secs(1);

/// Looks for which a node is linked before it marks its backlog: its shards follow the grant meanwhile,
/// and retained values and warnings are repaired.
const LOOKS_TO_SETTLE: usize = 3;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The logs of messages that wait for other nodes and the cloud tier.
pub type Backlog = Vec<(LogKey, LogBounds)>;

/// A node's progress under one grant.
#[derive(Debug, Default)]
struct Drain {
    stamp: Option<u64>,
    looks: usize,
    /// The backlog of a busy node is never empty, so only this much has to leave.
    marked: Backlog,
}

impl Drain {
    /// Whether the marked backlog has left. It begins again without a `backlog`.
    fn is_done(&mut self, stamp: Option<u64>, backlog: Option<Backlog>) -> bool {
        let Some(backlog) = backlog.filter(|_| self.stamp == stamp) else {
            *self = Self { stamp, ..Self::default() };
            return false;
        };
        self.looks += 1;
        if self.looks <= LOOKS_TO_SETTLE {
            self.marked = backlog;
            return false;
        }
        self.marked.retain(|(log, then)| {
            backlog.iter().any(|(it, now)| it == log && !now.is_empty() && now.first < then.next)
        });
        self.marked.is_empty()
    }
}

/// Follows this node's backlog while it is draining.
pub(super) async fn follow(fleet: &Fleet, host: &dyn Host) {
    let (mut drain, mut looks) = (Drain::default(), Pace::new(LOOK));
    loop {
        looks.tick().await;
        let stamp = fleet.grants.draining().remove(fleet.node());
        looks.stay_awake_if(stamp.is_some());
        let backlog = match stamp {
            Some(_) if !host.linked().is_empty() && !fleet.grants.has_draining_will() => {
                host.backlog().await
            }
            Some(_) | None => None,
        };
        let is_done = drain.is_done(stamp, backlog);
        fleet.health.lock().drained = stamp.filter(|_| is_done);
    }
}

/// At an issuer, ends the draining of the nodes that are done.
pub(super) async fn confirm(fleet: &Fleet, host: &dyn Host) {
    let mut looks = Pace::new(LOOK);
    while fleet.issuers().contains(fleet.node()) {
        looks.tick().await;
        for (node, stamp) in fleet.grants.draining() {
            let Some(grant) = fleet.grants.get(node.key()) else { continue };
            let has_arrived = grant.draining_regions.is_empty()
                || host.region_of(&node).is_some_and(|region| region == grant.region);
            let change =
                (format!("{DRAINED_PREFIX}{node}"), Some(stamp.to_be_bytes().to_vec().into()));
            if has_arrived
                && (!grant.drains_messages() || drained_stamp(host, &node).await == Some(stamp))
                && host.publish(vec![change]).await
            {
                tracing::info!(%node, "the backlog under the node's earlier grant is delivered");
            }
        }
    }
}

/// The stamp of the grant under which a node says that its backlog has left.
async fn drained_stamp(host: &dyn Host, node: &NodeId) -> Option<u64> {
    let call = Call::new(&Method::GET, DRAINED_PATH);
    let reply = host.remote().ask_by(way_to(host, node)?, node.key(), call, ANSWER_TIMEOUT).await?;
    serde_json::from_slice(&reply.body).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_backlog_from_before_the_grant_has_to_leave() {
        let rows =
            |first, next| Some(vec![(LogKey::Outbox { stream: 0 }, LogBounds { first, next })]);
        let mut drain = Drain::default();
        assert!((0..10).all(|_| !drain.is_done(Some(1), rows(1, 5))));
        assert!(!drain.is_done(Some(1), rows(4, 9)));
        assert!(drain.is_done(Some(1), rows(5, 12)));
        assert!((0..10).all(|_| !drain.is_done(Some(2), rows(5, 12))));
        assert!(!drain.is_done(Some(2), None) && !drain.is_done(Some(2), rows(12, 12)));
    }
}
