//! Plans the messages that a node accepts [before it knows its mesh's routes](crate::unrouted).

use std::sync::Arc;

use verge_broker_types::message::message_to_record;
use verge_broker_types::scope::Scope;
use verge_model::{Extent, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{QoS, TopicFilter};
use verge_storage::Batch;

use super::{Plan, Planner};
use crate::leaves::{Onward, Upward, drop_served};
use crate::ledger::Qos0Drop;
use crate::record::message_from_afar;
use crate::router::presence::Presence;
use crate::router::{Match, Matches};
use crate::topics::Topic;
use crate::unrouted::{Row, UnroutedLog};

/// The recipients of a message that is kept back.
pub(super) struct Split {
    pub(super) now: Matches,
    /// Members of groups that have no connected one here. The choice is made again with the replay.
    pub(super) offline: Vec<Match>,
}

impl Planner {
    /// Whether such a message is kept to be routed later: by this node, or by a leaf's server.
    #[inline]
    pub(crate) fn defers(&self, topic: &Topic, qos: QoS) -> bool {
        let shared = &self.shared;
        self.unrouted.is_some()
            && shared.leaves.is_leaf()
            && qos != QoS::AtMostOnce
            && may_leave(topic)
            || self.keeps_back(topic, qos)
    }

    /// Whether this node does that.
    #[inline]
    pub(super) fn keeps_back(&self, topic: &Topic, qos: QoS) -> bool {
        let is_open = |log: &UnroutedLog| match qos {
            QoS::AtMostOnce => self.shared.leaves.holds_qos0() || !self.held_qos0.is_empty(),
            QoS::AtLeastOnce | QoS::ExactlyOnce => log.is_open(&self.shared.unrouted),
        };
        self.unrouted.as_deref().is_some_and(is_open) && may_leave(topic)
    }

    /// A unit that is changing cannot tell whether a group has a connected member elsewhere.
    #[cold]
    pub(super) fn split_offline_groups(&self, topic: &Topic) -> Option<Split> {
        let is_offline = |found: &Match| {
            let presence = |group: &TopicFilter| self.shared.router.presence(group.as_str());
            found.share.as_deref().and_then(presence) == Some(Presence::Offline)
        };
        let locals = topic.matches.locals.iter().filter(|_| self.shared.leaves.is_changing());
        let offline = Vec::from_iter(locals.filter(|found| is_offline(found)).cloned());
        (!offline.is_empty()).then(|| {
            let mut now = topic.matches.clone();
            now.locals.retain(|found| !offline.iter().any(|it| it.share == found.share));
            Split { now, offline }
        })
    }

    /// Keeps a message that has been planned for this node, but for `offline`. Returns false if it must be forwarded after all.
    #[cold]
    pub(super) fn defer(
        &mut self,
        topic: &Topic,
        message: &Message,
        extent: Extent,
        offline: &[Match],
        batch: &mut Batch,
    ) -> bool {
        let mut groups = Vec::new();
        self.add_local_groups(topic, message, &mut groups);
        for group in offline.iter().filter_map(|found| found.share.as_deref()) {
            // A work queue of that name has the message, and is listed again.
            let at = groups.iter().position(|served| &**served == group.as_str());
            at.map(|at| groups.remove(at));
        }
        let served = self.served_among(&topic.matches.locals);
        // Warnings are replicated records, and repair brings them.
        let Some(log) = self.unrouted.as_mut().filter(|_| self.attachment.is_none()) else {
            return false;
        };
        let (locals, shared) = (&topic.matches.locals, &self.shared);
        let plain = locals.iter().filter(|found| found.share.is_none());
        let sessions = plain.map(|found| found.session.0).collect();
        let row = Row { message: message_to_record(message), extent, sessions, groups, served };
        if message.qos == QoS::AtMostOnce {
            if !self.held_qos0.add(row) {
                shared.counters.dropped_qos0_for(Qos0Drop::Unlinked, message.class, 1);
            }
            return true;
        }
        log.add(&row, shared.next_queue_seq(), &shared.unrouted, batch)
    }

    /// Plans a stored message for all who have not had it: other nodes, work queues, groups, and sessions
    /// that have come here with a subscription to it.
    pub(crate) fn plan_unrouted(&mut self, row: Row, now: Now, batch: &mut Batch) -> Plan {
        let Row { message, extent, sessions, mut groups, served } = row;
        let shared = Arc::clone(&self.shared);
        let message = match message_from_afar(message, shared.next_message_id()) {
            Ok(message) if shared.own_clock.is_expired(&message, now) => return Plan::default(),
            Ok(message) => message,
            Err(error) => {
                tracing::error!(%error, "an unrouted message is damaged");
                return Plan::default();
            }
        };
        let name = message.topic.as_str();
        let is_served = |group: &str| groups.iter().any(|served| &**served == group);
        // That stays open until a change is over, and later messages may be queued here already.
        let is_left_to_older_segment =
            |no| shared.leaves.is_changing() && shared.arrivals.is_bringing(no, name);
        let is_due = |found: &Match| match &found.share {
            Some(group) => !is_served(group.as_str()),
            None => {
                !sessions.contains(&found.session.0)
                    && shared.arrivals.brought_along(found.session, name)
                    && !is_left_to_older_segment(found.session)
            }
        };
        let client = || shared.places.area_of_message(&message, extent.position);
        let topic = self.topic(name, &message.publisher, client);
        let mut matches = topic.matches.clone();
        matches.locals.retain(is_due);
        matches.remotes.retain(|remote| {
            remote.targets.groups.retain(|group| !is_served(group));
            remote.targets.plain || !remote.targets.groups.is_empty()
        });
        let mut plan = self.plan_matches(&matches, &message, None, now, batch);
        if message.retain && !matches.locals.is_empty() {
            let is_due = |no| matches.locals.iter().any(|found| found.session == no);
            self.follow_with_kept(&message, is_due, now, batch, &mut plan);
        }
        // A session may have left, and come back as another.
        let mut onward = Onward { served, ..Onward::default() };
        drop_served(&shared, &onward, &mut plan, batch);
        let mut queues = shared.work.of_topic(name);
        queues.retain(|queue| !is_served(queue.share_group.as_str()));
        self.collector.collect((&message, &queues), (&shared, now), batch, &mut plan);
        if shared.leaves.is_leaf() {
            onward.served.extend(self.served_among(&matches.locals));
            onward.served.sort_unstable();
            self.add_local_groups(&topic, &message, &mut groups);
            onward.upward = Some(Upward { accepted: None, groups });
            self.append_upward(&message, extent, onward, batch, &mut plan);
        } else {
            if self.keeps(&topic, message.qos) {
                let kept = self.kept(&topic, &message, extent, groups, now);
                plan.stored |= self.keep_recent(kept, now, batch);
            }
            self.onward = Some(Box::new(onward));
            self.forward(&matches, &message, extent, batch, &mut plan);
            self.onward = None;
            self.spread_retained(&matches, &message, extent, batch, &mut plan);
        }
        self.keep(topic);
        plan
    }
}

#[inline]
fn may_leave(topic: &Topic) -> bool {
    topic.rules.scope != Scope::Node
}
