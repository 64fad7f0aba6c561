//! Plans the backfill for routes that arrive after their messages ([`late`](crate::late)).

use std::sync::Arc;

use smallvec::SmallVec;
use verge_broker_types::message::message_to_record;
use verge_broker_types::scope::Scope;
use verge_model::{Extent, Mutation, Now, Reach};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;
use verge_storage::record::MessageRecord;

use super::Planner;
use crate::late::recent::{Kept, Recent};
use crate::late::{LateWindow, Notice};
use crate::record::ForwardRecord;
use crate::router::narrow::Whence;
use crate::router::{ForwardTargets, RemoteMatch};
use crate::rules::Interest;
use crate::shard::api::ShardConfig;
use crate::shared::NodeShared;
use crate::topics::Topic;
use crate::unrouted::UnroutedLog;

impl Planner {
    /// The planner of a shard: in a mesh it keeps what it lately accepted.
    pub(crate) fn of_shard(config: &ShardConfig, shared: &Arc<NodeShared>) -> Self {
        let LateWindow { age_max, bytes_max } = config.terms.late_window;
        let window = LateWindow { age_max, bytes_max: bytes_max / usize::from(config.count) };
        let keeps = config.mesh && !age_max.is_zero() && bytes_max > 0;
        let recent =
            keeps.then(|| Box::new(Recent::of_shard(window, config.index.0, config.count, shared)));
        let unrouted = config.mesh.then(|| {
            let (shard, shards) = (config.index.0, config.count);
            Box::new(UnroutedLog::restore(shard, shards, shared.store(), &shared.unrouted))
        });
        Self { recent, unrouted, ..Self::new(Arc::clone(shared)) }
    }

    /// The planner of a hub: a server keeps what it lately routed for its leaves.
    pub(crate) fn of_hub(shared: &Arc<NodeShared>) -> Self {
        let recent = shared
            .leaves
            .is_server()
            .then(|| Box::new(Recent::in_memory(LateWindow::default(), shared)));
        Self { recent, ..Self::new(Arc::clone(shared)) }
    }

    /// Whether such a message is kept for routes that come late.
    #[inline]
    pub(crate) fn keeps(&self, topic: &Topic, qos: QoS) -> bool {
        self.recent.is_some()
            && qos != QoS::AtMostOnce
            && topic.rules.scope != Scope::Node
            && !self.shared.leaves.is_leaf()
    }

    /// Whether it is also stored for them, because the node is cut off.
    #[inline]
    pub(crate) fn stores_for_backfill(&self, topic: &Topic, qos: QoS) -> bool {
        self.recent.as_ref().is_some_and(|recent| recent.stores(&self.shared))
            && self.keeps(topic, qos)
    }

    /// Adds the groups and work queues of this node that get a message to this topic.
    #[inline]
    pub(super) fn add_local_groups(
        &self,
        topic: &Topic,
        message: &Message,
        groups: &mut Vec<Arc<str>>,
    ) {
        for group in topic.matches.locals.iter().filter_map(|found| found.share.as_ref()) {
            groups.push(group.shared_text());
        }
        if topic.interest == Interest::Stores && self.shared.work.is_on() {
            let queues = self.shared.work.of_topic(message.topic.as_str());
            groups.extend(queues.iter().map(|queue| queue.share_group.shared_text()));
        }
    }

    /// A message that is about to be forwarded, with all who get it. `groups` have had it before.
    #[inline]
    pub(crate) fn kept(
        &self,
        topic: &Topic,
        message: &Arc<Message>,
        extent: Extent,
        mut groups: Vec<Arc<str>>,
        now: Now,
    ) -> Kept {
        let mut sent = SmallVec::new();
        self.add_local_groups(topic, message, &mut groups);
        for RemoteMatch { node, targets, .. } in &topic.matches.remotes {
            if targets.plain && !Mutation::MadeUpThoughSent.is_on() {
                sent.push(*node);
            }
            if !targets.groups.is_empty() {
                groups.extend_from_slice(&targets.groups);
            }
        }
        let at = self.shared.backfill_timeline(now).moment(now.mono);
        Kept { message: Arc::clone(message), extent, at, sent, groups }
    }

    /// Keeps it. Routes that its topic was matched with may have come late: what is older goes first
    /// then. Returns whether that put rows into `batch`.
    #[inline]
    pub(crate) fn keep_recent(&mut self, kept: Kept, now: Now, batch: &mut Batch) -> bool {
        let Some(recent) = &mut self.recent else { return false };
        let is_stored = recent.keep(kept, &self.shared, now, batch);
        recent.take_notices(&self.shared, now) && self.make_up(now, batch) || is_stored
    }

    /// Forwards the next of what late routes want; whether that put rows into `batch`.
    pub(crate) fn make_up(&mut self, now: Now, batch: &mut Batch) -> bool {
        let Some(mut recent) = self.recent.take() else { return false };
        recent.take_notices(&self.shared, now);
        let send = |notice: &_, kept: &_, batch: &mut _| self.send_late(notice, kept, now, batch);
        let sent = recent.step(&self.shared, now, batch, send);
        let counters = &self.shared.counters;
        counters.forwarded(sent);
        counters.late_routes_made_up(sent);
        self.recent = Some(recent);
        sent > 0
    }

    /// Appends a message to the log of a node, if its late routes want it. Returns for whom.
    fn send_late(
        &self,
        notice: &Notice,
        kept: &Kept,
        now: Now,
        batch: &mut Batch,
    ) -> Option<ForwardTargets> {
        let Kept { message, extent, .. } = kept;
        let places = &self.shared.places;
        let area = || places.area_of_message(message, extent.position);
        let targets = notice.owed(kept, &Whence::of_area(&|| true, &area, places))?;
        let is_concerned = |area| places.serves(notice.node, area) || !targets.groups.is_empty();
        if !self.warning_in(message).is_none_or(is_concerned)
            || self.shared.own_clock.is_expired(message, now)
            || !self.within(message, *extent).holds(notice.node, false)
        {
            return None;
        }
        // The value was spread when it was accepted, and a group is not sent it as retained.
        let retain = message.retain && targets.plain;
        let record = ForwardRecord {
            targets,
            message: MessageRecord { retain, ..message_to_record(message) },
            extent: Extent { reach: if retain { extent.reach } else { Reach::Mesh }, ..*extent },
            crosses: false,
            routes: Some(notice.known.unwrap_or_default()),
        };
        batch.append_forward(notice.node, message.class, record.encode());
        Some(record.targets)
    }
}
