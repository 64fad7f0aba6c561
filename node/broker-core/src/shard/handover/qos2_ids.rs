//! Transfers the packet ids of a client's unreleased QoS 2 publications between owners.
//!
//! The target needs the ids from the node that served the client last. With one missing it accepts
//! a message twice, and with one too many it drops the next message under that id [MQTT-4.3.3-10].
//! That node need not be the last owner, which the client may have left before CONNACK. Such an
//! owner reports this, and the ids of the owner before it apply. An owner that served the client without
//! those ids names the segment that has them, and they are added when its header comes.

use verge_mesh_proto::handover::SealedHeader;
use verge_model::{Claim, Mutation, Now};
use verge_mqtt_proto::PacketId;
use verge_storage::Batch;

use super::machine::{MoveEvent, SegmentEvent};
use super::state::Moves;
use crate::shard::Shard;
use crate::shard::api::SessionNo;
use crate::shard::session::Session;
use crate::shard::turn::Effect;

/// What the header of an older segment says of them.
#[derive(Debug)]
pub(crate) struct Received {
    /// As in [`SealedHeader::received`].
    ids: Vec<u16>,
    /// The latest of the segments that its owner was pulling.
    before: Option<Claim>,
    /// The segment without whose ids its owner served the client.
    lacking: Option<Claim>,
    /// The segments that its owner would have turned to if that one had no list.
    fallbacks: Vec<Claim>,
}

impl Received {
    fn of(header: &SealedHeader) -> Self {
        let logs = &header.open_fragments;
        let lacking =
            logs.split_last().filter(|(last, rest)| rest.contains(last)).map(|(last, _)| *last);
        let is_repeated = |(at, log): &(usize, &Claim)| logs[..*at].contains(log);
        let repeated = logs.iter().enumerate().filter(is_repeated).map(|(_, log)| *log);
        let fallbacks = repeated.filter(|log| Some(*log) != lacking).collect();
        Self {
            ids: header.received.clone(),
            before: logs.iter().max().copied(),
            lacking,
            fallbacks,
        }
    }

    /// Whether they are all that the client may repeat, whatever is known of earlier owners.
    fn is_all(&self) -> bool {
        self.ids.iter().filter(|id| **id == 0).count() > 1
    }

    /// Whether its owner had all ids. One that lacks some keeps its client from reusing any of them.
    fn is_last_word(&self) -> bool {
        self.lacking.is_none() && self.awaited().is_none()
    }

    fn add_to(&self, session: &mut Session, batch: &mut Batch) {
        let mut parts = self.ids.split(|id| *id == 0);
        add_ids(parts.next().unwrap_or_default(), session, batch);
        let on_streams = parts.next().unwrap_or_default().iter().copied();
        let on_streams: Vec<PacketId> = on_streams.filter_map(PacketId::new).collect();
        for id in &on_streams {
            batch.put_received_on_stream(session.no.0, id.get());
        }
        session.restore_received(on_streams);
        if let Some(unsure) = parts.next().filter(|it| !it.is_empty() && self.lacking.is_some()) {
            session.moving.change().doubt.unsure_ids = unsure.to_vec();
        }
    }

    /// What remains to be known of it once its ids are taken.
    fn without_ids(mut self: Box<Self>) -> Box<Self> {
        self.ids.retain(|id| *id == 0);
        self
    }

    /// The segment for whose header its owner was still waiting.
    fn awaited(&self) -> Option<Claim> {
        self.before.filter(|_| !self.is_all() && self.ids.last() == Some(&0))
    }
}

impl Moves {
    /// Whether a segment was gathered for a silent node, and so has no packet identifiers.
    ///
    /// An owner that inherits such a segment is not told so. It goes by the name, which has the epoch
    /// of a segment that does not answer, and by a header that has no identifiers and awaits none.
    pub(super) fn stands_in_without_ids(&self, log: Claim) -> bool {
        let Some(segment) = self.segments.get(&log) else { return false };
        let is_empty = |it: &Received| it.ids.iter().all(|id| *id == 0) && it.is_last_word();
        let mut others = self.segments.iter().filter(|(other, _)| **other != log);
        segment.is_recovered
            || segment.received.as_deref().is_some_and(is_empty)
                && others.any(|(other, it)| other.epoch == log.epoch && it.search.is_some())
    }
}

fn add_ids(ids: &[u16], session: &mut Session, batch: &mut Batch) {
    for id in ids.iter().copied().filter_map(PacketId::new) {
        session.inbound.handle_publish(id);
        batch.put_received(session.no.0, id.get());
    }
}

/// [`SealedHeader::received`] of a session.
pub(in crate::shard) fn received_of(session: &Session) -> Vec<u16> {
    let mut received: Vec<u16> = session.inbound.iter().map(|id| id.get()).collect();
    received.push(0);
    received.extend(session.received_on_streams().iter().map(|id| id.get()));
    if session.moving.segments.values().all(|older| !older.state.awaits_header()) {
        received.push(0);
        received.extend(&session.moving.doubt.unsure_ids);
    }
    received
}

impl Session {
    /// Takes the received ids out of use until the awaited header says whether they still hold.
    pub(in crate::shard) fn set_received_aside(&mut self, batch: &mut Batch) {
        let ids: Vec<u16> = received_of(self).into_iter().filter(|id| *id != 0).collect();
        self.moving.change().doubt.unsure_ids = ids;
        self.forget_all_received();
        batch.delete_received_of(self.no.0);
    }
}

impl Shard {
    /// The next owner says PUBREC for each id of a segment that was just sealed. Under `strict` it is not told
    /// them before this node would have said so itself.
    pub(super) fn await_vouching(&mut self, no: SessionNo) {
        let waits = self.shared.copies.is_strict() && self.turn.is_any_order_held();
        let Some(session) = self.sessions.get_mut(&no).filter(|_| waits) else { return };
        if received_of(session).iter().any(|id| *id != 0)
            && let Some(sealed) = session.sealed_mut()
        {
            sealed.unvouched = true;
            self.turn.put_session(session);
            self.turn.when_durable(Effect::Vouch(no));
        }
    }

    /// Now it would.
    pub(in crate::shard) fn vouch(&mut self, no: SessionNo, now: Now) {
        let Some(sealed) = self.sessions.get_mut(&no).and_then(|it| it.sealed_mut()) else {
            return;
        };
        sealed.unvouched = false;
        let to = sealed.to;
        self.give_again(no, to.node, to, now);
    }

    /// The header of `log` came while the client is served without some owner's ids.
    pub(super) fn take_late_received(&mut self, no: SessionNo, log: Claim, header: &SealedHeader) {
        let session = self.sessions.get_mut(&no);
        if let Some(segment) = session.and_then(|session| session.moving.segment_mut(log)) {
            segment.received = Some(Box::new(Received::of(header)));
        }
    }

    /// Adds the ids that are awaited, if they are here, and those that their owner awaited in turn.
    pub(in crate::shard) fn follow_received(&mut self, no: SessionNo, now: Now) {
        let Self { sessions, sealed, turn, config, .. } = self;
        let Some(session) = sessions.get_mut(&no) else { return };
        let Some(first) = session.moving.doubt.ids_from else { return };
        while let Some(log) = session.moving.doubt.ids_from {
            let is_own =
                log.node == config.node && !sealed.contains(&(session.client.clone(), log));
            let moves = session.moving.change();
            let received = match moves.segments.get_mut(&log) {
                // The session was not sealed then, so it has those ids, if anybody has.
                _ if is_own => None,
                Some(segment) if segment.received.is_none() => break,
                Some(segment) => {
                    segment.state.apply(SegmentEvent::IdsMerged);
                    segment.received.take()
                }
                None => None,
            };
            let next = received.as_ref().and_then(|it| it.awaited().or(it.lacking));
            let earlier =
                received.as_ref().and_then(|it| it.lacking).filter(|it| Some(*it) != next);
            match received {
                Some(_) => moves.doubt.ids_from = next,
                None => moves.doubt.await_next_ids(&moves.segments),
            }
            moves.doubt.ids_from_before.extend(earlier);
            moves.doubt.ids_from_before.extend(received.iter().flat_map(|it| &it.fallbacks));
            // Two nodes that claimed the same epoch did not know of each other.
            let mut rivals = moves
                .segments
                .iter()
                .filter(|(_, it)| !it.is_recovered && !it.state.has_given_ids());
            if let Some((rival, _)) = rivals.find(|(it, _)| {
                it.epoch == log.epoch && it.node != log.node && it.node != config.node
            }) {
                let next = moves.doubt.ids_from.replace(*rival);
                moves.doubt.ids_from_before.extend(next);
            }
            // If that node awaited another in turn, it let the client reuse none of them.
            let unsure = std::mem::take(&mut moves.doubt.unsure_ids);
            if moves.doubt.ids_from.is_some() {
                add_ids(&unsure, session, &mut turn.batch);
            } else {
                moves.doubt.ids_from_before.clear();
            }
            if let Some(received) = received {
                received.add_to(session, &mut turn.batch);
            }
        }
        if session.moving.doubt.ids_from != Some(first) {
            // They are of an earlier connection: a PUBLISH without DUP under one of them is new.
            session.inbound.reconnected();
            let unrepeated = session.inbound.unrepeated();
            turn.put_session(session);
            self.await_repeats(no, unrepeated, now);
            self.review_doubt(no, now);
        }
    }

    /// The header of `log` came while the session's client is not served. If the one that decides is here now,
    /// its ids are taken, and the client waits only for this batch.
    pub(super) fn take_received(&mut self, no: SessionNo, log: Claim, header: &SealedHeader) {
        let Self { sessions, sealed, turn, config, .. } = self;
        let Some(session) = sessions.get_mut(&no) else { return };
        if let Some(segment) = session.moving.segment_mut(log) {
            segment.received = Some(Box::new(Received::of(header)));
        }
        while let Some(decides) = session.moving.claiming()
            && let Some(segment) =
                session.moving.segment_mut(decides).filter(|it| it.state.awaits_header())
            && let Some(received) = segment.received.take()
        {
            segment.state.apply(SegmentEvent::Decided);
            // What this node received before its client went elsewhere is over there, unless it was not served.
            let went_on = received.before.is_some_and(|log| log.node != config.node);
            let is_newer = received.is_all() || went_on && !session.moving.state.is_deferred();
            if received.is_last_word() && is_newer {
                session.forget_all_received();
                turn.batch.delete_received_of(no.0);
            }
            received.add_to(session, &mut turn.batch);
            // A session that never left this node has its ids here.
            let is_a_log =
                |log: &Claim| went_on || sealed.contains(&(session.client.clone(), *log));
            let earlier = received.awaited().filter(|log| *log < decides && is_a_log(log));
            let moves = session.moving.change();
            // Still awaited are the ids of a later owner, or of the node that a copy stands for.
            let copied =
                moves.doubt.ids_from.filter(|it| it.epoch >= decides.epoch && *it != decides);
            let replaced =
                std::mem::replace(&mut moves.doubt.ids_from, copied.or(received.lacking));
            let (awaited, before) = (moves.doubt.ids_from, &mut moves.doubt.ids_from_before);
            if received.is_last_word() && awaited.is_none() {
                before.clear();
            } else {
                let others = replaced.iter().chain(&received.lacking).chain(&received.fallbacks);
                before.extend(others.filter(|log| Some(**log) != awaited));
            }
            match earlier.and_then(|log| Some((log, moves.segments.get_mut(&log)?))) {
                Some(_) if Mutation::UnservedOwnerDecides.is_on() => {
                    moves.state.apply(MoveEvent::Redirect(log))
                }
                Some((earlier, segment)) => {
                    segment.state.apply(SegmentEvent::Await);
                    moves.state.apply(MoveEvent::Defer(earlier));
                }
                None => {
                    moves.state.apply(MoveEvent::Redirect(log));
                    moves.doubt.ids_from = moves.doubt.ids_from.or(received.awaited());
                }
            }
            // That later owner may have waited for this header too, and lead back to it.
            if let Some(segment) = moves.segments.get_mut(&decides).filter(|_| copied.is_some()) {
                segment.received = Some(received.without_ids());
            }
        }
    }
}
