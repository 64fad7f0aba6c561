//! Plans everything that one message causes at this node.
//!
//! The planner asks the router for the topic's recipients: sessions on any shard, other nodes and
//! shared-subscription groups. It adds to the turn's batch the message, a queue row per durable
//! session, a record in each node's forward log, the received packet id (QoS 2), the retained
//! message and the outbox entry of an uplink.
//!
//! A message is accepted once, where its PUBLISH arrived or a peer forwarded it to, and the plan
//! covers all shards. The rows of every pending delivery go into the acceptor's batch, whichever
//! shard serves the session. They become durable together or not at all, so one acknowledgement
//! covers them all.

mod announce;
mod collect;
mod forward;
mod groups;
mod late;
mod retained;
mod select;
mod unrouted;
mod upward;
mod v2x;

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_broker_types::scope::Scope;
use verge_model::{Circle, Class, ClientId, Extent, NodeKey, Now};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Stored;
use verge_storage::Batch;
use verge_storage::key::LANE_OWN;
use verge_storage::record::OutboxRecord;

pub(crate) use self::groups::{Moved, MovedMessage};
use self::retained::SentEarly;
use self::select::{Kind, Offer};
pub(crate) use self::upward::FromLeaf;
use crate::admission::Admitted;
use crate::debts::{put_delivery, put_message};
use crate::late::recent::Recent;
use crate::leaves::Onward;
use crate::retained::RetainedValue;
use crate::router::narrow::Whence;
use crate::router::{Audience, Match, Matches, Origin};
use crate::rules::Interest;
use crate::rules::input::Events;
use crate::shard::api::Delivery;
use crate::shared::NodeShared;
use crate::topic_policy::RuleOutcome;
use crate::topics::{Topic, Topics};
use crate::unrouted::{HeldQos0, UnroutedLog};

/// Deliveries of one message, by shard. Most messages have one; more room would be moved with it at
/// every step.
pub type Deliveries = SmallVec<[(ShardIndex, Delivery); 1]>;

/// What a plan came to.
#[derive(Debug, Default)]
pub struct Plan {
    /// What each session gets. Hand it out when the batch is durable.
    pub deliveries: Deliveries,
    /// Copies for other nodes that no disk holds: a message of QoS 0, encoded as a
    /// [`ForwardRecord`](crate::record::ForwardRecord).
    pub transients: Vec<(NodeKey, Class, Bytes)>,
    /// Whether the batch holds rows for this message.
    pub stored: bool,
    /// Sessions and nodes that get the message.
    pub recipients: usize,
}

/// Plans messages. Each thread has its own, for the memory it re-uses.
#[derive(Debug)]
pub struct Planner {
    shared: Arc<NodeShared>,
    topics: Topics,
    /// Whom a forwarded message is for.
    matches: Matches,
    sent_early: SentEarly,
    pub(crate) collector: collect::Collector,
    /// Set while a V2X message with a new version is planned.
    attachment: Option<Box<v2x::Attachment>>,
    /// Set while a message of a leaf is planned.
    pub(crate) onward: Option<Box<Onward>>,
    /// What it lately accepted, if that is kept.
    pub(crate) recent: Option<Box<Recent>>,
    /// Only a shard in a mesh has one.
    pub(crate) unrouted: Option<Box<UnroutedLog>>,
    pub(crate) held_qos0: HeldQos0,
    /// A lock only because planning takes `&self`.
    withheld: parking_lot::Mutex<Events>,
}

impl Planner {
    /// A planner of this node.
    #[must_use]
    pub fn new(shared: Arc<NodeShared>) -> Self {
        Self {
            shared,
            topics: Topics::new(),
            matches: Matches::default(),
            sent_early: SentEarly::default(),
            collector: <_>::default(),
            attachment: None,
            onward: None,
            recent: None,
            unrouted: None,
            held_qos0: HeldQos0::default(),
            withheld: <_>::default(),
        }
    }

    /// Plans `message`: puts rows for everything owed into `batch`.
    pub fn plan(
        &mut self,
        message: &Arc<Message>,
        origin: Origin<'_>,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        if origin == Origin::Here {
            let shared = Arc::clone(&self.shared);
            let client = || shared.places.area_of_message(message, None);
            let topic = self.topic(message.topic.as_str(), &message.publisher, client);
            let extent = Extent { reach: topic.rules.scope.into(), position: None };
            let plan = self.plan_accepted(&topic, message, extent, None, now, batch);
            self.keep(topic);
            return plan;
        }
        self.plan_from(message, origin, Extent::default(), now, batch)
    }

    /// As [`plan`](Self::plan), for a message that came from another node, which says how far it
    /// goes.
    pub(crate) fn plan_from(
        &mut self,
        message: &Arc<Message>,
        origin: Origin<'_>,
        extent: Extent,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        self.plan_forwarded(message, origin, extent, false, now, batch)
    }

    /// As [`plan_from`](Self::plan_from). `again`: it was planned before, and that was not stored.
    pub(crate) fn plan_forwarded(
        &mut self,
        message: &Arc<Message>,
        origin: Origin<'_>,
        extent: Extent,
        again: bool,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        let name = message.topic.as_str();
        let stored = if message.retain {
            self.retain_and_match(message, origin, extent, again, now, batch)
        } else {
            self.find(message, message.id.node, origin, extent, Audience::All);
            false
        };
        let mut plan = self.plan_matches(&self.matches, message, None, now, batch);
        plan.stored |= stored;
        match origin {
            Origin::Here => {}
            Origin::Node => {
                self.uplink(&self.shared.rules.for_topic(name), message, now, batch, &mut plan)
            }
            Origin::Forwarded(targets) | Origin::Leaving(targets) | Origin::Entering(targets) => {
                if self.matches.groups_unserved > 0 {
                    self.pass_on(message, targets, now, batch, &mut plan);
                }
                self.forward(&self.matches, message, extent, batch, &mut plan);
            }
        }
        plan
    }

    /// Finds who gets a message that `node` accepted, into `self.matches`.
    fn find(
        &mut self,
        message: &Message,
        node: NodeKey,
        origin: Origin<'_>,
        extent: Extent,
        audience: Audience,
    ) {
        let places = &self.shared.places;
        let in_region = || places.in_region(node);
        let known = || extent.position.or_else(|| places.position_of(node));
        let area = || places.area_of_message(message, known());
        let whence = Whence::of_area(&in_region, &area, places);
        let (topic, publisher) = (message.topic.as_str(), &message.publisher);
        self.matches.audience = audience;
        self.shared.router.matches_from(topic, origin, publisher, &whence, &mut self.matches);
        self.matches.audience = Audience::All;
    }

    /// What a message to this topic causes, published where `client` says; to be given back with
    /// [`keep`](Self::keep).
    pub(crate) fn topic(
        &mut self,
        name: &str,
        publisher: &ClientId,
        client: impl Fn() -> Option<Circle>,
    ) -> Box<Topic> {
        self.topics.take(name, publisher, client, &self.shared)
    }

    /// A topic as it was kept, if no subscription has changed since; to be given back as well.
    pub(crate) fn known_topic(&mut self, name: &str) -> Option<Box<Topic>> {
        self.topics.take_known(name, &self.shared)
    }

    /// Keeps a topic for its next message.
    #[inline(always)]
    pub(crate) fn keep(&mut self, topic: Box<Topic>) {
        self.topics.keep(topic);
    }

    /// Plans a message that this node accepts from its publisher; sessions of the shard `served`
    /// have been sent it already.
    pub(crate) fn plan_accepted(
        &mut self,
        topic: &Topic,
        message: &Arc<Message>,
        extent: Extent,
        served: Option<ShardIndex>,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        let stored = message.retain && self.retain(message, extent, now, batch);
        // A client of another shard may have subscribed, and been sent the old value, since `topic`
        // was matched.
        let matched_again = (message.retain && !topic.is_current(&self.shared)).then(|| {
            let client = || self.shared.places.area_of_message(message, extent.position);
            self.topics.take(message.topic.as_str(), &message.publisher, client, &self.shared)
        });
        let topic = matched_again.as_deref().unwrap_or(topic);
        let is_kept_back = self.keeps_back(topic, message.qos);
        let split = if is_kept_back { self.split_offline_groups(topic) } else { None };
        let now_served = split.as_ref().map_or(&topic.matches, |split| &split.now);
        let mut plan = self.plan_matches(now_served, message, served, now, batch);
        plan.stored |= stored;
        if message.retain && !stored && message.properties.writer().is_some() {
            self.follow_with_kept(message, |_| true, now, batch, &mut plan);
        }
        let offline = split.as_ref().map_or(&[][..], |split| &split.offline);
        let is_deferred = is_kept_back && self.defer(topic, message, extent, offline, batch);
        if !is_deferred && !offline.is_empty() {
            self.deliver(
                offline.iter(),
                &Offer::new(message, &topic.matches, Kind::Live),
                now,
                batch,
                &mut plan,
            );
        }
        if is_deferred {
            plan.stored |= message.qos != QoS::AtMostOnce;
            // It is too early to say that nobody wants it.
            plan.recipients += 1;
        } else if self.shared.leaves.is_leaf() {
            self.send_upward(topic, message, extent, now, batch, &mut plan);
        } else {
            if self.keeps(topic, message.qos) {
                let kept = self.kept(topic, message, extent, Vec::new(), now);
                plan.stored |= self.keep_recent(kept, now, batch);
            }
            let matches = &topic.matches;
            if topic.rules.scope != Scope::Node && (message.retain || !matches.remotes.is_empty()) {
                self.forward(matches, message, extent, batch, &mut plan);
                self.spread_retained(matches, message, extent, batch, &mut plan);
            }
        }
        self.uplink(&topic.rules, message, now, batch, &mut plan);
        if topic.interest == Interest::Stores {
            if self.shared.work.is_on() {
                let queues = self.shared.work.of_topic(message.topic.as_str());
                self.collector.collect((message, &queues), (&self.shared, now), batch, &mut plan);
            }
            if self.shared.things.is_on() {
                self.collector.collect_request(message, (&self.shared, now), batch, &mut plan);
            }
        }
        plan
    }

    fn uplink(
        &self,
        rules: &RuleOutcome,
        message: &Message,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        for stream in rules.uplinks {
            if self.shared.sql.stoppage.has_stream(*stream) && message.qos == QoS::AtMostOnce {
                self.shared.counters.refused_storage(1);
                continue;
            }
            batch.append_outbox(*stream, &outbox_record(message, now));
            self.shared.counters.uplink_selected(1);
            plan.stored = true;
        }
    }

    /// Plans a message of the node itself, for subscribers of this node. If it is to be retained it
    /// is kept in memory only.
    pub(crate) fn plan_own(
        &mut self,
        _: Admitted,
        message: &Arc<Message>,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        let mut plan = Plan::default();
        let (topic, publisher) = (message.topic.as_str(), &message.publisher);
        if message.retain {
            let (stamp, node, name) = (message.stamp, message.id.node, &message.topic);
            let (message, extent) = (Some(Arc::clone(message)), Extent::default());
            let value = RetainedValue { stamp, node, message, extent };
            self.shared.retained.apply(name, value);
        }
        self.shared.router.matches(topic, Origin::Node, publisher, &mut self.matches);
        plan.recipients = self.matches.locals.len();
        self.deliver(
            self.matches.locals.iter(),
            &Offer::new(message, &self.matches, Kind::Live),
            now,
            batch,
            &mut plan,
        );
        plan
    }

    /// Plans a message for one session alone, if that is here and subscribes to it above QoS 0.
    pub(crate) fn plan_for_session(
        &mut self,
        session: SessionNo,
        message: &Arc<Message>,
        now: Now,
        batch: &mut Batch,
    ) -> Option<Plan> {
        let (topic, publisher) = (message.topic.as_str(), &message.publisher);
        self.shared.router.matches(topic, Origin::Node, publisher, &mut self.matches);
        let found = self.matches.locals.iter().find(|found| {
            found.session == session && found.share.is_none() && found.qos != QoS::AtMostOnce
        })?;
        let mut plan = Plan { recipients: 1, ..Plan::default() };
        self.deliver(
            std::iter::once(found),
            &Offer::new(message, &self.matches, Kind::Kept),
            now,
            batch,
            &mut plan,
        );
        Some(plan)
    }

    fn plan_matches(
        &self,
        matches: &Matches,
        message: &Arc<Message>,
        served: Option<ShardIndex>,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        let mut plan =
            Plan { recipients: matches.locals.len() + matches.remotes.len(), ..Plan::default() };
        if self.shared.spans.is_on() {
            self.shared.spans.planned(message, self.shared.node, now.wall);
        }
        let locals = matches.locals.iter().filter(|found| Some(found.shard) != served);
        self.deliver(locals, &Offer::new(message, matches, Kind::Live), now, batch, &mut plan);
        plan
    }

    fn deliver<'a>(
        &self,
        locals: impl Iterator<Item = &'a Match>,
        offer: &Offer<'_>,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let (first, message) = (plan.deliveries.len(), offer.message);
        let mut rows = 0;
        for found in locals {
            let mut delivery = if offer.selecting.is_empty() {
                self.delivery(found, message)
            } else if let Some(chosen) = self.select(found, offer, now) {
                self.delivery(&chosen, message)
            } else {
                continue;
            };
            if found.durable && delivery.qos != QoS::AtMostOnce {
                delivery.stored = Stored::Whole;
                rows += 1;
            }
            plan.deliveries.push((found.shard, delivery));
        }
        if rows == 0 {
            return;
        }
        plan.stored = true;
        let by_name = rows > 1;
        if by_name {
            put_message(message, rows, batch);
        }
        for (_, delivery) in &mut plan.deliveries[first..] {
            if by_name && delivery.stored.is_stored() {
                delivery.stored = Stored::ByName;
            }
            put_delivery(delivery, LANE_OWN, now, batch);
        }
    }

    /// What a session that matched gets, or is owed. Nothing of it is stored.
    pub(crate) fn delivery(&self, found: &Match, message: &Arc<Message>) -> Delivery {
        let qos = message.qos.min(found.qos);
        Delivery {
            session: found.session,
            // What is not owed waits in no queue.
            seq: if qos == QoS::AtMostOnce { 0 } else { self.shared.next_queue_seq() },
            message: Arc::clone(message),
            qos,
            // "the Server MUST set the RETAIN flag to 0 when forwarding" [MQTT-3.3.1-12]
            retain: message.retain && found.retain_as_published,
            subscription_ids: found.subscription_ids.clone(),
            tag: found.tag,
            stored: Stored::Nowhere,
            share: found.share.clone(),
        }
    }
}

fn outbox_record(message: &Message, now: Now) -> OutboxRecord {
    OutboxRecord {
        id: message.id,
        // A stamp may be ahead of the clock.
        published_at: message.stamp.wall().min(now.wall),
        client_id: message.publisher.clone(),
        topic: message.topic.as_str().into(),
        qos: message.qos.bits(),
        payload: message.payload.clone(),
    }
}
