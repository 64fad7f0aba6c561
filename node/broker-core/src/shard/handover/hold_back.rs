//! Delays a session's new messages, for a limited time, until its older log segments arrive
//! ([`Session::hold`](crate::shard::session::Session::hold)).

use verge_model::Now;

use crate::shard::Shard;
use crate::shard::api::SessionNo;
use crate::shard::handover::state::Pace;

impl Shard {
    /// A log is complete up to where it was sealed. What comes straight from now on may still have to
    /// wait for what the log's owner gets alone.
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

    /// New messages waited long for an older log. As long as that gets on they wait longer, but for
    /// warnings.
    pub(super) fn held_long(&mut self, no: SessionNo, now: Now) {
        let hold = now.mono + self.config.handover_hold;
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let (behind, pace) = (session.is_behind(), session.moving.pace);
        // What one log brings may have been had from the owner of another, who has not answered.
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
