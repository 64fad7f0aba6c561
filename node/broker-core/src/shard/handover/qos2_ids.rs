//! Keeps a session's [receipts](super::receipts) in step with its packet ids and their rows.

use verge_broker_types::ids::SessionNo;
use verge_model::{Claim, Now};
use verge_mqtt_proto::{InboundPublish, PacketId};
use verge_storage::key::{Key as _, ReceivedKey};
use verge_storage::record::{ReceivedRecord, Record as _};
use verge_storage::{Batch, Family, Op, Store, StoreError};

use super::machine::SegmentEvent;
use super::receipts::{Observed, Receipt, Receipts, Slot, digest, in_slot};
use super::state::Moving;
use crate::shard::Shard;
use crate::shard::session::Session;
use crate::shard::turn::Effect;

fn on_control(id: PacketId) -> Slot {
    Slot { id: id.get(), on_stream: false }
}

fn digest_of(publish: &InboundPublish<'_>) -> Option<u32> {
    Some(digest(publish.topic.as_str(), publish.payload))
}

/// The receipts that follow the released record in a row.
pub(in crate::shard) fn read_receipts<S: Store + ?Sized>(
    store: &S,
    key: &ReceivedKey,
) -> Result<Vec<Receipt>, StoreError> {
    let row = store.get(Family::Received, &key.encode())?.unwrap_or_default();
    Ok(row.get(1..).and_then(|it| postcard::from_bytes(it).ok()).unwrap_or_default())
}

impl Moving {
    pub(in crate::shard) fn restore_receipts(&mut self, receipts: Vec<Receipt>) {
        receipts.into_iter().for_each(|it| _ = self.change().receipts.insert(it));
    }

    /// The client has released an id of the control stream.
    pub(in crate::shard) fn forget_receipts(&mut self, id: PacketId) {
        while let Some(receipt) = { in_slot(&self.receipts, on_control(id)).next().copied() } {
            self.change().receipts.remove(&receipt);
        }
    }
}

impl Session {
    /// Frees the packet id of a repeated PUBLISH if its receipts are for other messages.
    pub(in crate::shard) fn drop_stale_receipts(
        &mut self,
        id: PacketId,
        publish: &InboundPublish<'_>,
    ) {
        let is_for_it = |it: &Receipt| it.may_be_for(digest_of(publish));
        if in_slot(&self.moving.receipts, on_control(id)).map(is_for_it).max() == Some(false) {
            self.inbound.forget(id);
        }
    }

    /// A PUBLISH on the control stream is accepted for the first time.
    pub(in crate::shard) fn note_receipt(&mut self, id: PacketId, publish: &InboundPublish<'_>) {
        self.moving.forget_receipts(id);
        let receipt = Receipt { digest: digest_of(publish), ..Receipt::bare(on_control(id)) };
        self.moving.change().receipts.insert(receipt);
    }

    /// Whether a repeated PUBLISH, or a PUBREL, has a receipt that no unheard owner can have released.
    pub(super) fn knows_id(&self, id: PacketId, publish: Option<&InboundPublish<'_>>) -> bool {
        let latest = self.moving.lacking_ids().next_back().map(|it| it.epoch);
        let is_sure = |it: &Receipt| it.origin.is_none_or(|it| Some(it.epoch) > latest);
        let slots = self.slots().filter(|slot| slot.id == id.get());
        let digest = publish.and_then(digest_of);
        slots.flat_map(|it| self.receipts_in(it)).any(|it| it.may_be_for(digest) && is_sure(&it))
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        let on_stream = |id: PacketId| Slot { id: id.get(), on_stream: true };
        self.inbound
            .iter()
            .map(on_control)
            .chain(self.received_on_streams().into_iter().map(on_stream))
    }

    fn receipts_in(&self, slot: Slot) -> impl Iterator<Item = Receipt> {
        let mut known = in_slot(&self.moving.receipts, slot).peekable();
        let bare = known.peek().is_none().then_some(Receipt::bare(slot));
        let is_open = |origin: &Claim| self.moving.pulls(*origin);
        known.map(move |it| Receipt { origin: it.origin.filter(is_open), ..*it }).chain(bare)
    }

    pub(super) fn observed(&self) -> Observed {
        let merged = self.moving.segments.iter().filter(|(_, it)| it.is_observed());
        Observed {
            receipts: self.slots().flat_map(|slot| self.receipts_in(slot)).collect(),
            segments: merged.map(|(claim, _)| *claim).collect(),
        }
    }

    /// Stops waiting for a segment's receipts. Those that its node may have released go too, because a
    /// duplicate is better than a loss.
    pub(super) fn give_up_ids(&mut self, segment: Claim, batch: &mut Batch) {
        let mut observed = self.observed();
        if observed.segments.insert(segment) {
            observed.receipts.retain(|it| it.origin.is_none_or(|it| it.epoch > segment.epoch));
            self.set_observed(observed, batch);
        }
    }

    /// The client is told that its session is new, and so repeats nothing.
    pub(super) fn give_up_all_ids(&mut self, batch: &mut Batch) {
        let segments = self.moving.claims().copied().collect();
        self.set_observed(Observed { receipts: Receipts::new(), segments }, batch);
    }

    pub(super) fn set_observed(
        &mut self,
        Observed { receipts, segments }: Observed,
        batch: &mut Batch,
    ) {
        for claim in segments {
            self.moving
                .segment_mut(claim)
                .into_iter()
                .for_each(|it| it.state.apply(SegmentEvent::IdsMerged));
        }
        let before = self.observed().receipts;
        for &Receipt { slot, .. } in before.symmetric_difference(&receipts) {
            let Some(id) = PacketId::new(slot.id) else { continue };
            match (in_slot(&receipts, slot).next(), slot.on_stream) {
                (Some(_), false) => _ = self.inbound.handle_publish(id),
                (Some(_), true) => self.restore_received([id]),
                (None, false) => self.inbound.forget(id),
                (None, true) => self.forget_orphan(id),
            }
        }
        if before != receipts {
            // They are of an earlier connection: a PUBLISH without DUP under one of them is new.
            self.inbound.reconnected();
            self.moving.change().receipts = receipts;
            self.put_all_received(batch);
        }
    }

    pub(in crate::shard) fn put_all_received(&self, batch: &mut Batch) {
        batch.delete_received_of(self.no.0);
        self.slots().for_each(|slot| self.put_slot(slot, batch));
    }

    pub(in crate::shard) fn put_received(&self, id: PacketId, batch: &mut Batch) {
        self.put_slot(on_control(id), batch);
    }

    fn put_slot(&self, slot: Slot, batch: &mut Batch) {
        let key =
            ReceivedKey { session_no: self.no.0, packet_id: slot.id, on_stream: slot.on_stream };
        let receipts = Vec::from_iter(in_slot(&self.moving.receipts, slot));
        if receipts.is_empty() {
            return batch.put(&key, &ReceivedRecord {});
        }
        let value = postcard::to_extend(&receipts, vec![ReceivedRecord::VERSION])
            .expect("numbers can be encoded");
        batch.push(Op::Put { family: Family::Received, key: key.encode(), value: value.into() });
    }
}

impl Shard {
    /// The next owner says PUBREC for each id of a segment that was just sealed. Under `strict` it is not told
    /// them before this node would have said so itself.
    pub(super) fn await_vouching(&mut self, no: SessionNo) {
        let waits = self.shared.copies.is_strict() && self.turn.is_any_order_held();
        let Some(session) = self.sessions.get_mut(&no).filter(|_| waits) else { return };
        if session.slots().count() > 0
            && let Some(sealed) = session.sealed_mut()
        {
            sealed.unvouched = true;
            self.turn.put_session(session);
            self.turn.when_durable(Effect::Vouch(no));
        }
    }

    /// Now it would.
    pub(in crate::shard) fn vouch(&mut self, no: SessionNo, now: Now) {
        let Some(sealed) = self.sessions.get_mut(&no).and_then(|it| it.sealed_mut()) else {
            return;
        };
        sealed.unvouched = false;
        let to = sealed.to;
        self.give_again(no, to.node, to, now);
    }
}
