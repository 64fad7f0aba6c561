//! The summary (*slot* in the code) that stays in memory for an evicted session with pending
//! deliveries: their amount, and the queue positions of the messages from this incarnation.
//!
//! A new message only adds a position to the summary. The shard loads the session only if it needs
//! more: to apply the policy of a full queue, or for a shared subscription with other members.
//! After a start, a session has no summary until the
//! [ledger scan](crate::shard::offline::ledger_scan) or its first new message counts its rows. If
//! there are many, that message leaves them to be counted in chunks. Until then the summary covers
//! only new messages, and the queue may exceed its limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use rustc_hash::FxHashMap;
use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_model::{Class, Now};
use verge_mqtt_proto::session::{Held, OrderKey, OutboundLimits, Waiting};
use verge_storage::key::LANE_OWN;
use verge_storage::record::SessionState;
use verge_storage::{Batch, Promise, StoreError, StoreRows as _};

use crate::ledger::{DropReason, Opened, Settled};
use crate::parked::Counted;
use crate::shard::Shard;
use crate::shard::api::{Delivery, HolderView};
use crate::shard::offline::preload::Ahead;
use crate::shard::offline::restored::readable;
use crate::shard::offline::spill::{ROW_BYTES_MIN, RowKeys, Spilled, kept_max};
use crate::shard::turn::Effect;
use crate::shared::NodeShared;
use crate::spread::Spread;

/// Bits below the step to a place.
const CLASS_BITS: u32 = 2;
const SHARE: u64 = 1 << CLASS_BITS;
/// Its row is of an earlier incarnation, or came from another node: it is read again with the session.
const READ_AGAIN: u64 = SHARE << 1;
const STEP_SHIFT: u32 = CLASS_BITS + 2;

/// Rows that the first message for a session counts: some tens of microseconds, and one message may be for
/// thousands of sessions.
const COUNTED_AT_ONCE: usize = 64;

/// What a session is owed.
#[derive(Debug)]
struct Slot {
    no: SessionNo,
    messages: u32,
    /// [`Self::places`] are steps from one to the next, the first from the beginning of this life; the last
    /// one.
    last: u64,
    bytes: u64,
    /// Places as they were noted, a few bytes each.
    places: Vec<u8>,
    /// Whether only what came in this life is noted.
    uncounted: bool,
    /// Whether any place is one that is read again.
    has_earlier: bool,
    /// A bit for each class of which there are places.
    classes: u8,
}

/// The places that a slot has of this life, which stay a few bytes each until they are asked for.
#[derive(Debug, Clone, Default)]
pub(in crate::shard) struct Noted {
    places: Vec<u8>,
    /// Bytes of them that were gone through.
    read: usize,
    /// [`OrderKey::seq`] of the last one.
    seq: u64,
}

impl Iterator for Noted {
    type Item = Waiting;

    #[inline]
    fn next(&mut self) -> Option<Waiting> {
        let mut rest = &self.places[self.read..];
        loop {
            let (bits, bytes) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
            if bits & READ_AGAIN == 0 {
                let step = bits >> STEP_SHIFT;
                self.seq = self.seq.wrapping_add((step >> 1) ^ (step & 1).wrapping_neg());
                self.read = self.places.len() - rest.len();
                let order = OrderKey { lane: LANE_OWN, seq: self.seq };
                let (class, share) = (class_of(bits), bits & SHARE != 0);
                return Some(Waiting { class, order, bytes: bytes as usize, share });
            }
        }
    }
}

#[inline]
fn class_of(bits: u64) -> Class {
    Class::ALL[(bits & (SHARE - 1)) as usize]
}

impl Slot {
    fn new(no: SessionNo) -> Self {
        Self {
            no,
            messages: 0,
            last: 0,
            bytes: 0,
            places: Vec::new(),
            uncounted: false,
            has_earlier: false,
            classes: 0,
        }
    }

    /// Notes a message.
    fn push(&mut self, place: &Waiting, life: u64) {
        let again = place.order.lane != LANE_OWN || place.order.seq < life;
        let mut bits = place.class as u64;
        bits |= if place.share { SHARE } else { 0 };
        if again {
            bits |= READ_AGAIN;
        } else {
            let since = place.order.seq - life;
            let step = since.wrapping_sub(self.last).cast_signed();
            bits |= ((step << 1) ^ (step >> 63)).cast_unsigned() << STEP_SHIFT;
            self.last = since;
        }
        put_varint(&mut self.places, bits);
        put_varint(&mut self.places, place.bytes as u64);
        self.has_earlier |= again;
        self.classes |= 1 << place.class as u8;
        self.messages += 1;
        self.bytes += place.bytes as u64;
    }
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (first, after) = rest.split_first()?;
        *rest = after;
        number |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

/// The slots of a shard.
#[derive(Debug, Default)]
pub(in crate::shard) struct Slots {
    slots: Spread<Slot>,
    spilled: FxHashMap<SessionNo, Spilled>,
    held: Held,
}

impl Slots {
    /// What all of them hold.
    pub(in crate::shard) fn held(&self) -> Held {
        self.held
    }

    /// Where the messages of this life stand in a session's queue; none if nothing is noted of it.
    pub(super) fn noted(&self, no: SessionNo, shared: &NodeShared) -> Result<Noted, StoreError> {
        let Some(slot) = self.slots.get(hash(no), |slot| slot.no == no) else {
            return Ok(Noted::default());
        };
        let first = self.spilled.get(&no).map(|first| first.read(RowKeys { shared, no }));
        let mut places = first.transpose()?.unwrap_or_default();
        places.extend_from_slice(&slot.places);
        Ok(Noted { places, read: 0, seq: shared.first_queue_seq() })
    }

    /// Moves a slot's places to a batch, if they are many. Returns whether it did.
    fn spill(&mut self, key: RowKeys<'_>, number: u64, batch: &mut Batch) -> bool {
        let no = key.no;
        let Some(slot) = self.slots.get_mut(hash(no), |slot| slot.no == no) else { return false };
        if slot.places.len() < ROW_BYTES_MIN
            || self.spilled.get(&no).is_some_and(Spilled::is_storing)
        {
            return false;
        }
        let first = self.spilled.entry(no).or_default();
        first.held = held_of(slot, Some(first));
        first.add(key, number, std::mem::take(&mut slot.places), batch);
        true
    }

    pub(super) fn note_spilled(&mut self, no: SessionNo, number: u64) {
        self.spilled.entry(no).and_modify(|first| first.note_stored(number));
    }

    /// Each session with the bytes that it is owed.
    pub(in crate::shard) fn bytes(&self) -> impl Iterator<Item = (SessionNo, usize)> {
        self.slots.iter().map(|slot| (slot.no, slot.bytes as usize))
    }

    /// Whether those are all of its queue, so that no rows need to be looked for.
    pub(super) fn is_all_noted(&self, no: SessionNo) -> bool {
        let slot = self.slots.get(hash(no), |slot| slot.no == no);
        slot.is_some_and(|slot| !slot.uncounted && !slot.has_earlier)
    }

    /// A session leaves memory, and is owed this.
    pub(super) fn insert(&mut self, no: SessionNo, places: &[Waiting], life: u64) {
        let mut slot = Slot::new(no);
        places.iter().for_each(|place| slot.push(place, life));
        slot.places.shrink_to_fit();
        self.held += held_of(&slot, None);
        self.slots.insert(slot, |slot| hash(slot.no));
    }

    /// Something is owed to a session whose rows of earlier incarnations are not counted yet.
    fn begin(&mut self, no: SessionNo) {
        let slot = Slot { uncounted: true, ..Slot::new(no) };
        self.slots.insert(slot, |slot| hash(slot.no));
    }

    /// What earlier incarnations owe is counted now, to what came since.
    fn count(&mut self, no: SessionNo, places: &[Waiting], life: u64) {
        let Some(slot) = self.slots.get_mut(hash(no), |slot| slot.no == no) else {
            return self.insert(no, places, life);
        };
        slot.uncounted = false;
        for place in places {
            slot.push(place, life);
            self.held.add(place.class, 1, place.bytes);
        }
    }

    /// Whether only what came in this life is noted of a session.
    pub(super) fn is_uncounted(&self, no: SessionNo) -> bool {
        self.slots.get(hash(no), |slot| slot.no == no).is_some_and(|slot| slot.uncounted)
    }

    /// A session comes into memory, or ended; what it was owed.
    pub(super) fn take(
        &mut self,
        no: SessionNo,
        shared: &NodeShared,
        batch: &mut Batch,
    ) -> Option<Held> {
        let slot = self.slots.remove(hash(no), |slot| slot.no == no)?;
        let first = self.spilled.remove(&no);
        let held = held_of(&slot, first.as_ref());
        first.into_iter().for_each(|first| first.delete(RowKeys { shared, no }, batch));
        for class in Class::ALL {
            self.held.messages[class as usize] -= held.messages[class as usize];
            self.held.bytes[class as usize] -= held.bytes[class as usize];
        }
        Some(held)
    }

    /// Notes a message, unless the queue is full then.
    fn push(&mut self, no: SessionNo, place: &Waiting, life: u64, bound: OutboundLimits) -> bool {
        let Some(slot) = self.slots.get_mut(hash(no), |slot| slot.no == no) else { return false };
        let (messages, bytes) = (slot.messages as usize + 1, slot.bytes as usize + place.bytes);
        if messages > bound.messages_max || bytes > bound.bytes_max {
            return false;
        }
        slot.push(place, life);
        self.held.add(place.class, 1, place.bytes);
        true
    }

    /// How many messages and bytes a session is owed, if anything is noted of it.
    pub(in crate::shard) fn size(&self, no: SessionNo) -> Option<(usize, usize)> {
        let slot = self.slots.get(hash(no), |slot| slot.no == no)?;
        Some((slot.messages as usize, slot.bytes as usize))
    }

    /// Whether something is noted of a session.
    pub(in crate::shard) fn has(&self, no: SessionNo) -> bool {
        self.slots.get(hash(no), |slot| slot.no == no).is_some()
    }
}

fn held_of(slot: &Slot, spilled: Option<&Spilled>) -> Held {
    let mut held = Held::default();
    if slot.classes.is_power_of_two() {
        let only = class_of(slot.classes.trailing_zeros().into());
        held.add(only, slot.messages as usize, slot.bytes as usize);
        return held;
    }
    let mut rest = &slot.places[..];
    held = spilled.map_or(held, |first| first.held);
    while let (Some(bits), Some(bytes)) = (take_varint(&mut rest), take_varint(&mut rest)) {
        held.add(class_of(bits), 1, bytes as usize);
    }
    held
}

fn hash(no: SessionNo) -> u64 {
    use std::hash::BuildHasher as _;
    rustc_hash::FxBuildHasher.hash_one(no.0)
}

impl Shard {
    /// Takes on a debt of a session that is not in memory. False if it is, by now, or never will be:
    /// then the debt is taken on, or settled, as any other.
    pub(in crate::shard) fn owes_away(&mut self, delivery: &Delivery, now: Now) -> bool {
        match self.owe_away(delivery, now) {
            Ok(true) => true,
            Ok(false) => !self.wakes_for(delivery.session, now),
            Err(error) => {
                self.shared.parked.add(Counted::Unread, 1);
                tracing::error!(%error, "a session could not be read for a pending delivery");
                true
            }
        }
    }

    fn owe_away(&mut self, delivery: &Delivery, now: Now) -> Result<bool, StoreError> {
        let no = delivery.session;
        if delivery.share.is_some() || self.parking.is_gone(no) || self.tenants.seems_full(no) {
            return Ok(false);
        }
        if !self.parking.slots.has(no) {
            if !self.rests_here(no)? {
                return Ok(false);
            }
            self.count_owed(no)?;
            self.watch_expiry(no, now);
        }
        let place = Waiting {
            class: delivery.message.class,
            order: OrderKey { lane: LANE_OWN, seq: delivery.seq },
            bytes: delivery.message.queue_bytes(),
            share: false,
        };
        let bound = self.queue_bound();
        let taken = self.parking.slots.push(no, &place, self.shared.first_queue_seq(), bound);
        if taken {
            self.tally.accepted(place.class);
            self.note_slot(no);
            self.note_full_away(no, now);
            self.expiry.watch(no, now.wall, delivery.message.expires_at, now, &mut self.timers);
        }
        Ok(taken)
    }

    /// Makes the slot of a session that nobody heard of since the start.
    fn count_owed(&mut self, no: SessionNo) -> Result<(), StoreError> {
        let mut queue = Ahead::none(no.0, self.shared.first_queue_seq());
        let is_counted = self.ledger_scan.has_passed(no);
        let mut bad = 0;
        loop {
            queue.read_page(self.shared.store(), COUNTED_AT_ONCE, &mut bad)?;
            if queue.rest.is_none() || !is_counted {
                break;
            }
        }
        self.shared.parked.add(Counted::Damaged, bad);
        if queue.rest.is_some() {
            self.parking.slots.begin(no);
        } else {
            self.note_recovered(no, &queue.places);
        }
        Ok(())
    }

    /// Whether a session that is not in memory is this shard's, and on its way nowhere.
    pub(super) fn rests_here(&self, no: SessionNo) -> Result<bool, StoreError> {
        let (store, mut bad) = (self.shared.store(), 0);
        let header = readable(store.session(no.0), &mut bad)?.flatten();
        // One that moves is in memory, and one whose header is damaged is nobody's.
        let header = header.filter(|header| {
            let shard = ShardIndex::of(&header.client, self.config.count);
            let rests = header.state == SessionState::Open && header.open_fragments.is_empty();
            rests && shard == self.config.index
        });
        let here = match header {
            None => false,
            Some(header) => {
                let named = readable(store.open_session(&header.client), &mut bad)?.flatten();
                named.is_none_or(|named| named == no.0)
            }
        };
        self.shared.parked.add(Counted::Damaged, bad);
        Ok(here)
    }

    /// Takes on what an earlier incarnation owed to a session that is not in memory.
    pub(super) fn note_recovered(&mut self, no: SessionNo, places: &[Waiting]) {
        for place in places {
            self.shared.ledger.open(Opened::Recovered, place.class, 1);
        }
        self.parking.slots.count(no, places, self.shared.first_queue_seq());
        self.note_slot(no);
    }

    /// Counts a summary towards the alarm, and the quota of its session's realm.
    fn note_slot(&mut self, no: SessionNo) {
        self.note_grown(no);
        self.spill_slot(no);
        if self.tenants.is_on() {
            self.tenants.note_queue(no, self.parking.slots.size(no).map_or(0, |(_, bytes)| bytes));
        }
    }

    pub(super) fn spill_slot(&mut self, no: SessionNo) {
        let kept_max = kept_max(&self.shared) / u64::from(self.config.count);
        if self.parking.slots.held.total() <= kept_max || self.shared.storage.is_refusing() {
            return;
        }
        let number = self.number();
        if self.parking.slots.spill(
            RowKeys { shared: &self.shared, no },
            number,
            &mut self.turn.batch,
        ) {
            self.turn.promise(Promise::Buffered);
            self.turn.when_durable(Effect::Spilled(no, number));
        }
    }

    /// Of the sessions that are not in memory, those with the most messages, and those with the most
    /// bytes.
    pub(in crate::shard) fn holders_away(&self, top: usize) -> Vec<HolderView> {
        let mut slots: Vec<&Slot> = self.parking.slots.slots.iter().collect();
        let mut most = BTreeMap::new();
        let orders: [fn(&Slot) -> u64; 2] = [|slot| slot.messages.into(), |slot| slot.bytes];
        for order in orders {
            if slots.len() > top {
                slots.select_nth_unstable_by_key(top, |slot| Reverse(order(slot)));
            }
            most.extend(slots.iter().take(top).map(|slot| (slot.no, *slot)));
        }
        let view = |slot: &Slot| {
            // Whose it is stands in its header; one that cannot be read now is left out.
            let header = self.shared.store().session(slot.no.0).ok().flatten()?;
            let (client, held) =
                (header.client, held_of(slot, self.parking.slots.spilled.get(&slot.no)));
            (slot.messages > 0).then_some(HolderView {
                client,
                connected: false,
                moves_to: None,
                held,
            })
        };
        most.into_values().filter_map(view).collect()
    }

    /// If the queue of a session is full now, publishers may have to know, by its rules: it is read.
    pub(super) fn note_full_away(&mut self, no: SessionNo, now: Now) {
        if !self.holds.rejects {
            return;
        }
        let OutboundLimits { messages_max, bytes_max } = self.queue_bound();
        let full = self
            .parking
            .slots
            .size(no)
            .is_some_and(|(messages, bytes)| messages >= messages_max || bytes >= bytes_max);
        if full && self.wakes_for(no, now) {
            self.note_full(no, now);
        }
    }

    /// A session that is noted is none: what it was owed is lost.
    pub(super) fn forget_slot(&mut self, no: SessionNo) {
        if let Some(owed) = self.parking.slots.take(no, &self.shared, &mut self.turn.batch) {
            self.settle_lost(&owed, &Held::default());
        }
        self.note_room(no);
    }

    /// What a session was owed while it was not in memory, and is not any more, is lost: its rows are
    /// damaged.
    pub(super) fn settle_lost(&mut self, owed: &Held, found: &Held) {
        for class in Class::ALL {
            let lost = owed.messages[class as usize].saturating_sub(found.messages[class as usize]);
            if lost > 0 {
                tracing::error!(lost, class = class.as_str(), "queued messages are lost");
                self.shared.ledger.settle(Settled::Dropped(DropReason::Damaged), class, lost);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_come_back_as_they_were_noted() {
        // The last life that a node can have.
        let shared = NodeShared::new(verge_model::NodeKey(1), (1 << 24) - 1, <_>::default());
        let (life, mut batch) = (shared.first_queue_seq(), Batch::new());
        let bound = |messages_max| OutboundLimits { messages_max, bytes_max: 100_000 };
        let place = |class, lane, seq, bytes, share| {
            let order = OrderKey { lane, seq };
            Waiting { class, order, bytes, share }
        };
        let own = [
            place(Class::Bulk, LANE_OWN, life + 5, 0, false),
            place(Class::Safety, LANE_OWN, life + 3, 70_000, true),
            place(Class::Control, LANE_OWN, life + (1 << 39), 1, false),
        ];
        let again =
            [place(Class::Safety, 0, 9, 10, false), place(Class::Bulk, LANE_OWN, 7, 20, true)];
        let mut slots = Slots::default();
        let no = SessionNo(3);
        slots.insert(no, &[&again[..], &own[..2]].concat(), life);
        assert!(slots.push(no, &own[2], life, bound(5)));
        assert!(!slots.push(no, &own[0], life, bound(5)), "one too many");
        assert!(!slots.push(
            no,
            &place(Class::Bulk, LANE_OWN, life, 40_000, false),
            life,
            bound(9)
        ));
        assert_eq!(slots.noted(no, &shared).unwrap().collect::<Vec<_>>(), own);
        assert!(!slots.is_all_noted(no));
        assert_eq!((slots.held().total(), slots.held().total_bytes()), (5, 70_031));
        assert_eq!(
            slots.take(no, &shared, &mut batch).unwrap().messages[Class::Safety as usize],
            2
        );
        assert_eq!(slots.held(), Held::default());
        assert_eq!(slots.noted(no, &shared).unwrap().next(), None);
        slots.insert(no, &own[1..2], life);
        assert!(slots.is_all_noted(no));
        assert_eq!(
            slots.take(no, &shared, &mut batch).unwrap().bytes[Class::Safety as usize],
            70_000
        );
    }

    #[test]
    fn a_place_after_another_takes_few_bytes() {
        let life = 1 << 40;
        let places: Vec<Waiting> = (0..100)
            .map(|number| {
                let order = OrderKey { lane: LANE_OWN, seq: life + number * 1_000 };
                Waiting { class: Class::Telemetry, order, bytes: 1_000, share: false }
            })
            .collect();
        let mut slot = Slot::new(SessionNo(1));
        places.iter().for_each(|place| slot.push(place, life));
        assert!(slot.places.len() <= 100 * 5 + 8, "{}", slot.places.len());
        assert!(size_of::<Slot>() <= 56);
    }
}
