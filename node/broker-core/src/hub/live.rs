//! Delivers forwarded messages to transient sessions without waiting for storage.
//!
//! | forwarded message for | is delivered | rows are written |
//! |---|---|---|
//! | stored sessions | once it is durable | immediately |
//! | transient sessions, up to QoS 1 | immediately | only its log position, which may be batched |
//! | transient sessions, at QoS 2 | once its log position is durable | immediately |
//!
//! The log position is the message's place in its origin's log. If a crash loses it, the message is
//! forwarded again, which is why QoS 2 waits. A transient session ends with its node's process, so
//! the repeat never reaches a session that had the message; a client that has reconnected may
//! receive it again. No message overtakes one that is waiting.

use std::time::Duration;

use verge_model::Millis;
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::session::Stored;
use verge_storage::{Batch, Family, Op, Promise};

use super::{Hub, WhenDurable};
use crate::planner::Deliveries;

/// How long places in logs of other nodes wait to be stored with more: nobody but those logs waits for them.
const PLACES_WAIT: Duration = Duration::from_millis(5);

/// How long trims of this node's logs wait. A peer's greeting repeats any that a crash has lost, so
/// they need no sync either.
const TRIMS_WAIT: Duration = Duration::from_millis(50);

/// How many are stored at once.
const PLACES_MAX: usize = 64;

/// What waits in a hub.
#[derive(Debug, Default)]
pub(super) struct Live {
    /// Batches on their way to the disk with deliveries that nothing may overtake.
    batches: usize,
    /// When places in logs are stored though nothing else is.
    places_due: Option<Millis>,
}

impl Hub {
    /// Hands out what a forwarded message came to. `again`: it could not be stored before.
    pub(super) fn deliver_from_afar(&mut self, deliveries: Deliveries, again: bool) {
        let (live, stored): (Deliveries, Deliveries) =
            deliveries.into_iter().partition(|(_, delivery)| delivery.stored == Stored::Nowhere);
        self.durable.deliveries.extend(stored);
        if again {
            // They had it then.
            return;
        }
        let may_come_twice = live.iter().all(|(_, delivery)| delivery.qos != QoS::ExactlyOnce);
        if may_come_twice && self.durable.live.is_empty() && self.live.batches == 0 {
            self.mail_deliveries(live);
        } else {
            self.durable.live.extend(live);
        }
    }

    pub(super) fn mail_deliveries(&mut self, deliveries: Deliveries) {
        for (shard, delivery) in deliveries {
            self.deliveries[usize::from(shard.0)].push(delivery);
        }
    }

    /// Adds the core's writes to the open batch. No frame needs to wait for trims.
    pub(super) fn persist(&mut self, batch: Batch, ticket: verge_mesh_proto::Ticket) {
        let earlier = self.waiting.iter_mut().map(|(_, it)| it).chain([&mut self.durable]);
        let awaited = earlier.rev().find_map(|it| it.persisted.as_mut());
        match awaited {
            _ if !only_trims(&batch) => self.durable.persisted = Some(ticket),
            Some(earlier) => *earlier = ticket,
            None => self.core.handle_committed(ticket),
        }
        self.batch.extend(batch);
    }

    /// A batch goes to the disk.
    pub(super) fn live_waits(&mut self, durable: &WhenDurable) {
        self.live.batches += usize::from(!durable.live.is_empty());
        self.live.places_due = None;
        if durable.is_empty() && only_trims(&self.batch) && self.promise == self.config.promise {
            self.promise = self.promise.min(Promise::Buffered);
        }
    }

    /// A batch is stored, or is not: then the message comes again, and not for them.
    pub(super) fn live_goes(&mut self, durable: &mut WhenDurable) {
        self.live.batches -= usize::from(!durable.live.is_empty());
        self.mail_deliveries(std::mem::take(&mut durable.live));
    }

    /// Whether the open batch may wait for more: it only says how far logs of other nodes were taken.
    pub(super) fn may_gather(&mut self, now: Millis) -> bool {
        let few = self.durable.custody.len() < PLACES_MAX && self.batch.len() < PLACES_MAX;
        if !few || self.own_barrier.is_some() || !self.durable.is_custody_only() {
            return false;
        }
        let is_urgent = self.durable.custody.iter().any(|(_, _, class, _)| !class.may_wait());
        if is_urgent || !only_places(&self.batch) {
            return false;
        }
        let due = now + if self.durable.custody.is_empty() { TRIMS_WAIT } else { PLACES_WAIT };
        now < *self.live.places_due.insert(self.live.places_due.map_or(due, |it| it.min(due)))
    }

    /// Takes the open batch if it only trims logs, for a driver that lets it join another commit. It must keep its
    /// place among the hub's batches, and may be lost.
    pub fn take_trims(&mut self) -> Option<Batch> {
        // A session replica is told of trims.
        let is_free = self.durable.is_empty() && self.shared.copies.buddy().is_none();
        (is_free && !self.batch.is_empty() && only_trims(&self.batch)).then(|| {
            self.live.places_due = None;
            std::mem::take(&mut self.batch)
        })
    }

    /// When the open batch is to be stored.
    pub(super) fn places_due(&self) -> Option<Millis> {
        self.live.places_due
    }

    /// The open batch waits for no more.
    pub(super) fn gather_no_more(&mut self) {
        self.live.places_due = Some(Millis(0));
    }
}

fn only_trims(batch: &Batch) -> bool {
    batch.ops().iter().all(|op| matches!(op, Op::Trim { .. }))
}

fn only_places(batch: &Batch) -> bool {
    batch.ops().iter().all(|op| match op {
        Op::Put { family, .. } => *family == Family::LinkIn,
        Op::Trim { .. } => true,
        Op::Delete { .. } | Op::DeletePrefix { .. } | Op::Release { .. } | Op::Append { .. } => {
            false
        }
    })
}
