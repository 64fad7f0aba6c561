//! Transfers entries to the session's next owner, or to another member of a shared subscription.
//!
//! These methods search memory only: the caller first [loads](Outbound::any_away) the entries that
//! are only in the store.

use rustc_hash::FxHashSet;
use smallvec::SmallVec;
use verge_model::MessageId;

use super::lane::Lane;
use super::{Entry, Inflight, InflightState, OrderKey, Outbound, Stored};
use crate::session::StreamTag;
use crate::topic::filter::TopicFilter;
use crate::{PacketId, QoS};

impl Outbound {
    /// Entries in memory after `after` in the order, with packet id and state if in flight: what an
    /// earlier owner hands over, once they are [all there](Self::is_recalled).
    pub fn after(
        &self,
        after: OrderKey,
    ) -> impl Iterator<Item = (&Entry, Option<(PacketId, InflightState)>)> {
        let sent = self.inflight.iter().filter(|(_, inflight)| inflight.entry.order > after);
        let sent = sent.map(|(id, inflight)| (&inflight.entry, Some((id, inflight.state))));
        let mut sent: Vec<_> = sent.collect();
        sent.sort_by_key(|(entry, _)| entry.order);
        let mut sent = sent.into_iter().peekable();
        // Each lane is in order: a queue may be long, and is asked for a part at a time.
        let of = |lane: &'_ Lane| lane.near.partition_point(|entry| entry.order <= after);
        let lanes = self.lanes.iter().map(|lane| lane.near.range(of(lane)..).peekable());
        let mut lanes: SmallVec<[_; 4]> = lanes.collect();
        std::iter::from_fn(move || {
            let firsts = lanes.iter_mut().enumerate();
            let firsts = firsts.filter_map(|(at, lane)| Some((lane.peek()?.order, at)));
            let queued = firsts.min();
            match (queued, sent.peek()) {
                (Some((order, _)), Some((first, _))) if first.order < order => sent.next(),
                (Some((_, at)), _) => lanes[at].next().map(|entry| (entry, None)),
                (None, _) => sent.next(),
            }
        })
    }

    /// Removes entries in memory up to and including `upto`: the next owner has them.
    pub fn remove_upto(&mut self, upto: OrderKey) -> Vec<Entry> {
        let mut removed = Vec::new();
        for id in self.inflight.ids_upto(upto) {
            removed.extend(self.settle(id));
        }
        let sent = removed.len();
        for lane in &mut self.lanes {
            while lane.near.front().is_some_and(|entry| entry.order <= upto) {
                removed.extend(lane.pop_front());
            }
        }
        self.queued -= removed.len() - sent;
        self.bytes -= removed[sent..].iter().map(|it| it.message.queue_bytes()).sum::<usize>();
        removed[sent..].sort_by_key(|entry| entry.order);
        removed
    }

    /// Takes an entry of this message out of the queue, if it is in memory and was not given a
    /// packet id yet.
    pub fn take_queued(&mut self, id: MessageId) -> Option<Entry> {
        for lane in &mut self.lanes {
            let found = lane.near.iter().position(|entry| entry.name() == id);
            if let Some(entry) = found.and_then(|at| lane.remove(at)) {
                self.queued -= 1;
                self.bytes -= entry.message.queue_bytes();
                return Some(entry);
            }
        }
        None
    }

    /// Takes an entry that was published by an earlier owner, and whose PUBREL the caller sends.
    pub fn push_released(&mut self, id: PacketId, entry: Entry) {
        self.bytes += entry.message.queue_bytes();
        self.outstanding += 1;
        let state = InflightState::Released;
        self.inflight.insert(id, Inflight { entry, state, sent: true, dup: true, aside: false });
    }

    /// Notes that the client has the message that is in flight under this id: PUBREL is due for it, and no PUBLISH,
    /// even if that has been sent again on a connection that may be dead. `None` if there is no such message.
    pub fn release_received(&mut self, id: PacketId, message: MessageId) -> Option<&Entry> {
        let inflight = self.inflight.get_mut(id)?;
        if inflight.state != InflightState::Published || inflight.entry.name() != message {
            return None;
        }
        (inflight.state, inflight.aside) = (InflightState::Released, false);
        Some(&inflight.entry)
    }

    /// Lets `change` give a message that is in flight behind `place` another place in the order.
    pub fn move_inflight(
        &mut self,
        message: MessageId,
        place: OrderKey,
        change: impl FnOnce(&mut Entry, PacketId, InflightState),
    ) {
        if self.inflight.last_order() <= Some(place) {
            return;
        }
        let is_due = |entry: &Entry| entry.order > place && entry.name() == message;
        let id = self.inflight.iter().find(|(_, it)| is_due(&it.entry)).map(|(id, _)| id);
        if let Some(id) = id
            && let Some(mut inflight) = self.inflight.remove(id)
        {
            change(&mut inflight.entry, id, inflight.state);
            self.inflight.insert(id, inflight);
        }
    }

    /// Messages in flight at QoS 2 whose PUBLISH is yet to be sent again, with their packet ids.
    pub fn to_publish_again(&self) -> impl Iterator<Item = (MessageId, PacketId)> {
        self.inflight.iter().filter_map(|(id, Inflight { entry, state, sent, .. })| {
            let is_due = *state == InflightState::Published && !sent;
            (is_due && entry.qos == QoS::ExactlyOnce).then(|| (entry.name(), id))
        })
    }

    /// Messages in flight at QoS 2 for which no PUBREC has come, with their packet ids.
    pub fn unreceived(&self) -> impl Iterator<Item = (MessageId, PacketId)> {
        self.inflight.iter().filter_map(|(id, Inflight { entry, state, .. })| {
            let is_open = *state == InflightState::Published && entry.qos == QoS::ExactlyOnce;
            is_open.then(|| (entry.name(), id))
        })
    }

    /// Lets a message in flight go on under the free packet id that another owner has given it.
    pub fn renumber(
        &mut self,
        from: PacketId,
        to: PacketId,
        state: InflightState,
    ) -> Option<&Entry> {
        let entry = self.settle(from)?;
        self.push_inflight(to, entry, state);
        self.inflight.get(to).map(|inflight| &inflight.entry)
    }

    /// Notes whether the store has an entry of this message, and its packet id; returns it, with packet id
    /// and state if it is in flight, if that is new.
    pub fn note_stored(
        &mut self,
        id: MessageId,
        stored: Stored,
    ) -> Option<(&Entry, Option<(PacketId, InflightState)>)> {
        let inflight = self.inflight.iter_mut().map(|(id, inflight)| {
            let Inflight { entry, state, .. } = inflight;
            (entry, Some((id, *state)))
        });
        let near = self.lanes.iter_mut().flat_map(|lane| &mut lane.near);
        let mut all = inflight.chain(near.map(|entry| (entry, None)));
        let (entry, sent) = all.find(|(entry, _)| entry.name() == id)?;
        if entry.stored.is_stored() == stored.is_stored() {
            return None;
        }
        entry.stored = stored;
        entry.marked = sent.is_some() && stored.is_stored();
        Some((entry, sent))
    }

    /// The place in the order of a message that is in memory and was not given a packet id yet.
    #[must_use]
    pub fn queued_order(&self, id: MessageId) -> Option<OrderKey> {
        self.near().find(|entry| entry.name() == id).map(|entry| entry.order)
    }

    /// Takes out entries in memory of shared subscriptions, in order, of those that `wanted`
    /// accepts: what is queued, and with `sent` what was published at QoS 1 and not acknowledged,
    /// with its packet id. A QoS 2 message stays with whom it was sent to
    /// [MQTT-4.8.2-4, MQTT-4.8.2-5].
    pub fn take_shared(
        &mut self,
        sent: bool,
        mut wanted: impl FnMut(&TopicFilter, StreamTag) -> bool,
    ) -> Vec<(Entry, Option<(PacketId, InflightState)>)> {
        let mut is_wanted =
            |entry: &Entry| entry.share.as_deref().is_some_and(|group| wanted(group, entry.tag));
        let mut taken = Vec::new();
        if sent {
            let mut is_due = |inflight: &Inflight| {
                inflight.entry.qos == QoS::AtLeastOnce && is_wanted(&inflight.entry)
            };
            let due = self.inflight.iter().filter(|(_, inflight)| is_due(inflight));
            let ids: Vec<_> = due.map(|(id, _)| id).collect();
            for id in ids {
                let entry = self.settle(id);
                taken.extend(entry.map(|entry| (entry, Some((id, InflightState::Published)))));
            }
        }
        taken.extend(self.take_where(is_wanted).into_iter().map(|entry| (entry, None)));
        taken
    }

    /// Takes out what is queued in memory of messages that are in flight, or queued before it, too.
    pub fn take_copies(&mut self) -> Vec<Entry> {
        let inflight = self.inflight.iter().map(|(_, inflight)| inflight.entry.name());
        let mut had: FxHashSet<MessageId> = inflight.collect();
        let copies = self.near().filter(|entry| !had.insert(entry.name()));
        let copies: FxHashSet<OrderKey> = copies.map(|entry| entry.order).collect();
        self.take_where(|entry| copies.contains(&entry.order))
    }

    /// Whether an entry of this message is in memory, queued or in flight.
    #[must_use]
    pub fn contains(&self, id: MessageId) -> bool {
        self.inflight.iter().any(|(_, inflight)| inflight.entry.name() == id)
            || self.near().any(|entry| entry.name() == id)
    }
}
