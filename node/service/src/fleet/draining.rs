//! Takes topics or area from a node's grant, or permits from all units, without losing what the node has acknowledged on them.
//!
//! ```text
//! the node gets the grant, and refuses them ─▶ its backlog leaves ─▶ an issuer signs that ─▶ receivers refuse them
//! ```
//!
//! An earlier region is accepted until the node has restarted in the new one, so that it can hand its sessions over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use axum::http::Method;
use futures_util::future::join_all;
use verge_mesh_proto::grants::DRAINED_PREFIX;
use verge_model::NodeId;
use verge_runtime::clock::instant;
use verge_runtime::idle::Pace;
use verge_storage::{LogBounds, LogKey};

use super::routes::DRAINED_PATH;
use super::{Fleet, Host};
use crate::admin::remote::{Call, Way};

const LOOK: Duration = Duration::from_secs(1);

/// Looks for which a node is linked before it marks its backlog: its shards follow the grant meanwhile,
/// and retained values and warnings are repaired.
const LOOKS_TO_SETTLE: usize = 3;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// A node is asked again after this part of the time for which it has been asked, since its backhaul may be metered.
const ASK_PAUSE_PART: u32 = 8;
const ASK_PAUSE_MAX: Duration = Duration::from_secs(600);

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
    let (mut looks, mut asked) = (Pace::new(LOOK), BTreeMap::<NodeId, Asked>::new());
    while fleet.issuers().contains(fleet.node()) {
        looks.tick().await;
        let (draining, now) = (fleet.grants.draining(), instant());
        if draining.is_empty() {
            continue;
        }
        let (linked, unlinked) =
            (BTreeSet::from_iter(host.linked()), BTreeSet::from_iter(host.unlinked()));
        let way_to = |node: &NodeId| {
            let way = linked.contains(node).then_some(Way::Link);
            way.or(unlinked.contains(node).then_some(Way::Tunnel))
        };
        asked.retain(|node, asked| {
            draining.get(node) == Some(&asked.stamp) && way_to(node).is_some()
        });
        let mut is_due = |node: &NodeId, stamp| {
            let Asked { since, last, .. } =
                asked.entry(node.clone()).or_insert(Asked { stamp, since: now, last: now });
            let is_due = now >= *last + ((*last - *since) / ASK_PAUSE_PART).min(ASK_PAUSE_MAX);
            is_due.then(|| *last = now).is_some()
        };
        let due = draining.iter().filter(|(node, stamp)| is_due(node, **stamp));
        let ends = due.map(async |(node, stamp)| {
            let is_done = has_drained(fleet, host, node, way_to(node), *stamp).await?;
            is_done.then(|| {
                (format!("{DRAINED_PREFIX}{node}"), Some(stamp.to_be_bytes().to_vec().into()))
            })
        });
        let changes = Vec::from_iter(join_all(ends).await.into_iter().flatten());
        let nodes = changes.len();
        if nodes > 0 && host.publish(changes).await {
            tracing::info!(nodes, "backlogs under earlier grants and permissions are delivered");
        }
    }
}

/// Since when, and when last, a node that is up was asked about one stamp.
struct Asked {
    stamp: u64,
    since: Instant,
    last: Instant,
}

/// Whether a node is in its new region, and says that its backlog from before `stamp` has left.
async fn has_drained(
    fleet: &Fleet,
    host: &dyn Host,
    node: &NodeId,
    way: Option<Way>,
    stamp: u64,
) -> Option<bool> {
    let grant = fleet.grants.get(node.key())?;
    if !grant.draining_regions.is_empty() && host.region_of(node)? != grant.region {
        return Some(false);
    } else if !grant.drains_messages() && grant.permits_after.is_none() {
        return Some(true);
    }
    let call = Call::new(&Method::GET, DRAINED_PATH);
    let reply = host.remote().ask_by(way?, node.key(), call, ANSWER_TIMEOUT).await?;
    Some(serde_json::from_slice::<u64>(&reply.body).ok()? == stamp)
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
