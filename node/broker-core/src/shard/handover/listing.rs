//! A session's older segments as its row and its sealed header list them.
//!
//! Those released formats have no field for the segments whose QoS 2 packet ids are awaited. They are
//! named a second time, oldest first.

use verge_model::{Claim, Millis, Mutation, Now};
use verge_storage::record::{FragmentRecord, SessionRecord};

use super::machine::MoveEvent;
use super::segment::Segment;
use super::state::Moving;

impl Moving {
    pub(super) fn listed(&self) -> impl Iterator<Item = (&Claim, &Segment)> {
        let awaited = self.segments.iter().filter(|(_, it)| !it.is_observed());
        self.segments.iter().chain(awaited).map(|(log, segment)| (log, &**segment))
    }

    pub(in crate::shard) fn records(&self) -> Vec<FragmentRecord> {
        let listed = self.listed().filter(|_| !Mutation::LogsNotStored.is_on());
        listed
            .map(|(claim, segment)| FragmentRecord {
                claim: *claim,
                headed: !segment.state.awaits_header(),
            })
            .collect()
    }

    pub(in crate::shard) fn restore_segments(&mut self, records: &[FragmentRecord], now: Now) {
        for record in records {
            let (moves, mut segment) = (self.change(), Segment::to_pull(!record.headed, now));
            segment.import.begin(now.mono);
            if record.headed && !moves.segments.contains_key(&record.claim) {
                segment.state.apply(super::machine::SegmentEvent::IdsMerged);
            }
            moves.segments.insert(record.claim, segment);
        }
    }

    /// Goes on with the move of a restored session that this node still owns.
    pub(in crate::shard) fn resume_import(
        &mut self,
        record: &SessionRecord,
        hold_until: Millis,
        now: Now,
    ) {
        let moves = self.change();
        if let Some(awaited) = record.open_fragments.iter().find(|segment| !segment.headed) {
            moves.state.apply(MoveEvent::Claim(awaited.claim));
            // A session that was claimed without its client takes the Will of the awaited header.
            if record.disconnected_at.is_some() && record.will.is_none() {
                moves.state.apply(MoveEvent::Offered);
            }
        }
        moves.hold_until = Some(hold_until);
        moves.forget_arrival();
        moves.last_values.is_disordered = true;
        moves.doubt.restored_at = Some(now.mono);
    }
}
