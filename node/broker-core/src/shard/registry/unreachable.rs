//! Handles a CONNECT when no node that holds the session answers. The shard serves the client from
//! the subscriptions in the registry, or does as `handover.unreachable` says.

use serde::{Deserialize, Serialize};
use verge_model::{ClientKey, Now};
use verge_mqtt_proto::ReasonCode;

use crate::shard::Shard;
use crate::shard::api::{ConnId, SessionNo};
use crate::shard::handover::state::Homes;

/// The user property, and its value, by which CONNACK says that the session's last owner was not heard: what
/// that holds comes late if at all, and what was in flight there may come twice.
pub const WITHOUT_OWNER: (&str, &str) = ("verge-handover", "incomplete");

/// What becomes of such a CONNECT when it has waited for as long as it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unreachable {
    /// It is served with the subscriptions that the session's homes know.
    #[default]
    Wait,
    /// It is told that no session is present, and has no subscriptions.
    NewSession,
    /// It is refused with "Server unavailable" (0x88).
    Refuse,
}

impl Shard {
    /// The registry has named the owner of a session that a CONNECT waits for. If that node is
    /// silent, the wait counts from when it stopped answering, so that only the first clients pay.
    ///
    /// Not with session copies, which are recovered during the wait, and not for a node of another
    /// region, which may answer without a link of its own.
    pub(super) fn count_silence(&mut self, client: &ClientKey, now: Now) {
        let Some(no) = self.open_of(client).filter(|_| !self.shared.copies.are_made()) else {
            return;
        };
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let owner = session.moving.claiming.filter(|_| session.moving.homes == Homes::Heard);
        let owner =
            owner.map(|claim| claim.node).filter(|node| !self.shared.places.is_abroad(*node));
        let since = owner.and_then(|node| self.shared.silences.since(node));
        let (Some(since), Some(pending)) = (since, &mut session.pending) else { return };
        let due = now.mono.max(since + self.config.handover_unreachable_wait);
        pending.deadline = pending.deadline.min(due);
        let moves = session.moving.change();
        moves.hold_until = moves.hold_until.map(|until| until.min(due));
        self.arm(no);
    }

    /// The CONNECT that waits for a session has done so for long enough.
    pub(in crate::shard) fn owner_unreachable(&mut self, no: SessionNo, conn: ConnId, now: Now) {
        match self.config.terms.unreachable {
            Unreachable::Wait => self.serve_without_owner(no, true, now),
            Unreachable::NewSession => self.serve_without_owner(no, false, now),
            // The claim stays, so that the session is here when its owner is back.
            Unreachable::Refuse => self.refuse_unreachable(conn, now),
        }
    }

    pub(super) fn refuse_unreachable(&mut self, conn: ConnId, now: Now) {
        let reason = ReasonCode::ServerUnavailable;
        self.shared.counters.connect_refused(reason.name());
        self.disconnect_saying(conn, reason, "the nodes that know this session do not answer", now);
    }

    /// Nobody who has the session answers: it is served from what its homes know, and the log is
    /// imported when its node is back. Without `present` its client is told to begin anew.
    pub(in crate::shard) fn serve_without_owner(&mut self, no: SessionNo, present: bool, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        self.shared.counters.handover_unreachable(1);
        // Another node may serve it under the same epoch, or have done so a moment ago.
        session.outbound.set_ids(session.claim.epoch, self.config.node.0 as u16);
        if let Some(entry) = &mut session.entry {
            entry.may_be_stale = true;
        }
        let moves = session.moving.change();
        (moves.homes, moves.without_owner) = (Homes::Heard, true);
        let is_known = moves.unproven.take().is_none_or(|unproven| unproven.instead.is_some());
        let is_known = is_known && !moves.has_ended;
        // What its client has let go of there since it left here is not known.
        session.forget_all_received();
        self.turn.batch.delete_received_of(no.0);
        if let Some(fragment) = session.moving.change().claiming.take()
            && let Some(state) = session.moving.fragment_mut(fragment)
        {
            state.headed = true;
            self.journal.unreachable(session, fragment);
        }
        self.adopt_subscriptions(no, now);
        self.admit_pending(no, present && is_known, now);
        self.let_go(no, now);
        self.ask_route_head(no);
    }
}
