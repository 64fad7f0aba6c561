//! Hands a message to many sessions in chunks.
//!
//! ```text
//!   PUBLISH ─▶ rows of all deliveries, one batch ─▶ PUBACK
//!                                               └─▶ the first sessions, at once
//!                                                   the others: a chunk in each turn
//! ```
//!
//! Adding a delivery to a session that has not been loaded since the start takes several reads. For
//! fifty thousand offline vehicles, that would block the shard for most of a second. Such
//! deliveries wait here, with their rows already stored. Connected clients never wait. Each
//! session's order is kept: a later message either waits behind the earlier one or takes it along.
//! A query whether all planned messages have reached their sessions is answered once those before
//! it have.

use std::collections::VecDeque;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use verge_broker_types::ids::SessionNo;
use verge_model::{NodeKey, Now};
use verge_mqtt_proto::QoS;

use crate::mail::HubMail;
use crate::planner::Deliveries;
use crate::shard::Shard;
use crate::shard::api::{Delivery, Output};
use crate::shard::replication::sender::CopySaid;

/// Debts taken on at once of clients that are away: half a millisecond's work.
const AT_ONCE: usize = 512;

/// What a session costs of which nothing is in memory, in debts of one that is.
const UNKNOWN: usize = 8;

/// Debts that wait, at most, some 200 bytes each: for every one beyond, the next one is taken on.
const WAITING_MAX: usize = 128 * 1_024;

/// Debts of one session.
type Debts = SmallVec<[Delivery; 1]>;

/// Debts that wait for their turn.
#[derive(Debug, Default)]
pub(in crate::shard) struct Fanout {
    debts: FxHashMap<SessionNo, Debts>,
    /// How many they are.
    waiting: usize,
    /// Their sessions in the order they came. One whose debts were taken along stands here still.
    order: VecDeque<(u64, SessionNo)>,
    /// Who asked, and is answered when all that came before is taken on.
    asked: VecDeque<(u64, Asker)>,
    next: u64,
}

/// Who asks whether all that was planned so far is with its sessions.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) enum Asker {
    /// Nodes that wait for what was planned without a session's new owner.
    Flush,
    /// Second copies, which may begin at this buddy then.
    Copies(NodeKey),
}

impl Fanout {
    /// Whether nothing waits.
    #[inline]
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.order.is_empty() && self.asked.is_empty()
    }

    /// Whether what comes for a session has to wait.
    #[inline]
    pub(super) fn has(&self, no: SessionNo) -> bool {
        !self.debts.is_empty() && self.debts.contains_key(&no)
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn push(&mut self, delivery: Delivery) {
        let (no, number) = (delivery.session, self.number());
        let debts = self.debts.entry(no).or_default();
        if debts.is_empty() {
            self.order.push_back((number, no));
        }
        debts.push(delivery);
        self.waiting += 1;
    }

    fn take(&mut self, no: SessionNo) -> Option<Debts> {
        let debts = self.debts.remove(&no)?;
        self.waiting -= debts.len();
        if self.debts.is_empty() {
            self.debts = FxHashMap::default();
        }
        Some(debts)
    }

    /// What is due next.
    fn pop(&mut self) -> Option<Debts> {
        loop {
            let (_, no) = self.order.pop_front()?;
            let debts = self.take(no);
            if debts.is_some() {
                return debts;
            }
        }
    }

    /// Who is answered now.
    fn pop_asker(&mut self) -> Option<Asker> {
        let first = self.order.front().map_or(u64::MAX, |(number, _)| *number);
        self.asked.pop_front_if(|(number, _)| *number < first).map(|(_, asker)| asker)
    }
}

impl Shard {
    /// Puts a plan's deliveries where they belong: into this shard's sessions, or into the mail.
    pub(in crate::shard) fn hand_out(&mut self, mut deliveries: Deliveries, now: Now) {
        if !self.shared.extensions.v2x.radios().is_empty() {
            let own = self.config.index;
            deliveries.retain_mut(|(at, it)| *at != own || super::radios::screen(self, it, now));
        }
        let mut left = self.part_of(deliveries.len());
        for (shard, delivery) in deliveries {
            if shard == self.config.index {
                self.take_or_wait(delivery, &mut left, now);
            } else {
                self.turn.mail(shard, delivery);
            }
        }
    }

    /// Takes on debts that another shard planned.
    pub(in crate::shard) fn take_mailed(&mut self, mut deliveries: Vec<Delivery>, now: Now) {
        if !self.shared.extensions.v2x.radios().is_empty() {
            deliveries.retain_mut(|it| super::radios::screen(self, it, now));
        }
        let mut left = self.part_of(deliveries.len());
        let mut last = std::ptr::null();
        for delivery in deliveries {
            if std::mem::replace(&mut last, Arc::as_ptr(&delivery.message)) != last {
                self.turn.end_cause();
            }
            let due = match delivery.message.qos {
                QoS::AtMostOnce => Some(delivery),
                QoS::AtLeastOnce | QoS::ExactlyOnce => {
                    self.turn.replays.admit(delivery.session, delivery)
                }
            };
            if let Some(delivery) = due {
                self.take_or_wait(delivery, &mut left, now);
            }
        }
        self.turn.end_cause();
    }

    /// Takes the deliveries that were mailed while a retained message waited for its commit.
    pub(in crate::shard) fn end_replay(&mut self, no: SessionNo, now: Now) {
        let (shard, due) = (self.config.index, self.turn.replays.end(no));
        self.hand_out(due.into_iter().map(|it| (shard, it)).collect(), now);
    }

    /// What may be taken on at once of so many debts; `None`: all.
    fn part_of(&self, debts: usize) -> Option<usize> {
        (debts > AT_ONCE / UNKNOWN || !self.fanout.is_empty()).then_some(AT_ONCE)
    }

    fn take_or_wait(&mut self, delivery: Delivery, left: &mut Option<usize>, now: Now) {
        // At QoS 0 nobody who is away gets it.
        let Some(left) = left.as_mut().filter(|_| delivery.qos != QoS::AtMostOnce) else {
            return self.take_delivery(delivery, now);
        };
        let no = delivery.session;
        let cost = match self.sessions.get(&no) {
            // How full its queue is, publishers must know.
            Some(session) if session.conn.is_some() => {
                for before in self.fanout.take(no).into_iter().flatten() {
                    self.take_delivery(before, now);
                }
                return self.take_delivery(delivery, now);
            }
            Some(_) => 1,
            // One more place.
            None if self.parking.slots().has(no) => 0,
            None => UNKNOWN,
        };
        if cost > *left || self.fanout.has(no) {
            self.fanout.push(delivery);
            if self.fanout.waiting > WAITING_MAX {
                self.take_next(now);
            }
        } else {
            *left -= cost;
            self.take_delivery(delivery, now);
        }
    }

    /// Takes on a part of what waits, once a turn.
    pub(in crate::shard) fn hand_out_in_turn(&mut self, debts_max: usize, now: Now) {
        let mut left = debts_max;
        while left > 0
            && let Some(cost) = self.take_next(now)
        {
            left = left.saturating_sub(cost);
        }
        while let Some(asker) = self.fanout.pop_asker() {
            self.answer_asker(asker);
        }
    }

    /// Takes on the debts of the next session; what that cost.
    fn take_next(&mut self, now: Now) -> Option<usize> {
        let debts = self.fanout.pop()?;
        let is_known = debts.first().is_some_and(|debt| self.sessions.contains_key(&debt.session));
        let cost = if is_known { debts.len() } else { UNKNOWN + debts.len() };
        debts.into_iter().for_each(|delivery| self.take_delivery(delivery, now));
        Some(cost)
    }

    /// Answers when all that was planned so far is with its sessions.
    pub(in crate::shard) fn answer_behind(&mut self, asker: Asker) {
        if self.fanout.is_empty() {
            return self.answer_asker(asker);
        }
        let number = self.fanout.number();
        self.fanout.asked.push_back((number, asker));
    }

    fn answer_asker(&mut self, asker: Asker) {
        match asker {
            Asker::Flush => self.turn.outputs.push_back(Output::Hub(HubMail::Barrier)),
            Asker::Copies(buddy) => self.say_of_copies(CopySaid::Passed(buddy)),
        }
    }
}
