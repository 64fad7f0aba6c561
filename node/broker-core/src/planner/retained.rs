//! Plans retained messages. Stamps decide which value a node keeps, never whether a publication at
//! QoS 1 or 2 is delivered.
//!
//! The accepting node sends a retained message to every peer in its scope. The copy is *addressed* if
//! the sender knew a matching route of that peer. A value can reach a node before its addressed copy:
//! by repair, or directly from another region while the addressed copy passes a relay.
//!
//! | the copy | is sent to |
//! |---|---|
//! | not addressed, or learnt by repair | if it is newer, subscriptions that want retained messages |
//! | addressed, after the first row | the other subscriptions |
//! | addressed, at QoS 0, and older than the kept value | nobody |
//! | any other addressed copy | every matching subscription |
//!
//! After an older value, the hub [sends the kept one again](crate::hub::restate).
//!
//! A subscription with Retain Handling 2 gets only addressed copies, because any other may predate
//! it. Members of groups get every message that the sender chose them for.
//!
//! The value is always kept *before* subscribers are matched, and a SUBSCRIBE reads values *after* it
//! is routed. So when the two race, at least one of them sends the new value.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::Arc;

use rustc_hash::FxBuildHasher;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::message_to_record;
use verge_model::{Extent, Hlc, NodeKey, Now, Reach};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;
use verge_storage::record::RetainedRecord;

use super::select::{Kind, Offer};
use super::{Plan, Planner};
use crate::record::ForwardRecord;
use crate::retained::RetainedValue;
use crate::router::{Audience, ForwardTargets, Match, Matches, Origin};

/// Every subscription outside groups.
pub(super) static PLAIN: ForwardTargets =
    ForwardTargets { plain: true, groups: Vec::new(), hops: 0 };

/// Most values that are remembered as [`SentEarly`].
const SENT_EARLY_MAX: usize = 65_536;

/// Values that subscribers were sent ahead of their addressed copies, which may never come.
///
/// It is in memory only. If a value is forgotten, its addressed copy is delivered a second time.
#[derive(Debug, Default)]
pub(super) struct SentEarly(BTreeSet<(Hlc, NodeKey, u64)>);

impl SentEarly {
    fn key(topic: &str, (stamp, node): (Hlc, NodeKey)) -> (Hlc, NodeKey, u64) {
        (stamp, node, FxBuildHasher.hash_one(topic))
    }

    fn insert(&mut self, topic: &str, version: (Hlc, NodeKey)) {
        if self.0.len() >= SENT_EARLY_MAX {
            self.0.pop_first();
        }
        self.0.insert(Self::key(topic, version));
    }

    fn contains(&self, topic: &str, version: (Hlc, NodeKey)) -> bool {
        self.0.contains(&Self::key(topic, version))
    }

    fn remove(&mut self, topic: &str, version: (Hlc, NodeKey)) -> bool {
        self.0.remove(&Self::key(topic, version))
    }
}

impl Planner {
    /// Whether a subscription here matches a value that repair found. `message` stands for the value.
    pub(crate) fn is_subscribed(&mut self, message: &Message, value: &RetainedValue) -> bool {
        self.find(message, value.node, Origin::Forwarded(&PLAIN), value.extent, Audience::All);
        !self.matches.locals.is_empty()
    }

    /// Plans `message` for a value that repair found, and that is kept now.
    pub(crate) fn plan_learnt(
        &mut self,
        message: &Arc<Message>,
        value: &RetainedValue,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        self.find_early(message, value.node, Origin::Forwarded(&PLAIN), value.extent);
        let recipients = self.matches.locals.len() + self.matches.remotes.len();
        let (offer, mut plan) = (
            Offer::new(message, &self.matches, Kind::Kept),
            Plan { recipients, ..Plan::default() },
        );
        self.deliver(self.matches.locals.iter(), &offer, now, batch, &mut plan);
        plan
    }

    /// The same at a leaf. The sessions in `waiting` get it as the retained message of their SUBSCRIBE, and
    /// those that are moving here have it from the node that they leave.
    pub(crate) fn plan_fetched(
        &mut self,
        message: &Arc<Message>,
        value: &RetainedValue,
        waiting: &BTreeSet<SessionNo>,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        self.find_early(message, value.node, Origin::Forwarded(&PLAIN), value.extent);
        let (topic, mut plan) = (message.topic.as_str(), Plan::default());
        let is_new =
            |found: &Match| waiting.contains(&found.session) && !message.payload.is_empty();
        let (mut new, mut others): (Vec<_>, Vec<_>) =
            self.matches.locals.iter().cloned().partition(is_new);
        let is_arriving =
            |found: &mut Match| self.shared.arrivals.is_bringing(found.session, topic);
        if others.extract_if(.., is_arriving).count() > 0 {
            self.forget_early(topic, value);
        }
        self.deliver(
            others.iter(),
            &Offer::new(message, &self.matches, Kind::Kept),
            now,
            batch,
            &mut plan,
        );
        new.iter_mut().for_each(|found| found.retain_as_published = true);
        let replayed = value.restatement(&message.topic, message.qos, &self.shared, now.wall);
        self.deliver(
            new.iter(),
            &Offer::new(&replayed, &self.matches, Kind::Retained),
            now,
            batch,
            &mut plan,
        );
        plan
    }

    /// The nodes of this region whose routes match a value. `message` stands for it.
    pub(crate) fn nodes_wanting(
        &mut self,
        message: &Message,
        value: &RetainedValue,
    ) -> BTreeSet<NodeKey> {
        self.find(message, value.node, Origin::Entering(&PLAIN), value.extent, Audience::Nobody);
        self.matches.remotes.iter().map(|remote| remote.node).collect()
    }

    /// Some subscriber was not sent such a value after all, so its addressed copy must reach everybody.
    pub(crate) fn forget_early(&mut self, topic: &str, value: &RetainedValue) {
        self.sent_early.remove(topic, (value.stamp, value.node));
    }

    /// Plans `message`, which stands for the kept value, for those of its subscribers that `is_due`.
    pub(crate) fn plan_restated(
        &mut self,
        message: &Arc<Message>,
        value: &RetainedValue,
        is_due: impl Fn(SessionNo) -> bool,
        now: Now,
        batch: &mut Batch,
    ) -> Plan {
        let is_early = self.sent_early.contains(message.topic.as_str(), (value.stamp, value.node));
        let audience = if is_early { Audience::WithRetained } else { Audience::All };
        self.find(message, value.node, Origin::Forwarded(&PLAIN), value.extent, audience);
        let mut plan = Plan::default();
        let due = self.matches.locals.iter().filter(|found| is_due(found.session));
        self.deliver(due, &Offer::new(message, &self.matches, Kind::Kept), now, batch, &mut plan);
        plan
    }

    /// Lets the kept value follow a message of this node that was [ordered](crate::retained) before it.
    #[cold]
    pub(super) fn follow_with_kept(
        &mut self,
        older: &Message,
        is_due: impl Fn(SessionNo) -> bool,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        if let Some(kept) =
            self.shared.retained.get(older.topic.as_str()).filter(|it| it.stamp > older.stamp)
        {
            let message = kept.restatement(&older.topic, older.qos, &self.shared, now.wall);
            let restated = self.plan_restated(&message, &kept, is_due, now, batch);
            plan.stored |= restated.stored;
            plan.deliveries.extend(restated.deliveries);
        }
    }

    /// Finds who is sent a value of `node` that is not addressed to this one.
    fn find_early(&mut self, message: &Message, node: NodeKey, origin: Origin<'_>, extent: Extent) {
        self.find(message, node, origin, extent, Audience::All);
        if !self.matches.locals.is_empty() {
            self.sent_early.insert(message.topic.as_str(), (message.stamp, node));
            self.find(message, node, origin, extent, Audience::WithRetained);
        }
    }

    /// Keeps a retained message from another node, and finds who is sent it. Returns whether that put
    /// a row into `batch`.
    pub(super) fn retain_and_match(
        &mut self,
        message: &Arc<Message>,
        origin: Origin<'_>,
        extent: Extent,
        again: bool,
        now: Now,
        batch: &mut Batch,
    ) -> bool {
        let node = message.id.node;
        let targets = match origin {
            Origin::Forwarded(targets) => targets,
            Origin::Entering(targets) if targets.plain => targets,
            Origin::Here | Origin::Node => {
                let stored = self.retain(message, extent, now, batch);
                self.find(message, node, origin, extent, Audience::All);
                return stored;
            }
            // It only passes through. This node keeps the copy that is meant for it.
            Origin::Leaving(_) | Origin::Entering(_) => {
                self.find(message, node, origin, extent, Audience::All);
                return false;
            }
        };
        let (topic, version) = (message.topic.as_str(), (message.stamp, node));
        let retained = &self.shared.retained;
        // After a failed batch the sender's values are in memory, but no delivery of them is stored.
        let is_retry = again && retained.get(topic).is_some_and(|kept| kept.node == node);
        let order = if is_retry { Ordering::Greater } else { retained.compare(topic, version) };
        let stored = self.retain(message, extent, now, batch);
        if targets.plain {
            let audience = if self.sent_early.remove(topic, version) {
                Audience::WithoutRetained
            } else if order == Ordering::Less {
                self.shared.counters.retained_superseded(1);
                if message.qos == QoS::AtMostOnce { Audience::Nobody } else { Audience::All }
            } else {
                Audience::All
            };
            self.find(message, node, origin, extent, audience);
            return stored;
        }
        let widened = ForwardTargets { plain: true, ..targets.clone() };
        // A value that could not be kept is sent when repair finds it.
        if order == Ordering::Greater && (stored || is_retry) {
            self.find_early(message, node, Origin::Forwarded(&widened), extent);
        } else {
            self.find(message, node, Origin::Forwarded(&widened), extent, Audience::Nobody);
        }
        stored
    }

    /// Every peer keeps retained messages, whether or not somebody there listens now.
    pub(super) fn spread_retained(
        &self,
        matches: &Matches,
        message: &Arc<Message>,
        extent: Extent,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        if !message.retain {
            return;
        }
        let within = self.within(message, extent);
        let mut record = ForwardRecord {
            targets: ForwardTargets::default(),
            message: message_to_record(message),
            extent,
            crosses: false,
            routes: None,
        };
        // Leaves fetch what they need, except what is only for the nodes around a place.
        let is_fetched = self.shared.leaves.are_used() && !matches!(extent.reach, Reach::Radius(_));
        let peers = if is_fetched {
            self.shared.leaves.servers.read().clone()
        } else {
            self.shared.peers()
        };
        let others = peers.iter().copied().filter(|node| {
            (*node != message.id.node || self.onward.is_none())
                && within.holds(*node, false)
                && matches.remotes.iter().all(|remote| remote.node != *node)
        });
        // With these the peer tells which of its sessions get the message at an earlier owner.
        let heads = self.shared.router.heads(others.clone());
        for (node, head) in others.zip(heads) {
            record.routes = head;
            self.send(node, message, &record, batch, plan);
        }
    }

    /// Keeps a retained message, or removes it if the payload is empty [MQTT-3.3.1-6]; false if a
    /// later one is kept already.
    pub(super) fn retain(
        &self,
        message: &Arc<Message>,
        extent: Extent,
        now: Now,
        batch: &mut Batch,
    ) -> bool {
        let retained = &self.shared.retained;
        if message.id.node != self.shared.node {
            retained.count_if_ahead(message.stamp, now.wall);
        }
        let kept = (!message.payload.is_empty()).then(|| Arc::clone(message));
        let (stamp, node) = (message.stamp, message.id.node);
        let value = RetainedValue { stamp, node, message: kept, extent };
        let record = RetainedRecord {
            stamp,
            node,
            extent,
            message: value.message.as_deref().map(message_to_record),
        };
        // A client that is told whether its message is kept was told by what was set already.
        let changed = retained.holds(&message.topic, &value)
            || (!retained.lacks_memory_for(message, &self.shared.memory)
                && retained.apply(&message.topic, value));
        if changed {
            retained.note_set(message.topic.as_str(), stamp, now);
            retained.note_author(message, now);
            batch.put_retained(message.topic.as_str(), &record);
        }
        changed
    }
}
