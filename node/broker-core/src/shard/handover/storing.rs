//! Stores what a target has pulled, and tells the import whether that succeeded.

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::handover::{EntryState, TransferEntry};
use verge_model::{Claim, Now};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::session::Stored;

use super::machine::SegmentEvent;
use crate::ledger::{DropReason, Opened, Settled};
use crate::shard::Shard;
use crate::shard::queue::size::{IN_MEMORY_MAX, Size};
use crate::shard::turn::Effect;

impl Shard {
    /// Takes in entries of an older segment, in order.
    pub(super) fn take_entries(
        &mut self,
        no: SessionNo,
        fragment: Claim,
        entries: Vec<TransferEntry>,
        now: Now,
    ) {
        self.note_entries(no, fragment, entries.len());
        let mut storing = Vec::with_capacity(entries.len());
        let mut promise = self.config.promise;

        for mut transfer in entries {
            self.shared.peer_clocks.translate(&mut transfer.message.expires_at, fragment.node, now);
            promise = self.shared.rules.custody_promise(&transfer.message.topic, promise);
            if transfer.qos == QoS::ExactlyOnce.bits() && transfer.state != EntryState::Queued {
                promise = self.shared.rules.packet_id_promise(promise);
            }
            let id = transfer.name();
            // The source takes it off its books, whatever becomes of it here.
            let class = transfer.message.class;
            self.shared.ledger.open(Opened::Imported, class, 1);
            let settled = match self.take_entry(no, fragment, transfer, now) {
                Ok(None) => {
                    storing.push(id);
                    continue;
                }
                Ok(Some(settled)) => settled,
                Err(error) => {
                    self.shared.counters.bad_frame(1);
                    tracing::error!(%error, "skipped an unreadable log segment entry");
                    Settled::Dropped(DropReason::Unreadable)
                }
            };
            self.shared.ledger.settle(settled, class, 1);
        }
        if let Some(session) = self.sessions.get_mut(&no) {
            if let Some(moves) = session.moving.kept() {
                moves.pace.came = true;
                moves.storing += 1;
                if let Some(segment) = moves.segments.get_mut(&fragment) {
                    segment.storing = storing;
                }
            }
            session.hold();
        }
        self.turn.promise(promise);
        self.turn.when_durable(Effect::EntriesStored { session: no, fragment });
    }

    /// A batch with entries or a header is stored, or will not be.
    pub(in crate::shard) fn not_storing(&mut self, no: SessionNo) {
        let session = self.sessions.get_mut(&no);
        if let Some(moves) = session.and_then(|session| session.moving.kept()) {
            moves.storing = moves.storing.saturating_sub(1);
        }
    }

    /// Entries were not stored, and come again: until then only memory has them.
    pub(in crate::shard) fn entries_not_stored(
        &mut self,
        no: SessionNo,
        fragment: Claim,
        now: Now,
    ) {
        self.not_storing(no);
        if let Some(session) = self.sessions.get_mut(&no)
            && let Some(segment) = session.moving.segment_mut(fragment)
        {
            segment.import.not_stored(now.mono);
            for id in std::mem::take(&mut segment.storing) {
                session.outbound.note_stored(id, Stored::Nowhere);
            }
        }
        self.pump(no, now);
        self.arm(no);
    }

    /// The header of an older segment was not stored, and comes again.
    pub(in crate::shard) fn header_not_stored(&mut self, no: SessionNo, fragment: Claim, now: Now) {
        self.not_storing(no);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let decides = session.moving.claiming() == Some(fragment);
        let Some(segment) = session.moving.segment_mut(fragment) else { return };
        if decides {
            segment.state.apply(SegmentEvent::Await);
        }
        segment.import.not_stored(now.mono);
        self.arm(no);
    }

    /// Entries are stored: the source may forget them, the client may have them.
    pub(in crate::shard) fn entries_stored(&mut self, no: SessionNo, fragment: Claim, now: Now) {
        self.not_storing(no);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if !session.moving.is_storing() && Size::of(&session.outbound).exceeds(IN_MEMORY_MAX) {
            session.outbound.put_away();
        }
        let Some(segment) = session.moving.segment_mut(fragment) else { return self.pump(no, now) };
        let actions = segment.import.entries_durable(now.mono);
        self.note_backlog(no, now);
        self.act(no, fragment, actions, now);
        self.pump(no, now);
        self.arm(no);
    }
}
