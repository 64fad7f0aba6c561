//! Prevents duplicates when a session from another region overtakes copies of messages that it
//! already received there (`docs/internals/sessions.md#between-regions`).
//!
//! Messages that other regions accepted before the session arrived are left to its older segments
//! ([`arrivals`](crate::arrivals)) until all regions are swept. Only then may those
//! segments close, so a slow clock causes a detour but loses no message.

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::{NO_INCARNATION, RouteHead};
use verge_model::{Mutation, Now};

use crate::leaves::{Lineage, Served};
use crate::mail::HubMail;
use crate::shard::Shard;
use crate::shard::api::Output;

impl Shard {
    /// A session has come, and said nothing of its routes yet.
    pub(in crate::shard) fn note_arrival(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        self.shared.arrivals.note(no, session.is_durable(), &mut self.turn.batch);
        if self.shared.leaves.are_used() {
            let name = Served { name: session.client.shard_hash(), epoch: session.claim.epoch };
            self.shared.leaves.names.note(no, name, Lineage::Travelled);
        }
        let logs = &session.moving.segments;
        let abroad = logs.keys().find(|log| self.shared.places.is_abroad(log.node));
        let stay_open = logs.values().all(|log| log.import.routed_again().is_none());
        if let Some(log) = abroad.filter(|_| stay_open && !Mutation::CopiesCrossLate.is_on()) {
            self.shared.arrivals.note_crossing(no, now.wall);
            let head = RouteHead { incarnation: NO_INCARNATION, seq: no.0 };
            self.turn.outputs.push_back(Output::Hub(HubMail::Flush { owner: log.node, head }));
        }
    }

    /// A flush is done, which may be that of a session that came.
    pub(super) fn border_swept(&mut self, head: RouteHead, now: Now) {
        let no = SessionNo(head.seq);
        if head.incarnation == NO_INCARNATION && self.sessions.contains_key(&no) {
            self.shared.arrivals.end_crossing(no);
            self.say_routed(no, now);
        }
    }

    /// Whether the older segments of a session must not close yet. Of an open trail a next owner hears from them.
    pub(super) fn keeps_logs_open(&self, no: SessionNo) -> bool {
        self.barriers.is_open(no)
            || self.fences.is_open(no)
            || self.shared.arrivals.crossed_at(no).is_some()
    }

    /// Tells them what was withheld for that.
    pub(super) fn say_routed(&mut self, no: SessionNo, now: Now) {
        let session = self.sessions.get(&no).filter(|session| !session.is_sealed());
        let logs = session.into_iter().flat_map(|session| &session.moving.segments);
        let withheld: Vec<_> = logs
            .filter_map(|(log, segment)| Some((*log, segment.import.routed_again()?)))
            .collect();
        for (log, routed) in withheld {
            self.act(no, log, vec![routed], now);
        }
    }
}
