//! Keeps the retained values that repair finds, and sends them to this node's subscribers.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::message_to_record;
use verge_mesh_proto::{LinkKind, RouteHead};
use verge_model::Now;
use verge_mqtt_proto::message::Message;
use verge_storage::record::RetainedRecord;

use super::Hub;
use super::deferred::Found;
use super::leaves::Part;
use crate::planner::Plan;
use crate::retained::Learnt;

/// Most deferred values that are taken in one turn.
const TAKEN_AT_ONCE: usize = 256;

impl Hub {
    /// Takes a value that a peer keeps: at once, or [later](super::deferred) if it has subscribers.
    pub(super) fn take_found(&mut self, found: Found, now: Now) {
        let version = (found.value.stamp, found.value.node);
        let is_news =
            self.shared.retained.compare(found.topic.as_str(), version) == Ordering::Greater;
        let is_awaited = self.part.waiting_for(found.topic.as_str()).is_some();
        if !is_news
            || is_awaited
            || !self.planner.is_subscribed(&self.publication_of(&found, now), &found.value)
        {
            return self.keep_found(&found, now);
        }
        self.deferred.push(found, now.mono);
        self.take_deferred(now);
    }

    /// Takes the deferred values that are due.
    pub(super) fn take_deferred(&mut self, now: Now) {
        let core = &self.core;
        let is_unlinked = |node| core.is_up(node) && !core.is_linked(node, LinkKind::Bulk);
        self.deferred.await_links(is_unlinked, now.mono);
        for _ in 0..TAKEN_AT_ONCE {
            let Some(found) = self.deferred.pop_due(now.mono) else { return };
            self.keep_found(&found, now);
        }
    }

    fn keep_found(&mut self, found: &Found, now: Now) {
        let Found { topic, value, due, .. } = found;
        if let Some(mut message) = value.message.clone() {
            self.shared.retained.order_foreign(&mut message, &mut self.batch);
        }
        let before = self.shared.retained.get(topic.as_str()).and_then(|kept| kept.message);
        match self.shared.retained.learn(topic, value.clone(), *due, now.wall) {
            Learnt::Taken => {}
            Learnt::Ahead | Learnt::Known => return,
            Learnt::Full => {
                self.pass_unkept(found, now);
                return self.repair.note_no_room(found.bytes(), now.mono);
            }
        }
        self.shared.retained.note_set(topic.as_str(), value.stamp, now);
        value.message.iter().for_each(|it| self.shared.retained.note_author(it, now));
        let message = value.message.as_deref().map(message_to_record);
        let record =
            RetainedRecord { stamp: value.stamp, node: value.node, message, extent: value.extent };
        self.batch.put_retained(topic.as_str(), &record);

        let message = Arc::new(self.publication_of(found, now));
        let is_change = match before {
            // Two nodes may have published one Will, with different stamps.
            Some(before) => before.id != message.id,
            None => !message.payload.is_empty(),
        };
        self.tell_leaves_of(topic, now);
        if is_change && self.shared.leaves.is_leaf() {
            let waiting = self.part.waiting_for(topic.as_str()).unwrap_or_default();
            let mut plan =
                self.planner.plan_fetched(&message, value, &waiting, now, &mut self.batch);
            if matches!(&self.part, Part::Leaf(leaf) if leaf.fetches.is_repeating(topic.as_str())) {
                self.keep_only_new(&mut plan, found, &waiting);
            }
            self.deliver_from_afar(plan.deliveries, false);
        } else if is_change {
            let mut plan = self.planner.plan_learnt(&message, value, now, &mut self.batch);
            // A session that is moving here gets the value from the node that it leaves.
            let planned = plan.deliveries.len();
            self.leave_to_older_logs(&mut plan, Some(RouteHead::default()), now);
            if plan.deliveries.len() < planned {
                self.planner.forget_early(topic.as_str(), value);
            }
            self.deliver_from_afar(plan.deliveries, false);
        }
        self.evict_if_needless(topic.as_str());
    }

    /// Gives a value for which a leaf has no room to the subscriptions that it was fetched for. Each server
    /// sends it, because the leaf lacks it, so only the uplink's counts.
    fn pass_unkept(&mut self, found: &Found, now: Now) {
        let waiting = self.note_unkept(found.topic.as_str(), found.value.version());
        if waiting.is_empty() || self.core.uplink() != Some(found.from) {
            return;
        }
        let (message, batch) = (Arc::new(self.publication_of(found, now)), &mut self.batch);
        let mut plan = self.planner.plan_fetched(&message, &found.value, &waiting, now, batch);
        self.keep_only_new(&mut plan, found, &waiting);
        self.deliver_from_afar(plan.deliveries, false);
    }

    /// The other subscribers have had the value, or get it as a message.
    fn keep_only_new(&mut self, plan: &mut Plan, found: &Found, new: &BTreeSet<SessionNo>) {
        plan.deliveries.retain(|(_, delivery)| {
            let is_new = new.contains(&delivery.session);
            if !is_new {
                crate::debts::delete_delivery(delivery, &mut self.batch);
                self.planner.forget_early(found.topic.as_str(), &found.value);
            }
            is_new
        });
    }

    fn publication_of(&self, found: &Found, now: Now) -> Message {
        found.value.publication(&found.topic, &self.shared, now.wall)
    }
}
