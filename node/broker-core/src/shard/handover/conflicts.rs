//! Resolves other nodes' claims on a session that this node has also claimed, and handles clients
//! that compete for one ClientId.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_model::{Claim, ClientKey, Millis, Mutation, Now};

use super::machine::{MoveEvent, SegmentEvent};
use super::segment::Segment;
use crate::ledger::Settled;
use crate::shard::api::ConnId;
use crate::shard::offline::preload::Said;
use crate::shard::session::Ownership;
use crate::shard::session::connect::PendingConnect;
use crate::shard::subscribe::nearby;
use crate::shard::{Shard, Timer};

/// How long a session that left this node again and again is let be where it is. Each move costs all nodes, and
/// two clients by one ClientId that both connect at once would do nothing else.
const LET_BE: Duration = Duration::from_secs(1);

/// Logs of a session that left here lately: it has come back that often.
const LEFT_OFTEN: usize = 2;

/// After so many claims in quick succession, the lesser of two nodes lets the other win.
const BIDS_MAX: u8 = 3;

/// Two nodes that both have a connection of a client, one of them dead, would outbid each other for ever.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bids {
    count: u8,
    last: Millis,
}

impl Bids {
    pub(super) const NONE: Self = Self { count: 0, last: Millis(0) };

    fn admit(&mut self, is_lesser: bool, now: Millis) -> bool {
        let count = if now < self.last + 2 * LET_BE { self.count.saturating_add(1) } else { 1 };
        let is_admitted = count <= BIDS_MAX || !is_lesser;
        if is_admitted {
            *self = Self { count, last: now };
        }
        is_admitted
    }
}

impl Shard {
    /// Whether a session that this client wants left here a moment ago, and not for the first time. If so,
    /// gives until when its CONNECT waits.
    fn rival_until(&self, client: &ClientKey, now: Now) -> Option<Millis> {
        let logs = self.sealed.of_client(client, Claim::default());
        let left: Vec<_> = logs
            .filter_map(|no| match &self.sessions.get(&no)?.ownership {
                Ownership::Sealed(sealed) => Some(now.wall.since(sealed.at)),
                Ownership::Open => None,
            })
            .collect();
        let last = left.iter().min().filter(|_| left.len() >= LEFT_OFTEN)?;
        let rest = LET_BE.checked_sub(*last).filter(|rest| !rest.is_zero())?;
        Some(now.mono + rest)
    }

    /// Gives a CONNECT back, unless it waits since another client has its session.
    pub(in crate::shard) fn let_rival_be(
        &mut self,
        pending: PendingConnect,
        now: Now,
    ) -> Option<PendingConnect> {
        let Some(until) = self.rival_until(&pending.client, now) else { return Some(pending) };
        let conn = self.conns.get_mut(&pending.conn)?;
        self.timers.set(until, Timer::Rival(conn.id));
        conn.auth.get_or_insert_default().wait(pending);
        None
    }

    /// The session was let be for long enough.
    pub(in crate::shard) fn conflict_timeout(&mut self, id: ConnId, now: Now) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let Some(segment) = &mut conn.auth else { return };
        let (pending, is_over) = segment.take_waiting();
        if is_over {
            conn.auth = None;
        }
        if let Some(pending) = pending {
            self.place_now(*pending, now);
        }
    }

    /// A greater claim than ours is known. With a client here that is proof of life: we claim
    /// beyond it; without, the session is no longer ours to fight for.
    pub(in crate::shard) fn claim_again(&mut self, no: SessionNo, by: Claim, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if by.node != self.config.node
            && (session.conn.is_some() || session.pending.is_some())
            && session
                .moving
                .change()
                .bids
                .admit(self.config.node < by.node && by.epoch >= session.claim.epoch, now.mono)
        {
            self.claim_beyond(no, by, now);
        } else if session.conn.is_none()
            && session.pending.is_none()
            && session.moving.superseded().is_none()
            && session.entry.as_ref().is_some_and(|entry| entry.owner_claim() == by)
        {
            // It gave way before a restart. No replica says so again, since its entry names the winner.
            let client = session.client.clone();
            self.superseded(&client, by, false, now);
        }
    }

    /// The claim of this node that follows another. It also follows all that segments were given for here: what was
    /// gathered is named as a claim of this node, of an epoch that this node may not have heard of otherwise.
    pub(in crate::shard) fn claim_after(&self, client: &ClientKey, other: Claim) -> Claim {
        let (sealed, ended) = (self.sealed_of(client), self.ended.claim_of(client));
        let known = [sealed, ended, self.pointer_of(client), self.gathering.last_of(client)];
        known.into_iter().flatten().fold(other, Claim::max).superseded_by(self.config.node)
    }

    /// Claims a session anew, and asks for the segment of `told` too.
    pub(in crate::shard) fn claim_beyond(&mut self, no: SessionNo, told: Claim, now: Now) {
        let wait = now.mono + self.config.handover_unreachable_wait;
        self.recall_for_merge(no, now);
        let is_routed = self.mark_conflicting(no, now);
        let Some(session) = self.sessions.get(&no) else { return };
        // Its entry may name a later owner, of whom no home would tell it then.
        let named = session.entry.as_ref().map(|entry| entry.owner_claim());
        let by = named.filter(|by| by.node != self.config.node).map_or(told, |by| by.max(told));
        let claim = self.claim_after(&session.client, by.max(session.claim));
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.note_own_sendings();
        let older = std::mem::replace(&mut session.claim, claim);
        session.outbound.set_ids(claim.epoch, 0);
        let moves = session.moving.change();
        moves.reminder = None;
        if let Some(unproven) = &mut moves.unproven {
            // It was said of another segment than the one that decides from now on.
            unproven.refusal = None;
        }
        let claiming = moves.claiming().is_some();
        moves.state.apply(MoveEvent::Reclaim(by));
        moves.segments.entry(by).or_insert_with(|| Segment::to_pull(claiming, now));
        moves.segments.entry(told).or_insert_with(|| Segment::to_pull(false, now));
        for (_, segment) in
            moves.segments.iter_mut().filter(|(it, _)| is_routed && [by, told].contains(it))
        {
            segment.state.apply(SegmentEvent::Conflicts);
        }
        moves.doubt.resume = None;
        // Who was asked under the old claim is asked under the new one.
        for (claim, segment) in moves.segments.iter_mut().filter(|_| claiming) {
            segment.state.apply(SegmentEvent::awaiting(*claim == by));
        }
        session.moving.restart_imports(now);
        session.remember_from(now);
        let client = session.client.clone();
        self.forget_copied(&client, older);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if claiming {
            session.moving.change().hold_until = Some(wait);
        }
        if let Some(pending) = &mut session.pending {
            pending.deadline = wait;
        }
        if let Some(entry) = &mut session.entry {
            entry.mark_drained(older);
            entry.claim(claim, false);
        }
        self.store_claim(no);
        self.review_doubt(no, now);
        self.count_silence(&client, now);
    }

    /// The registry replicas know a greater claim on a session than the one this node wrote under.
    pub(in crate::shard) fn superseded(
        &mut self,
        client: &ClientKey,
        winner: Claim,
        clean: bool,
        now: Now,
    ) {
        if !self.hears_later(client, Said::Superseded { winner, clean }) {
            self.give_way(client, winner, clean, now);
        }
    }

    /// Lets the session go to the greater claim, if it is one.
    pub(in crate::shard) fn give_way(
        &mut self,
        client: &ClientKey,
        winner: Claim,
        clean: bool,
        now: Now,
    ) {
        if self.may_be_replaced(client, winner, clean) {
            return;
        }
        let Some(no) = self.found(client, now) else { return };
        let Some(session) = self.sessions.get(&no) else { return };
        let ours = session.claim;
        if winner <= ours || winner.node == self.config.node {
            return;
        }
        if clean && Mutation::UnseenSessionDiscarded.is_on() {
            return self.discard(no, now);
        }
        // Who starts clean has seen no claim, so that an equal epoch says nothing. Nor does a lesser one, of a
        // session that began where nobody could be asked.
        let is_unasked = session.entry.as_ref().is_some_and(|entry| entry.is_unasked())
            && !self.takeovers.get(client).is_some_and(|it| it.replaces(ours));
        // The winner may be a clean start that has already superseded our claim, and only raised its epoch.
        let is_raised = session.moving.superseded().is_some_and(|by| by.node == winner.node);
        let is_equal = winner.epoch == ours.epoch || clean && is_raised;
        let stays = match clean {
            true => session.pending.is_some() || session.conn.is_some() && is_unasked && !is_equal,
            false => {
                (session.conn.is_some() || session.pending.is_some()) && (is_equal || is_unasked)
            }
        };
        if stays {
            return self.claim_again(no, winner, now);
        }
        if Mutation::LogOfLoserDropped.is_on() {
            return self.end_session(no, Settled::Discarded, now);
        }
        // The winner may not know that there is a segment here.
        let Some(session) = self.sessions.get_mut(&no) else { return };
        // The winner may have sent the client what waits here.
        if session.conn.is_some() {
            if session.moving.superseded().is_none()
                && self.shared.silences.since(winner.node).is_none()
            {
                session.doubt_briefly(now.mono + self.config.handover_hold);
            }
            session.doubt_all(now);
            nearby::note_gap(no, &self.shared, &mut self.timers, now);
        }
        session.moving.supersede(winner);
        self.remind(no, now);
    }

    /// The client of a session that nobody keeps has begun another at another node: its connection ends
    /// as if the other were here, and the session with it [MQTT-3.1.4-3]. Of a session that is kept its
    /// registry replicas say who has it.
    pub(in crate::shard) fn taken_over(&mut self, client: &ClientKey, ended: SessionNo, now: Now) {
        let open = self.open_of(client).filter(|no| *no == ended);
        let nobody_keeps =
            |no: &SessionNo| self.sessions.get(no).is_some_and(|s| s.entry.is_none());
        if let Some(no) = open.filter(nobody_keeps) {
            self.end_connection_here(no, now);
        }
    }

    /// Ends the connection of a session whose client is at another node.
    pub(in crate::shard) fn end_connection_here(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if !self.config.terms.publishes_will_on_takeover() {
            session.will = None;
        }
        self.take_over_here(no, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lesser_node_stops_bidding_and_only_for_a_while() {
        let admitted = |is_lesser| {
            let mut bids = Bids::NONE;
            [10, 20, 30, 40, 5_000].map(|at| bids.admit(is_lesser, Millis(at)))
        };
        assert_eq!(admitted(true), [true, true, true, false, true]);
        assert_eq!(admitted(false), [true; 5]);
    }
}
