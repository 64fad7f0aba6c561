//! Plans retained messages so that subscribers end with the value that the node keeps.
//!
//! The accepting node sends a retained message to every peer in its scope. The copy is *addressed* if
//! the sender knew a matching route of that peer. The receiver compares it with the value it keeps:
//!
//! | the copy | is sent to |
//! |---|---|
//! | newer, addressed | every matching subscription |
//! | newer, not addressed, or learnt by repair | those that want retained messages |
//! | not newer | nobody: subscribers have been sent that value, or a newer one |
//! | not newer, addressed, and the kept value came by the second row | those that want none |
//!
//! A subscription with Retain Handling 2 gets only addressed copies, because any other may predate
//! it. Members of groups get every message that the sender chose them for.
//!
//! The value is always kept *before* subscribers are matched, and a SUBSCRIBE reads values *after* it
//! is routed. So when the two race, at least one of them sends the new value.

use std::cmp::Ordering;
use std::sync::Arc;

use verge_model::{Extent, Now};
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;
use verge_storage::record::RetainedRecord;

use super::{Plan, Planner};
use crate::record::{ForwardRecord, message_to_record};
use crate::retained::RetainedValue;
use crate::router::{Audience, ForwardTargets, Matches, Origin};

/// Every subscription outside groups.
pub(super) static PLAIN: ForwardTargets =
    ForwardTargets { plain: true, groups: Vec::new(), hops: 0 };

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
        self.shared.retained.set_partial(message.topic.as_str(), (value.stamp, value.node), true);
        let origin = Origin::Forwarded(&PLAIN);
        self.find(message, value.node, origin, value.extent, Audience::WithRetained);
        self.plan_matches(&self.matches, message, None, now, batch)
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
        let audience = match (order, targets.plain) {
            (Ordering::Greater, true) => Audience::All,
            (Ordering::Greater, false) if stored || is_retry => Audience::WithRetained,
            (Ordering::Equal | Ordering::Less, true) if retained.is_partial(topic) => {
                Audience::WithoutRetained
            }
            // A value that could not be kept is sent when repair finds it.
            (Ordering::Greater | Ordering::Equal | Ordering::Less, _) => Audience::Nobody,
        };
        match audience {
            Audience::WithRetained => retained.set_partial(topic, version, true),
            Audience::WithoutRetained => retained.set_partial(topic, version, false),
            Audience::Nobody if order == Ordering::Less && targets.plain => {
                self.shared.counters.retained_superseded(1);
            }
            Audience::All | Audience::Nobody => {}
        }
        let widened = ForwardTargets { plain: true, ..targets.clone() };
        let origin = if targets.plain { origin } else { Origin::Forwarded(&widened) };
        self.find(message, node, origin, extent, audience);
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
        let peers = self.shared.peers();
        let others = peers.iter().copied().filter(|node| {
            within.holds(*node, false) && matches.remotes.iter().all(|remote| remote.node != *node)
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
        if message.id.node != self.shared.node && retained.is_ahead(message.stamp, now.wall) {
            // It is learnt from whoever keeps it, when this node's clock is there.
            return false;
        }
        self.shared.note_stamp(message.stamp);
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
            batch.put_retained(message.topic.as_str(), &record);
        }
        changed
    }
}
