//! Handles a CONNECT when no node that holds the session answers. The shard serves the client from
//! the subscriptions in the registry, or does as `handover.unreachable` says.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::options::Unreachable;
use verge_broker_types::row_marks::Author;
use verge_model::{ClientKey, NodeKey, Now};
use verge_mqtt_proto::ReasonCode;

use super::machine::{MoveEvent, Registry, SegmentEvent};
use crate::rules::order::Move;
use crate::shard::Shard;
use crate::shard::api::{Answered, ConnId, ShardConfig};
use crate::shard::subscribe::nearby;

/// The user property, and its value, by which CONNACK says that the session's last owner was not heard: what
/// that holds comes late if at all, and QoS 2 messages that it may have completed wait for it.
pub const WITHOUT_OWNER: (&str, &str) = ("verge-handover", "incomplete");

/// The default of `handover.unreachable_wait`. An operator who sets more prefers order to a quick CONNACK.
const WAIT_DEFAULT: Duration = Duration::from_secs(2);

/// How often a waiting CONNECT checks whether the owner has fallen silent.
const SILENCE_CHECK: Duration = Duration::from_millis(50);

impl Shard {
    /// The registry has named the owner of a session that a CONNECT waits for. If that node is silent, the
    /// client is served without it. If not, it is checked again shortly.
    ///
    /// Where waiting is preferred, the wait counts from when the node fell silent, so that only the first
    /// clients pay. A node of another region may answer without a link of its own, and is waited for.
    pub(in crate::shard) fn count_silence(&mut self, client: &ClientKey, now: Now) {
        let Some(no) = self.open_of(client) else { return };
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let owner = session
            .moving
            .claiming()
            .filter(|_| session.moving.state.registry() == Registry::Answered);
        let owner = owner.filter(|claim| !self.shared.places.is_abroad(claim.node));
        let (Some(owner), Some(pending)) = (owner, &mut session.pending) else { return };
        let moves = session.moving.change();
        let Some(since) = self.shared.silences.since(owner.node) else {
            moves.silence_check = Some(now.mono + SILENCE_CHECK);
            return self.arm(no);
        };
        let wait = self.config.handover_unreachable_wait;
        let due = match (self.shared.copies.are_made(), prefers_waiting(&self.config)) {
            // The copy at its backup node is waited for.
            (true, _) => return,
            (false, true) => now.mono.max(since + wait),
            (false, false) => now.mono,
        };
        pending.deadline = pending.deadline.min(due);
        moves.hold_until = moves.hold_until.map(|until| until.min(due));
        self.arm(no);
    }

    /// Whether a node is silent, so that newer messages do not wait for its segment.
    pub(in crate::shard) fn is_absent(&self, node: NodeKey) -> bool {
        let waits = self.shared.copies.are_made() || prefers_waiting(&self.config);
        let is_silent = self.shared.silences.since(node).is_some();
        !waits && is_silent && !self.shared.places.is_abroad(node)
    }

    /// The CONNECT that waits for a session has done so for long enough.
    pub(in crate::shard) fn owner_unreachable(&mut self, no: SessionNo, conn: ConnId, now: Now) {
        let has_ended =
            self.sessions.get(&no).is_some_and(|session| session.moving.state.has_ended());
        match self.config.terms.unreachable {
            _ if has_ended => self.serve_without_owner(no, false, now),
            Unreachable::Wait => self.serve_without_owner(no, true, now),
            Unreachable::NewSession => self.serve_without_owner(no, false, now),
            // The claim stays, so that the session is here when its owner is back.
            Unreachable::Refuse => self.refuse_unreachable(conn, now),
        }
    }

    pub(in crate::shard) fn refuse_unreachable(&mut self, conn: ConnId, now: Now) {
        let reason = ReasonCode::ServerUnavailable;
        self.shared.counters.connect_refused(reason.name());
        self.disconnect_saying(conn, reason, "the nodes that know this session do not answer", now);
    }

    /// A node that has not heard all registry replicas has begun a session for a client that may have one elsewhere.
    pub(in crate::shard) fn note_begun_unasked(&mut self, client: &ClientKey, answered: Answered) {
        // Only these count, or every new client would while one replica is off.
        let is_cut_off = answered == Answered::Nobody
            || self.peers.is_empty()
            || self.shared.silences.any(|node| self.shared.places.is_abroad(node));
        let session = self.open_of(client).and_then(|no| self.sessions.get_mut(&no));
        if let Some(session) = session.filter(|it| it.conn.is_some() && it.is_durable()) {
            session.moving.change().state.apply(MoveEvent::ServedWithoutRegistry);
            self.shared.counters.handover_unreachable(is_cut_off.into());
        }
    }

    /// Nobody who has the session answers: it is served from what its registry replicas know, and the segment is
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
        let claiming = moves.claiming();
        moves.last_values.is_disordered = true;
        moves.state.apply(MoveEvent::ServedWithoutSource);
        let is_known = moves.unproven.take().is_none_or(|unproven| unproven.instead.is_some());
        let is_known = is_known && !moves.state.has_ended();
        let silent = claiming
            .filter(|log| moves.segments.get(log).is_some_and(|it| it.state.awaits_header()));
        if let Some(log) = silent {
            moves.segments.entry(log).and_modify(|segment| segment.state.apply(SegmentEvent::Skip));
            if moves.segments.get(&log).is_some_and(|it| it.import.is_asking()) {
                let left = Move { author: Author::of(&session.client.author()), from: log.node };
                left.leave_open(&self.shared, &mut self.turn.batch, now);
            }
            self.journal.unreachable(session, log);
        }
        if !present {
            session.give_up_all_ids(&mut self.turn.batch);
        }
        let has_come = silent.is_some() && session.subscriptions.keys().next().is_none();
        if present && is_known && has_come {
            // What was routed before now is the silent node's to send, or to hand over.
            self.note_arrival(no, now);
        }
        if present && is_known {
            nearby::note_gap(no, &self.shared, &mut self.timers, now);
        }
        self.adopt_subscriptions(no, now);
        self.admit_pending(no, present && is_known, now);
        self.let_go(no, now);
        self.ask_route_head(no);
    }
}

pub(super) fn prefers_waiting(config: &ShardConfig) -> bool {
    config.handover_unreachable_wait > WAIT_DEFAULT || config.terms.unreachable != Unreachable::Wait
}
