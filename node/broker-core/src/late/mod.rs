//! Backfills messages that were accepted before a late route arrived.
//!
//! When a client subscribes at a partitioned node, other nodes plan their messages without its
//! route. Each shard therefore keeps recently accepted QoS 1 and 2 messages in memory ([`recent`]).
//! When a route arrives that is older than some of them, the matching messages that did not go to
//! that node are appended to its log, as if they had waited there. A shared subscription or work queue
//! gets those that went to none of its members.
//!
//! ```text
//! hub ── LateRoutes ──▶ Notices, and the router, in one step
//!                          │ before the shard forwards anything by those routes
//! shard ── accepts ──▶ Recent ── what matches ──▶ forward log
//! ```
//!
//! The shard that accepted a message backfills it, so that the publisher's next message cannot
//! overtake it.
//!
//! A node that is cut off also stores those messages ([`journal`]), because there the memory may be all
//! that keeps its acknowledgements.

mod journal;
pub(crate) mod recent;
mod stored;
pub(crate) mod timeline;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use verge_mesh_proto::{LATE_ROUTES_MAX, LateRoutes, RouteHead};
use verge_model::{Millis, NodeKey, Now};
use verge_mqtt_proto::TopicFilter;
use verge_storage::Batch;

use self::recent::Kept;
use self::stored::Stored;
use self::timeline::Moment;
use crate::ledger::Counters;
use crate::router::ForwardTargets;
use crate::router::narrow::{Narrow, Whence};
use crate::router::parts::FilterParts;
use crate::router::presence::MARKER_FILTER;
use crate::router::trie::LevelTrie;
use crate::shared::NodeShared;

/// Most notices that wait for a shard, and that it works on: some for each node of a large region.
const NOTICES_MAX: usize = 4_096;

/// A node that is back tells its routes in many parts: one warning stands for those of so long.
const WARNED_FOR: Duration = Duration::from_secs(60);

/// How much of what a node accepts it keeps for routes that come late. If one is zero, nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LateWindow {
    /// For how long a message is kept.
    pub age_max: Duration,
    /// Memory for all of them, of which each shard has its share.
    pub bytes_max: usize,
}

impl Default for LateWindow {
    fn default() -> Self {
        Self { age_max: Duration::from_secs(600), bytes_max: 16 * 1024 * 1024 }
    }
}

/// A route that came late.
#[derive(Debug)]
struct Route {
    narrow: Narrow,
    since: Moment,
    /// Its whole filter, if it is a shared subscription.
    group: Option<Arc<str>>,
}

/// [`LateRoutes`] on this node's timeline.
#[derive(Debug, Serialize, Deserialize)]
struct TimedRoutes {
    origin: NodeKey,
    known: Option<RouteHead>,
    routes: Vec<(String, Moment)>,
}

/// Late routes of one node, as shards look messages up in them.
#[derive(Debug)]
pub(crate) struct Notice {
    pub(crate) node: NodeKey,
    /// How far its routes were known before: sessions that came there since have their older logs.
    pub(crate) known: Option<RouteHead>,
    /// Since when the oldest is wanted.
    since: Moment,
    is_stored: bool,
    filters: LevelTrie<SmallVec<[Route; 1]>>,
    /// Whether it was counted that the backfill is incomplete, or need not be.
    missed: AtomicBool,
    /// Whether that was said, of this one or of others of its node that came about then.
    warned: Arc<AtomicBool>,
}

impl Notice {
    /// `None` if none of them is backfilled.
    fn of(late: &TimedRoutes, shared: &NodeShared, warned: Arc<AtomicBool>) -> Option<Self> {
        let mut filters = LevelTrie::default();
        let (mut oldest, mut may_miss) = (None::<Moment>, false);
        for (text, since) in &late.routes {
            let (parts, text) = (FilterParts::of(text), Arc::<str>::from(text.as_str()));
            let is_marker = parts.shared && parts.filter.starts_with(MARKER_FILTER);
            if is_marker || parts.is_local() || TopicFilter::try_from(Arc::clone(&text)).is_err() {
                continue;
            }
            // The messages of a group that is known went to its other members.
            may_miss |= !parts.shared || !shared.router.has_group(&text);
            let route =
                Route { narrow: parts.narrow, since: *since, group: parts.shared.then_some(text) };
            filters.get_or_insert_with(parts.filter, SmallVec::new).push(route);
            oldest = Some(oldest.map_or(*since, |oldest| oldest.min(*since)));
        }
        let missed = AtomicBool::new(!may_miss);
        let since = oldest?;
        let is_stored = shared.late.has_rows_since(since);
        Some(Self {
            node: late.origin,
            known: late.known,
            since,
            is_stored,
            filters,
            missed,
            warned,
        })
    }

    /// Who wanted a message at that node when it was accepted, and has not had it.
    pub(crate) fn owed(&self, kept: &Kept, whence: &Whence<'_>) -> Option<ForwardTargets> {
        let mut targets = ForwardTargets::default();
        self.filters.filters_matching(kept.message.topic.as_str(), |routes| {
            let wanted = |it: &&Route| it.since <= kept.at && it.narrow.admits(whence, true);
            for route in routes.iter().filter(wanted) {
                match &route.group {
                    None => targets.plain = !kept.sent.contains(&self.node),
                    Some(group) if kept.groups.contains(group) => {}
                    Some(group) => targets.groups.push(Arc::clone(group)),
                }
            }
        });
        targets.groups.sort_unstable();
        targets.groups.dedup();
        (targets.plain || !targets.groups.is_empty()).then_some(targets)
    }

    /// Counts, once for all shards, that messages are gone which may have been wanted. A node that was
    /// not known before was owed nothing.
    fn miss(&self, counters: &Counters) {
        if self.known.is_none() || self.missed.swap(true, Ordering::Relaxed) {
            return;
        }
        counters.late_routes_missed(1);
        if !self.warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                peer = %self.node,
                "the peer's routes arrived too late for a complete backfill: its subscribers may \
                 miss messages published here; see mesh.late_routes_age_max and \
                 mesh.late_routes_bytes_max"
            );
        }
    }
}

/// Notices on their way from the hub to the shards.
#[derive(Debug, Default)]
pub struct Notices {
    /// How many there have been.
    count: AtomicU64,
    /// For each shard that keeps messages. A lock and not mail, and held while the router gets the routes:
    /// a shard that has planned by them finds the notice, and one that has the notice finds the routes.
    waiting: Mutex<Vec<VecDeque<Arc<Notice>>>>,
    /// For each node of which one came lately: until when its notices share a warning. Only the hub comes here.
    warned: Mutex<BTreeMap<NodeKey, (Millis, Arc<AtomicBool>)>>,
    stored: Stored,
}

impl Notices {
    fn warned_of(&self, node: NodeKey, now: Millis) -> Arc<AtomicBool> {
        let mut warned = self.warned.lock();
        warned.retain(|_, (until, _)| now < *until);
        Arc::clone(&warned.entry(node).or_insert_with(|| (now + WARNED_FOR, Arc::default())).1)
    }
}

impl NodeShared {
    /// Gives late routes to the router and to the shards; whether those have something to do.
    pub(crate) fn add_late_routes(&self, late: LateRoutes, now: Now, batch: &mut Batch) -> bool {
        let (LateRoutes { origin, known, routes }, timeline) = (late, self.backfill_timeline(now));
        let routes = routes.into_iter().map(|(filter, since)| (filter, timeline.of_route(since)));
        let late = TimedRoutes { origin, known, routes: routes.collect() };
        let warned = self.late.warned_of(origin, now.mono);
        let Some(notice) = Notice::of(&late, self, warned).map(Arc::new) else { return false };
        if notice.is_stored {
            self.store_notice(&late, &notice, batch);
        }
        let filters: Vec<&str> = late.routes.iter().map(|(filter, _)| filter.as_str()).collect();
        let mut waiting = self.late.waiting.lock();
        self.late.count.fetch_add(1, Ordering::Release);
        for of_shard in waiting.iter_mut() {
            if of_shard.len() >= NOTICES_MAX || filters.len() >= LATE_ROUTES_MAX {
                notice.miss(&self.counters);
            }
            if of_shard.len() < NOTICES_MAX {
                of_shard.push_back(Arc::clone(&notice));
            }
        }
        self.router.set_remote(late.origin, &filters, &[]);
        !waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_warned_of_once_a_minute() {
        let notices = Notices::default();
        let is_said = |node, secs: u64| {
            !notices.warned_of(NodeKey(node), Millis(secs * 1_000)).swap(true, Ordering::Relaxed)
        };
        let said = [(1, 0), (1, 0), (2, 1), (1, 59), (1, 60)].map(|(node, at)| is_said(node, at));
        assert_eq!(said, [true, false, true, false, true]);
    }
}
