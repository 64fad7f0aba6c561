//! Delays a session's new messages, for a limited time, until its older log segments arrive
//! ([`Session::hold`](crate::shard::session::Session::hold)).

use verge_broker_types::ids::SessionNo;
use verge_model::{Claim, Mutation, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Hold, OrderKey};
use verge_storage::key::LANE_IMPORTED;

use super::state::Pace;
use crate::shard::Shard;
use crate::shard::session::Session;

impl Shard {
    /// A segment is complete up to where it was sealed. What comes straight from now on may still have to
    /// wait for what the segment's owner gets alone.
    pub(super) fn caught_up(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.hold();
        self.pump(no, now);
    }

    /// New messages wait no longer.
    pub(in crate::shard) fn let_go(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let (behind, was_brief) = (session.is_behind(), session.moving.doubt.is_brief);
        if let Some(moves) = session.moving.kept() {
            moves.doubt.is_brief = false;
            if moves.straight.let_go() || behind {
                moves.last_values.is_disordered = true;
                self.shared.counters.order_given_up(1);
            }
            (moves.hold_until, moves.pace) = (None, Pace::default());
        }
        session.hold();
        if was_brief {
            self.review_doubt(no, now);
        }
        self.pump(no, now);
    }

    /// New messages waited long for an older segment. As long as that gets on they wait longer, but for
    /// warnings.
    pub(super) fn held_long(&mut self, no: SessionNo, now: Now) {
        let hold = now.mono + self.config.handover_hold;
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let (behind, pace) = (session.is_behind(), session.moving.pace);
        // What one segment brings may have been had from the owner of another, who has not answered.
        if behind && (!pace.came || (!pace.long && session.is_unheard())) {
            self.shared.counters.handover_unheard(1);
        }
        if let Some(moves) = session.moving.kept().filter(|_| behind && pace.came) {
            moves.hold_until = Some(hold);
            moves.pace = Pace { came: false, long: true };
            session.hold();
            return self.pump(no, now);
        }
        self.let_go(no, now);
    }
}

impl Session {
    /// Whether an older segment, as it was sealed, is not complete here.
    pub(crate) fn is_behind(&self) -> bool {
        self.moving.segments.values().any(|fragment| fragment.is_awaited())
    }

    /// Whether the owner of an older segment that newer messages wait for has not answered at all.
    pub(crate) fn is_unheard(&self) -> bool {
        let mut fragments = self.moving.segments.values();
        fragments.any(|fragment| fragment.is_awaited() && fragment.import.is_asking())
    }

    /// Holds back what older segments come before, for as long as that is worth waiting for; true if
    /// nothing is held.
    pub(crate) fn hold(&mut self) -> bool {
        let behind = self.is_behind();
        let (ahead, from) = self.moving.straight.held();
        let (held, from) = match self.moving.hold_until.filter(|_| !Mutation::NothingHeld.is_on()) {
            Some(_) if behind && self.moving.pace.long => (Hold::Routine, 0),
            Some(_) if behind && self.moving.merges() => (Hold::All, 0),
            Some(_) if behind => (Hold::Own, 0),
            Some(_) => (ahead, from),
            None => (Hold::None, 0),
        };
        self.outbound.hold(held);
        if from > 0 {
            self.outbound.hold_from(from);
        }
        held == Hold::None
    }

    /// The place of an imported message in the order; `log` brought it, if it is part of a line.
    pub(crate) fn import_order(&mut self, log: Option<Claim>, message: &Message) -> OrderKey {
        let order = |seq| OrderKey { lane: LANE_IMPORTED, seq };
        let is_free = |seq: &u64| !self.outbound.is_taken(order(*seq));
        let free = |from| (from..=u64::MAX).find(is_free).unwrap_or(from);
        order(match log {
            Some(log) => self.moving.change().straight.import(log, message, free),
            None => free(crate::shard::handover::reorder::place_of(message)),
        })
    }
}
