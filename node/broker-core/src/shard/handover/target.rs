//! The new owner's side of a handover: claims the session, then requests and imports its data.
//!
//! One [`Import`] for each older log segment decides what to request and when. This module applies
//! those decisions to the session, its rows and the waiting client. The target answers CONNECT once
//! the sealed header is durable, then pulls in-flight messages, under their packet ids, before
//! queued ones.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RouteHead;
use verge_mesh_proto::handover::{Action, Body, HandoverFrame, Import, Refusal, SealedHeader};
use verge_model::{Claim, ClientKey, Mutation, NodeKey, Now};

use super::machine::{MoveEvent, Registry, Routes, SegmentEvent, Source};
use super::segment::Segment;
use super::state::Pace;
use crate::arrivals::SEGMENTS_PATIENT;
use crate::mail::HubMail;
use crate::router::parts::FilterParts;
use crate::shard::Shard;
use crate::shard::api::{Output, Side};
use crate::shard::handover::intent::{Intent, encode_with};
use crate::shard::registry::lookup::LogThatWaits;
use crate::shard::registry::update::merge_entry;
use crate::shard::session::Session;
use crate::shard::turn::Effect;

/// How long after the last import a message that comes by a second way is still recognised,
/// beyond the linger of the old owner's routes.
pub(in crate::shard) const SEEN_BEYOND_LINGER: Duration = Duration::from_secs(10);

/// Keeps a CONNECT that waits for the registry replicas from spinning if `handover.unreachable_wait` is 0.
const TOKEN_WAIT_MIN: Duration = Duration::from_millis(100);

impl Shard {
    /// Notes whether the source is closing a log segment, and says whether its import may end.
    ///
    /// It may not while its header may yet have to say what the session is.
    pub(in crate::shard) fn may_close_import(
        &mut self,
        client: &ClientKey,
        fragment: Claim,
        closing: bool,
    ) -> bool {
        let session = self.open_of(client).and_then(|no| self.sessions.get_mut(&no));
        let is_unserved = session.as_ref().is_some_and(|it| it.moving.claiming().is_some());
        let Some(segment) = session.and_then(|it| it.moving.segment_mut(fragment)) else {
            return true;
        };
        segment.state.apply(SegmentEvent::Pulled(if closing {
            Routes::Closing
        } else {
            Routes::Open
        }));
        !(is_unserved && segment.heard.is_some())
    }

    /// A segment is not given for a claim.
    pub(in crate::shard) fn handle_refused(
        &mut self,
        client: &ClientKey,
        (log, claim): (Claim, Claim),
        refusal: Refusal,
        now: Now,
    ) {
        let (said, refusal) = (refusal, self.refusal_of(client, log, refusal));
        if let (Refusal::Superseded { by }, Refusal::Unknown) = (said, refusal) {
            self.leave_word_to(client, (log, claim), by, now);
        }
        if let Some(refusal) = self.refusal_of_unproven(client, (log, claim), refusal, now) {
            self.import(client, log, claim, now, |import| import.handle_refused(refusal, now.mono));
        }
    }

    /// If a segment was to say what the session is, the one that has taken it in does; its header is asked for again.
    fn leave_word_to(
        &mut self,
        client: &ClientKey,
        (log, claim): (Claim, Claim),
        by: Claim,
        now: Now,
    ) {
        let Some(no) = self.open_of(client) else { return };
        let session = self.sessions.get_mut(&no).filter(|session| session.claim == claim);
        let Some(moves) = session.and_then(|session| session.moving.kept()) else { return };
        if moves.claiming() == Some(log)
            && let Some(later) = moves.segments.get_mut(&by)
        {
            later.restart(now);
            later.state.apply(SegmentEvent::Await);
            moves.state.apply(MoveEvent::Redirect(by));
            self.store_claim(no);
        }
    }

    /// Why a segment is refused. The session that came back to its node took in the segment it had left there: if
    /// that later segment is asked for too, there is nothing else.
    fn refusal_of(&self, client: &ClientKey, fragment: Claim, refusal: Refusal) -> Refusal {
        let session = self.open_of(client).and_then(|no| self.sessions.get(&no));
        if refusal == Refusal::Lost
            && session.is_some_and(|session| session.moving.state.has_ended())
        {
            // Its node has forgotten that it ended.
            return Refusal::Unknown;
        }
        let waits = |it: &Session| {
            it.moving.state.registry() == Registry::Asked && it.moving.unproven.is_none()
        };
        if refusal == Refusal::Lost && session.is_some_and(waits) {
            // The registry replicas may know that it was long ago.
            return Refusal::Busy;
        }
        let Refusal::Superseded { by } = refusal else { return refusal };
        // A claim of this epoch is a rival, for which the segment may be sealed.
        let asked = |it: &Session| it.moving.pulls(by) && by.epoch < it.claim.epoch;
        if by.node == fragment.node && session.is_some_and(asked) {
            return Refusal::Unknown;
        }
        refusal
    }

    /// Lets an answer reach the import it is for, if that still goes on under the same claim.
    pub(in crate::shard) fn import(
        &mut self,
        client: &ClientKey,
        fragment: Claim,
        claim: Claim,
        now: Now,
        event: impl FnOnce(&mut Import) -> Vec<Action>,
    ) {
        let Some(no) = self.open_of(client) else { return };
        let Some(session) = self.sessions.get_mut(&no).filter(|s| s.claim == claim) else { return };
        let Some(segment) = session.moving.segment_mut(fragment) else { return };
        let actions = event(&mut segment.import);
        self.act(no, fragment, actions, now);
        self.watch_trail(no, now);
        self.watch_ahead(no, now);
        self.arm(no);
    }

    /// A segment of a session that is, or was, ours waits to be pulled.
    pub(in crate::shard) fn handle_nudge(
        &mut self,
        from: NodeKey,
        client: &ClientKey,
        fragment: Claim,
        claim: Claim,
        now: Now,
    ) {
        if let Some(no) = self.found(client, now).filter(|no| self.has_entry(*no)) {
            if !self.is_replaced(no, from, fragment) {
                self.learn_segment(client, fragment, claim, now);
                self.import(client, fragment, claim, now, |import| import.handle_nudge(now.mono));
            }
            return;
        }
        let next = self.sealed_of(client).max(self.pointers.get(client));
        if let Some(next) = next.filter(|next| *next > claim) {
            // The session went on: so does the word, even to whoever said it, if it went there.
            let (client, body) = (client.clone(), Body::Nudge);
            let frame = HandoverFrame { client, fragment, claim: next, body }.encode();
            return self.send_handover(next.node, frame);
        }
        self.ask_after(LogThatWaits { client: client.clone(), fragment, claim }, now);
    }

    /// Another owner says that it holds a segment of a session that is ours, which we did not know of.
    pub(in crate::shard) fn learn_segment(
        &mut self,
        client: &ClientKey,
        fragment: Claim,
        claim: Claim,
        now: Now,
    ) {
        let Some(no) = self.open_of(client) else { return };
        let Some(session) = self.sessions.get(&no) else { return };
        let ours = session.claim >= claim && fragment < session.claim;
        if Mutation::UnknownLogStays.is_on()
            || !ours
            || session.moving.segments.contains_key(&fragment)
            || session.entry.is_none()
            // The registry replicas are about to say whether it is of the session before.
            || self.starts.contains_key(client)
        {
            return;
        }
        let is_routed = self.mark_conflicting(no, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let (moves, mut segment) = (session.moving.change(), Segment::to_pull(false, now));
        if is_routed {
            segment.state.apply(SegmentEvent::Conflicts);
        }
        moves.segments.insert(fragment, segment);
        self.recall_for_merge(no, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.remember_from(now);
        self.store_claim(no);
    }

    /// Stores what is claimed; then it is asked for.
    pub(in crate::shard) fn store_claim(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        self.turn.put_session(session);
        self.turn.change_owner();
        self.turn.when_durable(Effect::Claimed { session: no });
        self.arm(no);
    }

    pub(super) fn act(&mut self, no: SessionNo, fragment: Claim, actions: Vec<Action>, now: Now) {
        for action in actions {
            match action {
                Action::Send(Body::Routed { patient: true, .. }) if self.keeps_logs_open(no) => {}
                Action::Send(body) if !self.may_ask(no, fragment, &body, now) => {}
                Action::Send(body) => {
                    let Some(session) = self.sessions.get(&no) else { return };
                    let (client, claim) = (session.client.clone(), session.claim);
                    let frame = HandoverFrame { client, fragment, claim, body };
                    let frame = if frame.body == Body::Takeover {
                        encode_with(&frame, &Intent::of(session, fragment, now))
                    } else if matches!(frame.body, Body::Pull { .. }) {
                        super::left_groups::encode_pull(session, &frame)
                    } else {
                        frame.encode()
                    };
                    self.send_handover(fragment.node, frame);
                }
                Action::Header(header) => self.take_header(no, fragment, &header, now),
                Action::Entries(entries) => self.take_entries(no, fragment, entries, now),
                Action::CaughtUp => {
                    self.note_imported(no, fragment, now);
                    self.segment_heard(no, fragment, now);
                    self.caught_up(no, now);
                }
                Action::Superseded(by) => self.claim_again(no, by, now),
                Action::Lost => self.forget_log(no, fragment, now),
                Action::Finished { held } => self.segment_finished(no, fragment, held, now),
            }
        }
    }

    /// All that the node of a segment sent the client is known here.
    pub(super) fn segment_heard(&mut self, no: SessionNo, log: Claim, now: Now) {
        if let Some(segment) = self.sessions.get_mut(&no).and_then(|it| it.moving.segment_mut(log))
        {
            segment.state.apply(SegmentEvent::HistoryKnown);
        }
        self.review_doubt(no, now);
    }

    /// The session's claim is stored: its older segments are asked for. An old owner that seals its segment
    /// for a claim that a crash takes back would be told that nobody wants the segment.
    pub(in crate::shard) fn claim_stored(&mut self, no: SessionNo, now: Now) {
        if let Some(moves) = self.sessions.get_mut(&no).and_then(|s| s.moving.kept()) {
            moves.segments.values_mut().for_each(|segment| segment.import.begin(now.mono));
        }
        self.claimed(no, now);
    }

    /// The session's claim is stored: now it may be told.
    pub(super) fn claimed(&mut self, no: SessionNo, now: Now) {
        if !Mutation::ClaimNotRegistered.is_on() {
            self.put_registry(no);
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let due: Vec<Claim> = session.moving.segments.keys().copied().collect();
        self.note_claims(no, now);
        for fragment in due {
            self.importing.insert(no);
            if self.shared.places.is_forgotten(fragment.node) {
                self.forget_log(no, fragment, now);
            } else {
                self.ask(no, fragment, now);
            }
        }
        self.arm(no);
    }

    fn ask(&mut self, no: SessionNo, fragment: Claim, now: Now) {
        let is_absent = self.is_absent(fragment.node);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(segment) = session.moving.segment_mut(fragment) else { return };
        let actions = segment.import.handle_timeout(now.mono);
        let was_absent = segment.state.is_absent();
        segment.state.apply(SegmentEvent::Asked(if is_absent {
            Source::Absent
        } else {
            Source::Reachable
        }));
        if is_absent && !was_absent {
            session.moving.note_disorder();
            self.shared.counters.order_given_up(1);
            self.watch_trail(no, now);
            self.watch_ahead(no, now);
            self.caught_up(no, now);
        }
        let asked = !actions.is_empty();
        self.act(no, fragment, actions, now);
        if asked {
            self.ask_others(no, fragment);
        }
    }

    /// Takes in what the session was at the source.
    fn take_header(&mut self, no: SessionNo, fragment: Claim, header: &SealedHeader, now: Now) {
        self.take_will(no, header, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.moving.change().hear_later(fragment);
        let decides = session.moving.claiming() == Some(fragment);
        // Who was here when its client went elsewhere, and was not told, is owed what comes late.
        // The header of an older segment may be here before the one that decides.
        let came =
            session.moving.claiming().is_some() && session.subscriptions.keys().next().is_none();
        let Some(segment) = session.moving.segment_mut(fragment) else { return };
        segment.sealed_at = header.end;
        let conflicts = segment.state.conflicts();
        if !decides {
            segment.state.apply(SegmentEvent::Skip);
        }
        if decides {
            session.moving.change().unproven = None;
        }
        if !header.subscriptions.is_empty() {
            merge_entry(session, header);
        }
        for older in &header.open_fragments {
            let known = *older == session.claim || session.moving.segments.contains_key(older);
            if !known {
                let mut segment = Segment::to_pull(false, now);
                if conflicts {
                    segment.state.apply(SegmentEvent::Conflicts);
                }
                session.moving.change().segments.insert(*older, segment);
            }
        }
        session.moving.change().storing += 1;
        session.merge_receipts(header, &mut self.turn.batch);
        if session.moving.claiming().is_some() {
            session.note_header(header, &self.sealed);
        }
        self.turn.put_session(session);
        let unrepeated = session.inbound.unrepeated();
        self.await_repeats(no, unrepeated, now);
        self.take_settled(no, &header.settled);
        if came {
            self.note_arrival(no, now);
        }
        self.adopt_subscriptions(no, now);
        self.turn.promise(self.config.promise);
        self.turn.when_durable(Effect::HeaderStored { session: no, fragment });
        self.review_doubt(no, now);
    }

    /// The header is stored: the client may be told, and the segment pulled.
    pub(in crate::shard) fn header_stored(&mut self, no: SessionNo, fragment: Claim, now: Now) {
        self.not_storing(no);
        let hold = now.mono + self.config.handover_hold;
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let is_headed =
            session.moving.segments.get(&fragment).is_none_or(|it| !it.state.awaits_header());
        let decides = session.moving.claiming() == Some(fragment) && is_headed;
        if decides {
            // Nobody was served until now, so that nothing waited long.
            let moves = session.moving.change();
            (moves.hold_until, moves.pace) = (Some(hold), Pace::default());
        } else if session.moving.hold_until.is_some() {
            session.moving.change().hold_until = Some(hold);
        }
        session.hold();
        if decides {
            self.source_answered(no, true, now);
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(segment) = session.moving.segment_mut(fragment) else { return };
        let actions = segment.import.header_durable(now.mono);
        self.act(no, fragment, actions, now);
        self.ask_route_head(no);
        self.claim_stored(no, now);
        self.pump(no, now);
    }

    /// Asks how far the routes of this node are, with those of the session among them.
    pub(in crate::shard) fn ask_route_head(&mut self, no: SessionNo) {
        let token = self.number();
        let Some(session) = self.sessions.get_mut(&no) else { return };
        // A filter that another shard has a subscriber of may still be on its way to the hub.
        for filter in session.filters() {
            if let Some(route) = FilterParts::of(filter.as_str()).route(&filter) {
                self.turn.outputs.push_back(Output::Hub(HubMail::AddRoute(route)));
            }
        }
        if let Some(earlier) = session.moving.change().routes_token.replace(token) {
            self.settling.remove(&earlier);
        }
        self.settling.insert(token, no);
        let mail = HubMail::RouteHead { shard: self.config.index, token };
        self.turn.outputs.push_back(Output::Hub(mail));
        super::fence::open(self, no);
    }

    /// This node's routes are so far, with those of a session that asked among them.
    pub(in crate::shard) fn routed(&mut self, token: u64, head: RouteHead, now: Now) {
        let Some(no) = self.settling.remove(&token) else { return };
        self.shared.arrivals.mark(no, head);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let moves = session.moving.change();
        moves.routes_token = None;
        let mut all = Vec::new();
        let hasty = moves.segments.len().saturating_sub(SEGMENTS_PATIENT);
        if hasty > 0 {
            // Not all that was planned elsewhere comes by the older segments.
            self.shared.arrivals.forget(no, &mut self.turn.batch);
            moves.forget_arrival();
        }
        for (place, (fragment, segment)) in moves.segments.iter_mut().enumerate() {
            all.push((*fragment, segment.import.routed(head, place >= hasty)));
        }
        for (fragment, actions) in all {
            self.act(no, fragment, actions, now);
        }
    }

    /// An older segment is over.
    pub(super) fn segment_finished(
        &mut self,
        no: SessionNo,
        fragment: Claim,
        held: bool,
        now: Now,
    ) {
        let linger = self.config.handover_linger + SEEN_BEYOND_LINGER;
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.moving.change().segments.remove(&fragment);
        let how = if held { "imported" } else { "nothing was there" };
        self.journal.ends(&session.client, fragment, Side::Taking, how, now);
        if let Some(entry) = &mut session.entry {
            entry.mark_drained(fragment);
        }
        let moves = session.moving.change();
        moves.straight.end_one();
        if moves.segments.is_empty() {
            moves.seen.until = Some(now.mono + linger);
            moves.straight.clear();
            self.importing.remove(&no);
            self.shared.arrivals.settle(no, &mut self.turn.batch);
        }
        session.hold();
        let moves = session.moving.change();
        let decides = moves.claiming() == Some(fragment);
        if decides && !held && !moves.state.is_deferred() && moves.ask_later(fragment, now) {
            self.store_claim(no);
        } else if decides {
            // The node that was thought to have the session has none.
            let held = held || moves.state.is_deferred();
            self.source_answered(no, held, now);
            if !self.sessions.contains_key(&no) {
                return;
            }
        }
        if held {
            self.shared.counters.handover_completed(1);
        }
        self.review_doubt(no, now);
        self.put_registry(no);
        // What waited for the segment does so no longer.
        self.watch_ahead(no, now);
        self.pump(no, now);
        let ended = self.sessions.get(&no).is_some_and(|session| {
            let has_client = session.conn.is_some() || session.pending.is_some();
            session.moving.segments.is_empty() && !session.is_durable() && !has_client
        });
        if ended {
            self.park(no, now);
        }
    }

    /// What is due in a session that imports.
    pub(in crate::shard) fn claim_timeout(&mut self, no: SessionNo, now: Now) {
        self.doubt_timeout(no, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if session.moving.hold_until.is_some_and(|at| at <= now.mono) {
            self.held_long(no, now);
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if session.moving.silence_check.is_some_and(|at| at <= now.mono) {
            session.moving.change().silence_check = None;
            let client = session.client.clone();
            self.count_silence(&client, now);
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let is_silent = |log: Claim| self.shared.silences.since(log.node).is_some();
        let waits_for_disk =
            session.moving.waits_for_disk() && !session.moving.claiming().is_some_and(is_silent);
        if (session.moving.rests_on_token() || waits_for_disk)
            && let Some(pending) = session.pending.as_mut().filter(|it| it.deadline <= now.mono)
        {
            // The owner is not given up before the registry replicas have answered, nor for this node's own fsync.
            pending.deadline = now.mono + self.config.handover_unreachable_wait.max(TOKEN_WAIT_MIN);
        }
        let overdue = session.pending.as_ref().filter(|pending| pending.deadline <= now.mono);
        if let Some(conn) = overdue.map(|pending| pending.conn) {
            match session.moving.state.registry() {
                Registry::SourceFirst { .. } => self.registry_answered(no, None, now),
                Registry::Asked | Registry::Answered => self.owner_unreachable(no, conn, now),
            }
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let due =
            |segment: &Segment| segment.import.poll_timeout().is_some_and(|at| at <= now.mono);
        let fragments = session.moving.segments.iter().filter(|(_, segment)| due(segment));
        let due: Vec<Claim> = fragments.map(|(claim, _)| *claim).collect();
        for fragment in due {
            self.ask(no, fragment, now);
        }
        let Some(session) = self.sessions.get(&no) else { return };
        let given_up = session.moving.segments.iter().filter(|(_, segment)| {
            let ends = segment.search.as_ref().and_then(|search| search.ends);
            ends.is_some_and(|ends| ends <= now.mono)
        });
        for fragment in given_up.map(|(claim, _)| *claim).collect::<Vec<Claim>>() {
            self.forget_log(no, fragment, now);
        }
    }

    /// A link leads to a node that may hold segments of a session.
    pub(in crate::shard) fn ask_linked(&mut self, no: SessionNo, peer: NodeKey, now: Now) {
        let session = self.sessions.get_mut(&no).filter(|session| !session.is_sealed());
        let Some(moves) = session.and_then(|session| session.moving.kept()) else { return };
        let logs = moves.segments.iter_mut().filter(|(log, _)| log.node == peer);
        let all: Vec<_> =
            logs.map(|(log, segment)| (*log, segment.import.handle_peer_up(now.mono))).collect();
        for (log, actions) in all {
            self.act(no, log, actions, now);
            self.wait_for_turn(no, log, now);
        }
    }
}
