//! Plans a [leaf](crate::leaves)'s message: at the leaf for its server, and there for all other nodes.

use std::sync::Arc;

use verge_broker_types::message::message_to_record;
use verge_mesh_proto::regions::BEYOND;
use verge_model::{Extent, NodeKey, Now, Reach};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{QoS, TopicFilter};
use verge_storage::Batch;
use verge_warnings::record::Record;

use super::select::{Kind, Offer};
use super::{MovedMessage, Plan, Planner};
use crate::late::recent::Kept;
use crate::leaves::{Onward, Served, Upward};
use crate::record::ForwardRecord;
use crate::router::parts::FilterParts;
use crate::router::{Audience, ForwardTargets, Match, Origin};
use crate::topics::Topic;

/// A message that a leaf has sent to this server.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FromLeaf<'a> {
    pub(crate) leaf: NodeKey,
    pub(crate) message: &'a Arc<Message>,
    pub(crate) extent: Extent,
    pub(crate) upward: &'a Upward,
}

impl Planner {
    /// Gives the leaf's servers one copy of a message that has been planned for its own sessions.
    pub(super) fn send_upward(
        &mut self,
        topic: &Topic,
        message: &Arc<Message>,
        extent: Extent,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let is_unwanted = topic.matches.remotes.is_empty()
            && message.qos == QoS::AtMostOnce
            && !message.retain
            && self.attachment.is_none();
        if extent.reach == Reach::Node || is_unwanted {
            return;
        }
        let mut upward =
            Upward { accepted: message.retain.then_some(now.mono), groups: Vec::new() };
        self.add_local_groups(topic, message, &mut upward.groups);
        let locals = if message.qos == QoS::AtMostOnce { &[][..] } else { &topic.matches.locals };
        let served = self.served_among(locals);
        let onward = Onward { served, upward: Some(upward), ..Onward::default() };
        self.append_upward(message, extent, onward, batch, plan);
    }

    /// The sorted names of the sessions among these that may have moved when the message is routed.
    pub(super) fn served_among(&self, locals: &[Match]) -> Vec<Served> {
        let name = |found: &Match| self.shared.leaves.names.served(found.session, found.durable);
        let mut served =
            Vec::from_iter(locals.iter().filter(|it| it.share.is_none()).filter_map(name));
        served.sort_unstable();
        served.dedup();
        served
    }

    pub(super) fn append_upward(
        &mut self,
        message: &Arc<Message>,
        extent: Extent,
        onward: Onward,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let record = ForwardRecord {
            targets: ForwardTargets { plain: true, ..ForwardTargets::default() },
            message: message_to_record(message),
            extent,
            crosses: true,
            routes: None,
        };
        self.onward = Some(Box::new(onward));
        self.send(BEYOND, message, &record, batch, plan);
        self.onward = None;
    }

    /// Routes a leaf's message to groups, work queues and other nodes. This node's other subscribers have it
    /// like any forwarded message.
    pub(crate) fn route_for_leaf(
        &mut self,
        from: FromLeaf<'_>,
        version: Option<Record>,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let FromLeaf { leaf, message, mut extent, upward } = from;
        let shared = Arc::clone(&self.shared);
        // Other leaves do not know where this one stands.
        extent.position = extent.position.or_else(|| shared.places.position_of(leaf));
        self.find(message, leaf, Origin::Here, extent, Audience::Nobody);
        let mut matches = std::mem::take(&mut self.matches);
        let is_notice = self.onward.as_ref().is_some_and(|onward| onward.lost > 0);
        // No group is told of losses.
        let is_served =
            |group: &str| is_notice || upward.groups.iter().any(|served| &**served == group);
        let is_due = |group: &TopicFilter| {
            !is_served(group.as_str()) && !FilterParts::of(group.as_str()).is_local()
        };
        matches.locals.retain(|found| found.share.as_deref().is_some_and(is_due));
        matches.remotes.retain(|remote| {
            remote.targets.groups.retain(|group| !is_served(group));
            remote.targets.plain &= remote.node != leaf;
            remote.targets.plain || !remote.targets.groups.is_empty()
        });
        self.deliver(
            matches.locals.iter(),
            &Offer::new(message, &matches, Kind::Live),
            now,
            batch,
            plan,
        );
        let mut queues = shared.work.of_topic(message.topic.as_str());
        queues.retain(|queue| !is_served(queue.share_group.as_str()));
        self.collector.collect((message, &queues), (&shared, now), batch, plan);
        if message.qos != QoS::AtMostOnce && !is_notice {
            let plain = matches.remotes.iter().filter(|remote| remote.targets.plain);
            let sent = plain.map(|remote| remote.node).chain([leaf]).collect();
            let here = matches.locals.iter().filter_map(|found| found.share.as_deref());
            let here = here.chain(queues.iter().map(|queue| &queue.share_group));
            let elsewhere = matches.remotes.iter().flat_map(|remote| &remote.targets.groups);
            let groups = upward.groups.iter().chain(elsewhere).cloned();
            let groups = groups.chain(here.map(TopicFilter::shared_text)).collect();
            let at = self.shared.backfill_timeline(now).moment(now.mono);
            let kept = Kept { message: Arc::clone(message), extent, at, sent, groups };
            plan.stored |= self.keep_recent(kept, now, batch);
        }
        plan.recipients += matches.locals.len() + matches.remotes.len() + queues.len();
        self.attachment = version.map(|version| self.attachment_of(version, true));
        self.forward(&matches, message, extent, batch, plan);
        self.spread_retained(&matches, message, extent, batch, plan);
        self.send_owed(message, extent, batch, plan);
        self.matches = matches;
    }

    /// Whether the scope of a message, and the area of a warning, let it go to a neighbour.
    pub(crate) fn may_lend(&self, message: &Message, extent: Extent, to: NodeKey) -> bool {
        self.within(message, extent).holds(to, false)
            && self.warning_in(message).is_none_or(|area| self.shared.places.serves(to, area))
    }

    /// Finds members for the groups to which a leaf has returned a message.
    pub(crate) fn reassign_for_leaf(
        &self,
        from: FromLeaf<'_>,
        targets: &ForwardTargets,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        let mut plan = Plan::default();
        for group in
            targets.groups.iter().filter_map(|name| TopicFilter::try_from(Arc::clone(name)).ok())
        {
            let moved = [&[from.leaf][..], &[]].into_iter().find_map(|not| {
                let message =
                    MovedMessage { message: from.message, group: &group, hops: targets.hops, not };
                self.give_other(message, false, now, batch)
            });
            match moved {
                Some(moved) => plan.take(moved),
                None => self.shared.counters.share_unserved(1),
            }
        }
        plan
    }
}
