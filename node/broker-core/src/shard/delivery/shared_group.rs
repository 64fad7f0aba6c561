//! Reassigns a member's messages to the rest of its shared subscription (MQTT 5.0, 4.8.2).
//!
//! | the member | what goes to another | if there is no other |
//! |---|---|---|
//! | unsubscribes | unsent messages | they stay with the member |
//! | has unsubscribed after a move | what still reaches its older log segments | the same |
//! | ends its session | unsent messages, unacknowledged QoS 1 | they end with the session |
//! | may not read a message | that message, to each member in turn | it is dropped |
//! | loses its connection, if configured | the same, if another is connected | they wait for it |
//!
//! A QoS 2 message that was sent is never reassigned [MQTT-4.8.2-4, MQTT-4.8.2-5], nor is one that
//! a member refused [MQTT-4.8.2-6]. One batch deletes the rows of the old delivery and writes those
//! of the new one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::strategy::Redeliver;
use verge_model::{Claim, NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Entry, InflightState, Loan, StreamTag};
use verge_mqtt_proto::{PacketId, QoS, TopicFilter};

use crate::debts;
use crate::ledger::Settled;
use crate::mail::HubMail;
use crate::planner::{Deliveries, Moved, MovedMessage};
use crate::shard::Shard;
use crate::shard::api::Output;
use crate::shard::delivery::screen::DENIED;
use crate::shard::handover::left_groups;
use crate::shard::turn::Effect;

/// How old a message may be that is passed on from an older log. Where all members have left, it would go from log
/// to log until these close.
const PASSED_ON_WITHIN: Duration = Duration::from_secs(1);

/// Entries, with packet id and state of those in flight.
type Entries = Vec<(Entry, Option<(PacketId, InflightState)>)>;

impl Shard {
    /// Gives messages of groups to other members, and returns those that stay: of no group, in
    /// flight at QoS 2, or without another member. With `awake`, only members that are connected,
    /// or of a node in reach, are others.
    pub(in crate::shard) fn redeliver(
        &mut self,
        no: SessionNo,
        entries: Entries,
        awake: bool,
        now: Now,
    ) -> Entries {
        if entries.iter().all(|(entry, _)| entry.share.is_none()) {
            return entries;
        }
        let mut stay = Vec::new();
        let mut deliveries = Deliveries::new();
        for (entry, inflight) in entries {
            let begun = inflight.is_some() && entry.qos == QoS::ExactlyOnce;
            let expired = self.shared.own_clock.is_expired(&entry.message, now);
            let Some(group) = entry.share.as_deref().filter(|_| !begun && !expired) else {
                stay.push((entry, inflight));
                continue;
            };
            let message = MovedMessage { message: &entry.message, group, hops: 0, not: &[] };
            if !self.give_other(message, awake, &mut deliveries, now) {
                stay.push((entry, inflight));
                continue;
            }
            debts::delete(no, &entry, &mut self.turn.batch);
            self.shared.ledger.settle(Settled::Redelivered, entry.message.class, 1);
        }
        self.deliver_again(deliveries);
        stay
    }

    /// Puts what was lent to a member among its entries, where it was sent.
    pub(in crate::shard) fn call_in(
        &self,
        loans: VecDeque<(PacketId, Loan)>,
        all: &mut Entries,
        now: Now,
    ) {
        if loans.is_empty() {
            return;
        }
        all.extend(loans.into_iter().map(|(id, loan)| {
            let entry = loan.into_entry(self.shared.next_message_id(), self.shared.stamp(now.wall));
            (entry, Some((id, InflightState::Published)))
        }));
        // Those with one place stay in their order: the entry that was given it, then the loans.
        all.sort_by_key(|(entry, _)| entry.order);
    }

    /// Gives another member what an older log brings for a group that the session has left; false if there is none.
    /// A node with such a log seems to have a member, so that those are the last to be tried.
    pub(in crate::shard) fn leave_to_group(
        &mut self,
        no: SessionNo,
        (log, group): (Claim, &TopicFilter),
        message: &Arc<Message>,
        now: Now,
    ) -> bool {
        if now.wall.since(message.stamp.wall()) > PASSED_ON_WITHIN {
            return false;
        }
        let logs = self.sessions.get(&no).into_iter().flat_map(|it| it.moving.claims());
        let all: Vec<NodeKey> = logs.map(|log| log.node).collect();
        let mut deliveries = Deliveries::new();
        let given = [&all[..], &[log.node]].into_iter().any(|not| {
            let message = MovedMessage { message, group, hops: 0, not };
            self.give_other(message, true, &mut deliveries, now)
        });
        self.deliver_again(deliveries);
        given
    }

    fn give_other(
        &mut self,
        message: MovedMessage<'_>,
        awake: bool,
        deliveries: &mut Deliveries,
        now: Now,
    ) -> bool {
        let moved = self.planner.give_other(message, awake, now, &mut self.turn.batch);
        moved.map(|moved| self.take_moved(moved, deliveries)).is_some()
    }

    fn take_moved(&mut self, moved: Moved, deliveries: &mut Deliveries) {
        match moved {
            Moved::Here(shard, delivery) => deliveries.push((shard, delivery)),
            Moved::Forwarded => {}
            Moved::Transient(to, class, record) => {
                self.turn.outputs.push_back(Output::Hub(HubMail::Transient { to, class, record }));
            }
        }
    }

    /// Completes the messages of groups that a member was just denied, whose rows are deleted.
    #[cold]
    pub(super) fn pass_on_denied(&mut self, no: SessionNo, now: Now) {
        for entry in self.authz.take_denied() {
            let group = entry.share.as_deref();
            if group.is_some_and(|group| self.give_permitted(no, group, &entry.message, now)) {
                self.shared.ledger.settle(Settled::Redelivered, entry.message.class, 1);
            } else if let Some(session) = self.sessions.get(&no) {
                self.tally.settled(DENIED, &session.client, &entry.message, &self.shared);
            }
        }
    }

    /// Gives a message that the member `no` may not read to one that was not tried. False if there is none.
    pub(in crate::shard) fn give_permitted(
        &mut self,
        no: SessionNo,
        group: &TopicFilter,
        message: &Arc<Message>,
        now: Now,
    ) -> bool {
        let member = self.shared.refusals.with(message.id, group.as_str(), |tried| {
            if !tried.members.contains(&no) {
                tried.members.push(no);
            }
            self.shared.router.choose_untried(group, tried)
        });
        let Some(member) = member else { return false };
        let moved = MovedMessage { message, group, hops: 0, not: &[] };
        let moved = self.planner.give_to(member, moved, now, &mut self.turn.batch);
        let mut deliveries = Deliveries::new();
        self.take_moved(moved, &mut deliveries);
        self.deliver_again(deliveries);
        true
    }

    fn deliver_again(&mut self, deliveries: Deliveries) {
        if !deliveries.is_empty() {
            self.turn.promise(self.storage_promise());
            self.turn.when_durable(Effect::Redeliver(deliveries));
        }
    }

    /// A stream of a session has unsubscribed from a group.
    pub(in crate::shard) fn member_left(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        filter: &TopicFilter,
        now: Now,
    ) {
        if filter.share().is_none() {
            return;
        }
        left_groups::announce(self, no, now);
        self.recall_shares(no, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let streams = session.streams.as_deref();
        let lost = |of| streams.is_some_and(|streams| streams.is_lost(of));
        let here = |of| of == tag || (tag.is_control() && lost(of));
        let taken = session.outbound.take_shared(false, |group, of| group == filter && here(of));
        self.redeliver_or_keep(no, taken, false, now);
    }

    /// Whether messages of groups are for other members, if one is connected, since this one's
    /// connection is lost.
    pub(super) fn is_away(&self, no: SessionNo) -> bool {
        let waits = self.shared.router.shared_settings().redeliver == Redeliver::SessionEnd;
        !waits
            && self.sessions.get(&no).is_some_and(|session| {
                session.conn.is_none()
                    && !session.is_sealed()
                    && !session.moving.remembers()
                    && !session.moving.is_importing()
            })
    }

    /// A session that goes on has lost its connection.
    pub(in crate::shard) fn member_away(&mut self, no: SessionNo, now: Now) {
        self.set_online(no, false);
        let Some(session) = self.sessions.get(&no) else { return };
        let waits = self.shared.router.shared_settings().redeliver == Redeliver::SessionEnd;
        // Copies of what is merged may still come, and would be taken for new ones.
        if waits || session.moving.remembers() || session.moving.is_importing() {
            return;
        }
        self.recall_shares(no, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let taken = session.outbound.take_shared(true, |_, _| true);
        self.redeliver_or_keep(no, taken, true, now);
    }

    /// Messages of groups are looked for in memory.
    fn recall_shares(&mut self, no: SessionNo, now: Now) {
        if self.sessions.get(&no).is_some_and(|session| session.outbound.has_shares_away()) {
            self.recall(no, now);
        }
    }

    fn redeliver_or_keep(&mut self, no: SessionNo, entries: Entries, awake: bool, now: Now) {
        let stay = self.redeliver(no, entries, awake, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        for (entry, inflight) in stay {
            match inflight {
                Some((id, state)) => session.outbound.push_inflight(id, entry, state),
                None => session.outbound.push(entry),
            }
        }
    }
}

/// The group a stored or imported entry is of.
pub(in crate::shard) fn share_of(text: Option<Arc<str>>) -> Option<Arc<TopicFilter>> {
    text.and_then(|text| TopicFilter::try_from(text).ok()).map(Arc::new)
}
