//! Handles messages from other nodes: delivers them locally or relays them between regions.
//!
//! | message is marked | comes from | goes to |
//! |---|---|---|
//! | unmarked | any node | local sessions |
//! | upward | a [leaf](crate::leaves) | local sessions, and all interested nodes and regions |
//! | loan | a [neighbour](crate::leaves::loans) | local sessions |
//! | cross-region | a node of this region | other interested regions |
//! | cross-region | a node of another region | local sessions, and nodes of this region |
//!
//! A message therefore crosses between regions once and cannot loop, whatever the routes say.

use std::collections::BTreeMap;

use bytes::Bytes;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::crdt::retained::Version;
use verge_mesh_proto::{NodeInfo, RouteHead};
use verge_model::{Class, MessageId, Mutation, NodeKey, Now};
use verge_mqtt_proto::QoS;
use verge_storage::Batch;
use verge_storage::key::{CopiedLog, LinkInKey};

use super::{Custody, Hub};
use crate::debts;
use crate::hub::HubOutput;
use crate::leaves::{Lent, Onward, drop_served};
use crate::mail::Mail;
use crate::origin_check::{self, Accepted};
use crate::planner::{FromLeaf, Plan};
use crate::record::{ForwardRecord, message_from_afar};
use crate::router::{ForwardTargets, Origin};

/// The sessions whose deliveries go through a segment that they left at this node, with that segment.
type Detours = BTreeMap<SessionNo, SessionNo>;

impl Hub {
    /// Takes custody of a forwarded message. `again`: it could not be stored before.
    pub(super) fn accept(
        &mut self,
        (origin, log_id, class, seq): Custody,
        record: &Bytes,
        again: bool,
        now: Now,
    ) {
        if class == Class::Copies {
            self.accept_copy(CopiedLog { origin, log_id }, record);
        } else if !record.is_empty() {
            // An empty one stands for a message that a server has withheld.
            let first = self.batch.ops().len();
            let lent = self.shared.leaves.may_be_leaf().then(|| Onward::of(record).lent).flatten();
            let plan = self.plan_from_afar(origin, record, again, now);
            // Also for a loan that was dropped, or its lender would wait.
            if let Some(Lent::Loan(place)) = lent {
                self.send_receipt(origin, place, record, &plan);
            }
            if self.shared.copies.is_strict() {
                self.note_relayed(origin, first);
            }
            self.deliver_from_afar(plan.deliveries, again);
            for (to, class, record) in plan.transients {
                self.send_transient(to, class, record);
            }
        }
        if !Mutation::LinkPlaceNotStored.is_on() {
            let last = self.core.link_in_last(origin, log_id, class, seq);
            self.batch.put_link_in(LinkInKey { origin, log_id, class }, last);
        }
        if Mutation::CustodyBeforeCommit.is_on() {
            self.core.custody(origin, log_id, class, seq);
        }
        self.durable.custody.push((origin, log_id, class, seq));
    }

    /// Delivers a message that nobody keeps.
    pub(super) fn accept_transient(&mut self, from: NodeKey, record: &[u8], now: Now) {
        let plan = self.plan_from_afar(from, record, false, now);
        for (to, class, record) in plan.transients {
            self.send_transient(to, class, record);
        }
        // It may have caused the announcement of a warning at a higher QoS.
        match plan.stored {
            true => self.deliver_from_afar(plan.deliveries, false),
            false => self.mail_deliveries(plan.deliveries),
        }
    }

    /// Plans what another node sent. What makes no sense causes nothing: it will be no better for
    /// being sent again.
    fn plan_from_afar(&mut self, from: NodeKey, record: &[u8], again: bool, now: Now) -> Plan {
        let row = self.shared.next_message_id();
        let decoded = ForwardRecord::decode(record).and_then(|mut record| {
            self.shared.peer_clocks.translate(&mut record.message.expires_at, from, now);
            let message = message_from_afar(record.message, row)?;
            Ok((record.targets, record.extent, (record.crosses, record.routes), message))
        });
        let (mut targets, extent, (crosses, routes), mut message) = match decoded {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::error!(peer = %from, %error, "a forwarded message was skipped");
                self.shared.counters.forward_received(1);
                return Plan::default();
            }
        };
        let may_have_more = self.shared.leaves.are_used() || message.payload.is_empty();
        let mut onward = may_have_more.then(|| Box::new(Onward::of(record)));
        let lost = onward.as_ref().map_or(0, |onward| onward.lost);
        onward.take_if(|_| lost == 0 && !self.shared.leaves.are_used());
        let lent = onward.as_mut().and_then(|onward| onward.lent.take());
        if let Some((Lent::Receipt(place), onward)) = lent.zip(onward.as_mut()) {
            self.take_receipt(from, place, &message, std::mem::take(&mut onward.served));
            return Plan::default();
        }
        self.shared.counters.forward_received(1);
        let accepted = match self.shared.grants.is_active() {
            true => {
                origin_check::forwarded((&self.shared, &self.core), from, (&message, &targets), now)
            }
            false => Accepted::All,
        };
        match accepted {
            Accepted::All => {}
            Accepted::ForGroups => std::sync::Arc::make_mut(&mut message).retain = false,
            Accepted::Nothing => return Plan::default(),
        }
        self.deferred.note_forwarded(message.id.node, message.stamp, now.mono);
        if !targets.groups.is_empty() && self.shared.work.is_on() {
            self.collect_forwarded(&message, &mut targets, now);
        }
        let upward = onward.as_mut().and_then(|onward| onward.upward.take());
        let region = |info: &NodeInfo| info.region == self.core.own().region;
        let is_own_unit =
            |_: &_| self.shared.leaves.is_server() && self.core.info(from).is_some_and(region);
        let upward = upward.as_ref().filter(is_own_unit);
        if let Some(upward) = upward.filter(|_| !targets.plain) {
            let from = FromLeaf { leaf: from, message: &message, extent, upward };
            return self.planner.reassign_for_leaf(from, &targets, now, &mut self.batch);
        }
        let origin = match (crosses && upward.is_none(), self.core.info(from).is_some_and(region)) {
            (false, _) => Origin::Forwarded(&targets),
            (true, true) => Origin::Leaving(&targets),
            (true, false) => Origin::Entering(&targets),
        };
        // On its way out it is for others, who look themselves.
        let is_for_here = !matches!(origin, Origin::Leaving(_));
        if is_for_here && self.is_over(&targets, message.id, now) {
            self.shared.counters.duplicate_suppressed(1);
            return Plan::default();
        }
        let (v2x, topic) = (&self.shared.extensions.v2x, message.topic.as_str());
        if v2x.reserves(topic) && lost == 0 {
            return Plan::default();
        }
        let change = if accepted == Accepted::All && v2x.reads(topic) && lost == 0 {
            self.merge_forwarded((from, record), &message, now)
        } else {
            None
        };
        let sent_as = Version { stamp: message.stamp, node: message.id.node };
        if message.retain && is_for_here {
            if let Some(accepted) = upward.and_then(|upward| upward.accepted) {
                let accepted = self.core.time_from(from, message.id.incarnation, accepted);
                self.shared.retained.order_from_leaf(&mut message, accepted, now.mono);
            }
            self.shared.retained.order_foreign(&mut message, &mut self.batch);
        }
        if let Some(onward) = &mut onward {
            onward.is_from_abroad |= matches!(origin, Origin::Entering(_));
            if onward.is_from_abroad {
                self.shared.places.note_abroad(message.id.node);
            }
        }
        self.planner.onward = onward;
        let mut plan =
            self.planner.plan_forwarded(&message, origin, extent, again, now, &mut self.batch);
        if let Some(upward) = upward {
            let of = FromLeaf { leaf: from, message: &message, extent, upward };
            let version =
                change.as_ref().and_then(|_| self.version_in(from, record, &message, now));
            self.planner.route_for_leaf(of, version, now, &mut self.batch, &mut plan);
            self.advise(from, &message, plan.recipients);
        }
        if let Some(onward) = self.planner.onward.take() {
            drop_served(&self.shared, &onward, &mut plan, &mut self.batch);
        }
        if lent.is_some() {
            self.narrow_loan(&mut plan, routes.unwrap_or_default());
        }
        if message.retain {
            self.overtaken.note((&message, routes), &plan, &self.shared.retained);
            self.review_copies(from, &message.topic, sent_as, now);
        }
        let detours = match Mutation::LateCopiesTaken.is_on() {
            true => Detours::new(),
            false => self.drop_owed_elsewhere(&mut plan, routes, now),
        };
        if lost > 0 {
            tell_losses(self, &mut plan, (!again).then_some(lost));
        }
        if self.second_copies.is_some() && !again {
            self.drop_second_copies(&mut plan, now);
        }
        if let Some(change) = change {
            self.planner.reconcile(&change, &message, now, &mut self.batch, &mut plan);
            plan.stored |= change.is_news();
        }
        // Only now, because the open session has the position and the marks of warnings.
        take_detours(&detours, &mut plan, now, &mut self.batch);
        if plan.stored {
            self.promise = self.shared.rules.custody_promise(message.topic.as_str(), self.promise);
        }
        plan
    }

    /// Takes out of a plan whom the message was owed elsewhere, as far as its sender knew; or gives it to
    /// the log that the session left here.
    pub(super) fn leave_to_older_logs(
        &mut self,
        plan: &mut Plan,
        known: Option<RouteHead>,
        now: Now,
    ) {
        let detours = self.drop_owed_elsewhere(plan, known, now);
        take_detours(&detours, plan, now, &mut self.batch);
    }

    fn drop_owed_elsewhere(
        &mut self,
        plan: &mut Plan,
        known: Option<RouteHead>,
        now: Now,
    ) -> Detours {
        let (Self { shared, batch, .. }, mut detours) = (self, Detours::new());
        if shared.arrivals.is_empty() {
            return detours;
        }
        plan.deliveries.retain(|(_, delivery)| {
            let (no, message) = (delivery.session, &delivery.message);
            let crossed_after = |no| {
                shared.arrivals.crossed_at(no).is_some_and(|at| {
                    let mut accepted = Some(message.stamp.wall());
                    shared.peer_clocks.translate(&mut accepted, message.id.node, now);
                    accepted < Some(at) && shared.places.is_abroad(message.id.node)
                })
            };
            let was_elsewhere = |no| {
                (known.is_some_and(|known| shared.arrivals.came_after(no, known))
                    || crossed_after(no))
                    && shared.arrivals.came_wanting(no, message.topic.as_str())
            };
            // A group's message went to no other node; at QoS 0 no log has it.
            if delivery.share.is_some() || delivery.qos == QoS::AtMostOnce || !was_elsewhere(no) {
                return true;
            }
            // That log may have begun after it too: what is made up for would stand behind later ones there.
            let was_owed = |log: &_| !was_elsewhere(*log) || shared.arrivals.log_of(*log).is_some();
            if let Some(log) = shared.arrivals.log_of(no).filter(was_owed) {
                detours.insert(no, log);
                return true;
            }
            debts::delete_delivery(delivery, batch);
            shared.counters.duplicate_suppressed(1);
            false
        });
        detours
    }

    /// A group gets only one of the two.
    #[cold]
    fn drop_second_copies(&mut self, plan: &mut Plan, now: Now) {
        self.second_copies.take_if(|copies| copies.is_over(now.mono));
        let Self { second_copies: Some(copies), shared, batch, .. } = self else { return };
        plan.deliveries.retain(|(_, delivery)| {
            let is_due =
                delivery.share.is_some() || copies.is_first(delivery.message.id, delivery.session);
            if !is_due {
                debts::delete_delivery(delivery, batch);
                shared.counters.duplicate_suppressed(1);
            }
            is_due
        });
    }

    /// Whether it is a Will that has come by another way. What one member of a group leaves to
    /// another comes a second time rightly.
    fn is_over(&mut self, targets: &ForwardTargets, id: MessageId, now: Now) -> bool {
        if !id.is_will() || targets.hops > 0 {
            return false;
        }
        let first = self.shared.wills.take(id, now.wall, &mut self.batch);
        if first {
            self.durable.wills.push(id);
        }
        !first
    }
}

/// Turns the deliveries of a [notice](crate::loss_notices) into its count, unless that was told before.
#[cold]
fn tell_losses(hub: &mut Hub, plan: &mut Plan, count: Option<u64>) {
    for (shard, delivery) in plan.deliveries.drain(..) {
        debts::delete_delivery(&delivery, &mut hub.batch);
        let is_owed = delivery.share.is_none() && delivery.qos != QoS::AtMostOnce;
        if let Some(count) = count.filter(|_| is_owed) {
            hub.outputs.push_back(HubOutput::Mail {
                to: shard,
                mail: Mail::Lost(delivery.session, count),
            });
        }
    }
}

fn take_detours(detours: &Detours, plan: &mut Plan, now: Now, batch: &mut Batch) {
    for (_, delivery) in &mut plan.deliveries {
        if let Some(segment) = detours.get(&delivery.session)
            && delivery.share.is_none()
            && delivery.qos != QoS::AtMostOnce
        {
            debts::pass_delivery(delivery, *segment, now, batch);
        }
    }
}
