//! The old owner's side of a handover: seals the log segment, waits while it is pulled, and deletes it.
//!
//! The state is the session's [`Ownership`]: open, sealed, closed, gone. Requests are idempotent: a
//! repeated request gets the same answer.
//!
//! The source keeps the session's routes until every node of the region, including those that are
//! unreachable or down, confirms that all it planned before it knew the target's routes has
//! arrived. A node that returns with an empty or outdated disk reports the session as lost, and the
//! target continues without the segment.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RouteHead;
use verge_mesh_proto::crdt::sessions::FragmentState;
use verge_mesh_proto::handover::{Body, HandoverFrame, Refusal};
use verge_model::{Claim, ClientKey, Mutation, NodeKey, Now};
use verge_mqtt_proto::ReasonCode;
use verge_mqtt_proto::session::{Hold, OrderKey};

use super::machine::{MoveEvent, SealedEvent, SealedState};
use crate::ledger::Settled;
use crate::mail::HubMail;
use crate::shard::Shard;
use crate::shard::api::{Output, Side};
use crate::shard::offline::preload::Said;
use crate::shard::registry::lookup::LogThatWaits;
use crate::shard::session::{Ownership, Sealed, Session};
use crate::shard::turn::Effect;
use crate::shard::turn::deadline::Due;

/// How long after the last word from the new owner it is reminded of a segment, and how often at least
/// from then on. An owner that is there asks more often.
pub(in crate::shard) const REMINDER_FIRST: Duration = Duration::from_secs(8);
pub(super) const REMINDER_LAST: Duration = Duration::from_secs(60);

impl Shard {
    /// Another node claims a session this node has, had, or is thought to have.
    pub(in crate::shard) fn handle_takeover(
        &mut self,
        from: NodeKey,
        client: &ClientKey,
        fragment: Claim,
        claim: Claim,
        now: Now,
    ) {
        if !self.hears_later(client, Said::Claimed { from, fragment, claim }) {
            self.answer_claim(from, client, fragment, claim, now);
        }
    }

    /// Gives the segment, or says why not.
    pub(in crate::shard) fn answer_claim(
        &mut self,
        from: NodeKey,
        client: &ClientKey,
        fragment: Claim,
        claim: Claim,
        now: Now,
    ) {
        let open = self.found(client, now);
        let log = (client.clone(), fragment);
        // What was gathered here may be named later than the session that is open here.
        let is_unknown = !self.sealed.contains(&log) && !self.gathering.is_storing(&log);
        if fragment.node == self.config.node
            && is_unknown
            && let Some(session) = open.and_then(|no| self.sessions.get_mut(&no))
            && session.claim < fragment
            && !session.is_sealed()
        {
            // An old backup was restored: the session had been elsewhere since, and had come back.
            session.claim = fragment;
        }
        let open = open
            .filter(|no| self.sessions.get(no).is_some_and(|session| session.claim == fragment));
        if let Some(no) = open {
            // Whoever claims it cannot have known of a rival of its own epoch, which may have served the client.
            let rival = self.sessions.get(&no).and_then(|session| session.moving.superseded());
            if let Some(by) = rival.filter(|by| by.epoch == claim.epoch && by.node != claim.node) {
                let refusal = Refusal::Superseded { by };
                return self.refuse_handover(from, client, fragment, claim, refusal);
            }
            // A claim is later than every segment that it is for.
            return self.seal(no, from, claim, now);
        }
        let Some(no) = self.sealed.get(&log) else {
            // What it had is in these segments now, of which the claimant may not know.
            let later =
                self.sealed.of_client(client, fragment).filter_map(|no| self.sessions.get(&no));
            let taker = self.pointers.get(client).filter(|to| *to > fragment);
            for fragment in
                Vec::from_iter(later.map(|it| it.claim).chain(taker).filter(|it| *it < claim))
            {
                let frame =
                    HandoverFrame { client: client.clone(), fragment, claim, body: Body::Nudge };
                self.send_handover(from, frame.encode());
            }
            // A segment that another has taken over whole is over, though whoever asks has not heard so.
            let given = self.pointers.get(client).is_some_and(|to| to > fragment);
            let refusal = match self.pointer_beyond(client, fragment, claim) {
                Some(by) => Refusal::Superseded { by },
                None if given || self.went_on_here(client, fragment) || self.ended.has(client) => {
                    Refusal::Unknown
                }
                None => {
                    if from != self.config.node {
                        self.offers.lost_at = Some(now.mono);
                    }
                    Refusal::Lost
                }
            };
            return self.refuse_handover(from, client, fragment, claim, refusal);
        };
        self.give_again(no, from, claim, now);
    }

    /// Whether a later segment of this node has all that `log` had: the session was claimed anew without having
    /// left, or has imported it.
    fn went_on_here(&self, client: &ClientKey, log: Claim) -> bool {
        let is_drained = |session: &Session| {
            session.entry.as_ref().and_then(|entry| entry.fragments.get(&log))
                == Some(&FragmentState::Drained)
        };
        let mut later = self.sealed.of_client(client, log).filter_map(|no| self.sessions.get(&no));
        // The open session itself asks, when another node's header still lists its earlier claim.
        self.open_of(client).and_then(|no| self.sessions.get(&no)).is_some_and(is_drained)
            || later
                .any(|session| is_drained(session) && !session.moving.segments.contains_key(&log))
    }

    /// A claim later than the segment asked for that whoever claims it cannot have known of: the one
    /// under which this node has the session now, or one it gave it away for.
    fn pointer_beyond(&self, client: &ClientKey, fragment: Claim, claim: Claim) -> Option<Claim> {
        let open = self.open_of(client).and_then(|no| self.sessions.get(&no)).map(|s| s.claim);
        let open = open.filter(|open| *open > fragment && *open != claim);
        let given = self.pointers.get(client).max(self.sealed_of(client));
        let given = given.filter(|to| to.epoch >= claim.epoch && to.node != claim.node);
        open.max(given)
    }

    /// Stops serving a session and makes its segment ready to be read.
    fn seal(&mut self, no: SessionNo, from: NodeKey, claim: Claim, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        if !session.is_durable() {
            // It would have ended with its connection, and that has ended: nothing to give.
            let (client, fragment) = (session.client.clone(), session.claim);
            self.end_connection_here(no, now);
            self.end_with_logs(no, Settled::Discarded, now);
            return self.refuse_handover(from, &client, fragment, claim, Refusal::Unknown);
        }
        let waiting = session.pending.as_ref().map(|pending| pending.conn);
        let conns: Vec<_> = session.conn.into_iter().chain(waiting).collect();
        if session.moving.claiming().is_some() {
            self.trail_unknown(no, now);
        }
        let target = self.claimed_by(no, claim.node);
        for conn in conns {
            self.end_for_takeover(no, conn, target.as_ref(), now);
        }
        self.drain.note_moved();
        let linger = self.drain.linger(&self.config);
        self.mark_all(no);
        self.mark_doubted(no, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.outbound.disconnected();
        self.set_online(no, false);
        self.detach_streams(no);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if let Some(moves) = session.moving.kept() {
            moves.straight.seal(moves.hold_until);
            moves.state.apply(MoveEvent::Sealed);
            (moves.hold_until, moves.reminder) = (None, None);
            (moves.doubt.resume, moves.doubt.until, moves.doubt.is_brief) = (None, None, false);
        }
        session.outbound.hold(Hold::None);
        session.will_due = Due::NEVER;
        session.disconnected_at = now.wall.into();
        // Should the new owner never come for it, the segment ends as the session would have.
        let expires =
            session.expiry_secs.map(|secs| now.mono + Duration::from_secs(u64::from(secs)));
        session.expires_due = expires.into();
        session.ownership = Ownership::Sealed(Box::new(Sealed {
            to: claim,
            earlier: None,
            at: now.wall,
            state: SealedState::NEW,
            linger_until: now.mono + linger,
            nudged: true,
            unvouched: false,
            given: Some(OrderKey::default()),
        }));
        let (client, own) = (session.client.clone(), session.claim);
        self.journal.begins(session, (own, claim), Side::Giving, now.mono, now);
        self.leave_local(no);
        self.will_over(no, client.clone());
        self.note_drained(no, now);
        self.open.remove(&client, no);
        self.tenants.remove(no, now);
        self.importing.remove(&no);
        self.sealed.insert((client, own), no);
        self.shared.leaves.names.seal(no, own.epoch);
        self.tidy_journal(now);
        self.shared.counters.handover_given(1);
        self.await_vouching(no);
        self.give_again(no, from, claim, now);
    }

    /// Ends the connection of a session that another node serves now. Its Will moves along, unless
    /// it is published: never for a planned move, which has a `target`, nor within its delay
    /// [MQTT-3.1.3-9].
    fn end_for_takeover(
        &mut self,
        no: SessionNo,
        conn: crate::shard::ConnId,
        target: Option<&crate::places::Target>,
        now: Now,
    ) {
        let was_served = self.sessions.get(&no).is_some_and(|session| session.conn == Some(conn));
        let will = self.sessions.get_mut(&no).and_then(|session| session.will.take());
        if let Some(session) = self.sessions.get_mut(&no) {
            // Neither parked nor ended by what follows.
            session.conn = None;
            session.pending = None;
        }
        match target {
            Some(target) => self.send_to(conn, target.reference.as_deref(), now),
            None => self.disconnect(conn, ReasonCode::SessionTakenOver, now),
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.will = will;
        let is_due =
            was_served && target.is_none() && self.config.terms.publishes_will_on_takeover();
        if let Some(will) = session.will.take_if(|will| is_due && will.delay_secs == 0) {
            let publisher = session.client.author();
            self.publish_will(publisher, &will, now);
        }
    }

    /// Says that a segment is sealed, once it is stored; to the greatest claim.
    pub(in crate::shard) fn give_again(
        &mut self,
        no: SessionNo,
        from: NodeKey,
        claim: Claim,
        now: Now,
    ) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let (client, fragment) = (session.client.clone(), session.claim);
        let Some(sealed) = session.sealed_mut() else { return };
        // Of one of the same epoch whoever claims it cannot have known. It may have served the client, whose
        // packet ids would begin where its began.
        let unknown = claim.epoch == sealed.to.epoch && claim.node != sealed.to.node;
        if claim < sealed.to || unknown {
            let refusal = Refusal::Superseded { by: sealed.to };
            return self.refuse_handover(from, &client, fragment, claim, refusal);
        }
        if claim > sealed.to {
            if claim.node != sealed.to.node {
                sealed.earlier = Some(sealed.to);
            }
            sealed.to = claim;
            sealed.state.apply(SealedEvent::Retargeted);
        }
        if sealed.unvouched {
            return self.refuse_handover(from, &client, fragment, claim, Refusal::Busy);
        }
        let earlier = sealed.earlier.filter(|it| it.node != claim.node);
        session.moving.change().reminder = Some((now.mono + REMINDER_FIRST, REMINDER_FIRST));
        let frame = super::header::encode(session, claim, &self.shared, now);
        let losses = session.extras.losses();
        self.turn.put_session(session);
        self.turn.change_owner();
        self.tell_trail(no, &client, from);
        if let Some(fragment) = earlier {
            // Across a partition the claimant may not know of it.
            let frame =
                HandoverFrame { client: client.clone(), fragment, claim, body: Body::Nudge };
            self.send_handover(from, frame.encode());
        }
        if Mutation::SealedBeforeCommit.is_on() {
            self.send_handover(from, frame);
        } else if losses > 0 || self.shared.sql.is_active() && from != self.config.node {
            let author = verge_broker_types::row_marks::Author::of(&client.author());
            let frame = Box::new(super::header::Unfinished { frame, author, losses });
            self.turn.when_durable(Effect::Header { to: from, frame });
        } else {
            self.turn.when_durable(Effect::Handover { to: from, frame });
        }
        self.arm(no);
    }

    /// The session's filters are among the new owner's routes.
    pub(in crate::shard) fn handle_routed(
        &mut self,
        client: &ClientKey,
        fragment: Claim,
        claim: Claim,
        (head, patient): (RouteHead, bool),
        now: Now,
    ) {
        let Some(no) = self.sealed_for(client, fragment, claim) else { return };
        let Some(sealed) = self.sessions.get_mut(&no).and_then(|session| session.sealed_mut())
        else {
            return;
        };
        sealed.state.apply(SealedEvent::Routed(head));
        if Mutation::RoutesGoAtOnce.is_on() && sealed.has_routes() {
            return self.begin_closing(no, now);
        }
        if !patient && sealed.linger_until <= now.mono && sealed.has_routes() {
            self.shared.counters.handover_hurried(1);
            tracing::warn!(%client, log = %fragment, "log segment closed before all absent nodes answered");
            return self.begin_closing(no, now);
        }
        self.arm(no);
    }

    /// What any node planned without the owner's routes up to `head` has arrived: segments that waited
    /// for it need no routes any more.
    pub(in crate::shard) fn flushed(&mut self, owner: NodeKey, head: RouteHead, now: Now) {
        self.border_swept(head, now);
        let reached =
            (owner, RouteHead::default(), SessionNo(0))..=(owner, head, SessionNo(u64::MAX));
        let due: Vec<_> = self.flushing.extract_if(reached, |_| true).collect();
        for flush @ (.., no) in due {
            if waits_for(self.sessions.get(&no), flush) {
                self.begin_closing(no, now);
            }
        }
    }

    /// Asks to be told when that holds for a segment. Tens of thousands may wait, and each is told by itself.
    pub(in crate::shard) fn ask_for_flush(
        &mut self,
        no: SessionNo,
        owner: NodeKey,
        head: RouteHead,
    ) {
        if self.flushing.len() > 2 * self.sealed.len() {
            self.flushing.retain(|flush @ (.., no)| waits_for(self.sessions.get(no), *flush));
        }
        self.flushing.insert((owner, head, no));
        self.turn.outputs.push_back(Output::Hub(HubMail::Flush { owner, head }));
    }

    /// The new owner has the whole segment, and it is closed.
    pub(in crate::shard) fn handle_drained(
        &mut self,
        client: &ClientKey,
        fragment: Claim,
        claim: Claim,
        now: Now,
    ) {
        let Some(no) = self.sealed_for(client, fragment, claim) else { return };
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(sealed) = session.sealed_mut() else { return };
        if !sealed.is_closed() && !Mutation::DrainedWhenCaughtUp.is_on() {
            return;
        }
        let to = sealed.to;
        self.pointers.insert(client.clone(), to);
        self.journal.ends(client, fragment, Side::Giving, "given", now);
        let later = self.gathering.take_later(client, fragment);
        self.end_session(no, Settled::Discarded, now);
        for (from, frame, question) in later {
            // An earlier owner may have asked.
            let (from, claim) = if frame.claim < to { (to.node, to) } else { (from, frame.claim) };
            self.handle_copy_asked(from, HandoverFrame { claim, ..frame }, question, now);
        }
    }

    /// Tells the new owner, once between two of its pulls, that there is something to pull.
    pub(in crate::shard) fn nudge(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let (client, fragment) = (session.client.clone(), session.claim);
        let Some(sealed) = session.sealed_mut() else { return };
        if std::mem::replace(&mut sealed.nudged, true) {
            return;
        }
        let claim = sealed.to;
        let frame = HandoverFrame { client, fragment, claim, body: Body::Nudge }.encode();
        self.send_handover(claim.node, frame);
    }

    /// Reminds whoever is to come for a session's segment of it, and does so again, later and later:
    /// what was said before may be lost, and a segment must not stay because nobody knows of it.
    pub(in crate::shard) fn remind(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let to = match &session.ownership {
            Ownership::Sealed(sealed) => Some(sealed.to),
            Ownership::Open => session.moving.superseded(),
        };
        let Some(claim) = to else {
            if let Some(moves) = session.moving.kept() {
                moves.reminder = None;
            }
            return;
        };
        let wait = session.moving.reminder.map_or(REMINDER_FIRST, |(_, wait)| wait);
        session.moving.change().reminder = Some((now.mono + wait, (wait * 2).min(REMINDER_LAST)));
        let (client, fragment) = (session.client.clone(), session.claim);
        let claim = self.owned_beyond(no, &client, claim).unwrap_or(claim);
        if claim.node != self.config.node && !self.peers.contains(&claim.node) {
            // It may have died before it told anybody of this segment, and the session gone on without it.
            self.ask_after(LogThatWaits { client: client.clone(), fragment, claim }, now);
        }
        let frame = HandoverFrame { client, fragment, claim, body: Body::Nudge }.encode();
        self.send_handover(claim.node, frame);
        self.arm(no);
    }

    /// Sessions whose segments wait for a node, which may have forgotten, or never heard, of them.
    pub(super) fn logs_waiting_for(&self, peer: NodeKey) -> Vec<SessionNo> {
        let waits = |session: &Session| match &session.ownership {
            Ownership::Sealed(sealed) => sealed.to.node == peer,
            Ownership::Open => session.moving.superseded().is_some_and(|by| by.node == peer),
        };
        let mut due: Vec<SessionNo> =
            self.sessions.values().filter(|session| waits(session)).map(|s| s.no).collect();
        due.sort_unstable();
        due
    }

    pub(super) fn sealed_for(
        &self,
        client: &ClientKey,
        fragment: Claim,
        claim: Claim,
    ) -> Option<SessionNo> {
        let no = self.sealed.get(&(client.clone(), fragment))?;
        match &self.sessions.get(&no)?.ownership {
            Ownership::Sealed(sealed) if sealed.to == claim => Some(no),
            Ownership::Sealed(_) | Ownership::Open => None,
        }
    }

    /// Why a segment is not given to an owner that pulls it, though it is here. Who claimed it later comes for it,
    /// but for a node that is forgotten: then the session is to be claimed beyond that.
    pub(super) fn refusal_for(&self, no: SessionNo, claim: Claim) -> Refusal {
        match self.sessions.get(&no).map(|session| &session.ownership) {
            Some(Ownership::Sealed(sealed))
                if sealed.to > claim && self.shared.places.is_forgotten(sealed.to.node) =>
            {
                Refusal::Superseded { by: sealed.to }
            }
            // What was pulled has ended, and this was gathered since for an earlier owner. It will remind of itself.
            Some(Ownership::Sealed(sealed)) if sealed.to < claim && sealed.is_closed() => {
                Refusal::Unknown
            }
            Some(Ownership::Sealed(_) | Ownership::Open) | None => Refusal::Busy,
        }
    }

    pub(in crate::shard) fn refuse_handover(
        &mut self,
        to: NodeKey,
        client: &ClientKey,
        fragment: Claim,
        claim: Claim,
        refusal: Refusal,
    ) {
        let body = Body::Refused(refusal);
        let frame = HandoverFrame { client: client.clone(), fragment, claim, body }.encode();
        self.send_handover(to, frame);
    }
}

/// Whether a segment still waits for this very flush.
fn waits_for(log: Option<&Session>, (owner, head, _): (NodeKey, RouteHead, SessionNo)) -> bool {
    let Some(Ownership::Sealed(sealed)) = log.map(|log| &log.ownership) else { return false };
    sealed.to.node == owner && sealed.state.is_flushing(head)
}
