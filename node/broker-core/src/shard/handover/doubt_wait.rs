//! Makes QoS 2 messages that are [in doubt](super::doubt) wait, and lets them go when the silent node
//! answers, is decommissioned, or has been silent for `handover.doubt_max`.

use verge_broker_types::ids::SessionNo;
use verge_model::{Claim, Millis, NodeKey, Now};
use verge_mqtt_proto::session::{Entry, InflightState, OrderKey};
use verge_mqtt_proto::{InboundPublish, PacketId, QoS, ReasonCode};
use verge_storage::key::LANE_IMPORTED;

use super::machine::SegmentEvent;
use crate::debts;
use crate::shard::Shard;
use crate::shard::api::Delivery;
use crate::shard::connection::streams::api::Via;
use crate::shard::handover::doubt::{Origin, Resume};
use crate::shard::handover::held_packets::{HeldPackets, Packet};
use crate::shard::handover::publish_barrier::decode_aside;
use crate::shard::publish::Intake;
use crate::shard::session::Session;

/// By how much the time of another node may be misjudged after translation.
const CLOCK_ERROR_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// Most messages of a session that are noted as recent. Further ones are in doubt.
const RECENT_MAX: usize = 65_536;

impl Session {
    /// Sets aside the messages in doubt that are next to be sent. Returns whether there were any.
    #[inline]
    pub(in crate::shard) fn set_doubted_aside(&mut self, here: NodeKey) -> bool {
        self.moving.may_doubt() && self.set_next_doubted_aside(here)
    }

    #[cold]
    fn set_next_doubted_aside(&mut self, here: NodeKey) -> bool {
        let Self { outbound, moving, .. } = self;
        let mut is_any = false;
        loop {
            let follows = moving.doubt.keeps_order() && outbound.aside().next().is_some();
            let must_wait = |entry: &Entry| {
                moving.doubts(entry, here) || follows && entry.qos == QoS::ExactlyOnce
            };
            if !outbound.set_next_aside(must_wait) {
                if is_any && !moving.doubt.keeps_order() {
                    moving.note_disorder();
                }
                return is_any;
            }
            is_any = true;
        }
    }

    /// Another node has claimed the session, and may have sent any of its QoS 2 messages.
    pub(in crate::shard) fn doubt_all(&mut self, now: Now) {
        let (since, epoch) = (now.mono, self.claim.epoch);
        let resume = Resume { since, epoch, own_before: 0, ticket: None, keeps_order: false };
        self.moving.note_disorder();
        let doubt = &mut self.moving.change().doubt;
        doubt.resume.get_or_insert(resume).own_before = u64::MAX;
        doubt.restored_at = None;
    }

    /// Keeps the order of QoS 2 messages through a doubt that should end before `until`.
    pub(in crate::shard) fn doubt_briefly(&mut self, until: Millis) {
        let moves = self.moving.change();
        moves.doubt.is_brief = true;
        moves.hold_until = moves.hold_until.max(Some(until));
    }
}

impl Shard {
    /// Holds a PUBLISH if it is in doubt, or must follow one that is: `None` if it need not wait, else
    /// whether it was read.
    #[inline]
    pub(in crate::shard) fn holds_publish(
        &mut self,
        via: Via,
        no: SessionNo,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> Option<bool> {
        let session = self.sessions.get_mut(&no).filter(|it| it.moving.awaits_ids())?;
        let id = publish.packet_id.filter(|_| publish.qos == QoS::ExactlyOnce);
        let is_unknown = publish.dup && id.is_some_and(|id| !session.knows_id(id, Some(publish)));
        let lacks_ids = session.moving.lacking_ids().next().is_some();
        let is_awaiting = session.moving.hold_until.is_some() && session.is_behind();
        let doubt = &mut session.moving.change().doubt;
        let is_later = id.is_some() && doubt.held.has_publish();
        // While messages to the client keep their order for a segment, so do its own.
        doubt.is_brief |= is_later && is_awaiting;
        let follows = is_later && doubt.keeps_order();
        let waits = is_unknown || follows || doubt.held.would_overwrite(publish);
        if !waits {
            return None;
        }
        doubt.held_since.get_or_insert(session.claim.epoch);
        let is_held = doubt.held.push_publish(via, publish, now.mono);
        // Through a doubt of one round trip it stays unread. A long one must not block the client.
        let is_read = is_held || !doubt.keeps_order() || lacks_ids;
        if !is_read {
            self.hold(via.conn, no);
        } else if !is_held {
            doubt.held.note_dropped();
        }
        self.watch_doubt(no, now);
        Some(is_read)
    }

    /// Holds a PUBREL if it is in doubt. Returns whether it did.
    #[inline]
    pub(in crate::shard) fn holds_pubrel(
        &mut self,
        via: Via,
        no: SessionNo,
        id: PacketId,
        now: Now,
    ) -> bool {
        let is_in_doubt = |it: &&mut Session| it.moving.awaits_ids() && !it.knows_id(id, None);
        let Some(session) = self.sessions.get_mut(&no).filter(is_in_doubt) else { return false };
        let doubt = &mut session.moving.change().doubt;
        doubt.held_since.get_or_insert(session.claim.epoch);
        doubt.held.push_pubrel(via, id);
        self.watch_doubt(no, now);
        true
    }

    /// A message that a segment brought has come directly too, so no earlier owner can have sent it.
    /// Returns whether it was set aside.
    pub(in crate::shard) fn clears_doubt(&mut self, delivery: &Delivery) -> bool {
        let is_direct =
            delivery.qos == QoS::ExactlyOnce && self.segment_at_its_leaf(delivery).is_none();
        let Some(session) = self.sessions.get_mut(&delivery.session).filter(|_| is_direct) else {
            return false;
        };
        let name = delivery.name();
        if session.moving.doubt.origins.contains_key(&name) {
            session.moving.change().note_direct(name);
        }
        session.outbound.aside().any(|entry| entry.name() == name)
    }

    /// The session's oldest segment at the leaf that accepted a message. A server routes such a message when
    /// it arrives, which may be after an owner has pulled it from that segment and sent it.
    fn segment_at_its_leaf(&self, delivery: &Delivery) -> Option<Claim> {
        let (origin, leaves) = (delivery.message.id.node, &self.shared.leaves);
        if !leaves.are_used()
            || origin == self.config.node
            || leaves.servers.read().contains(&origin)
        {
            return None;
        }
        self.sessions
            .get(&delivery.session)?
            .moving
            .claims()
            .find(|log| log.node == origin)
            .copied()
    }

    /// Notes a QoS 2 message that is in doubt as if it came from [such a segment](Self::segment_at_its_leaf).
    pub(in crate::shard) fn note_if_routed_late(&mut self, delivery: &Delivery) {
        let log = self.segment_at_its_leaf(delivery).filter(|_| delivery.qos == QoS::ExactlyOnce);
        let session = self.sessions.get_mut(&delivery.session);
        let Some((log, moves)) = log.zip(session.and_then(|it| it.moving.kept())) else { return };
        if moves.unheard().next().is_some() {
            let origin = Origin::Segment { log, from_epoch: log.epoch };
            moves.doubt.origins.entry(delivery.name()).or_insert(origin);
        }
    }

    /// Notes a QoS 2 message that no earlier owner of a restored session can have sent.
    pub(in crate::shard) fn note_if_recent(&mut self, delivery: &Delivery, now: Now) {
        let session = self.sessions.get_mut(&delivery.session);
        let Some(moves) = session.and_then(|it| it.moving.kept()) else { return };
        let is_doubted = delivery.qos == QoS::ExactlyOnce && moves.unheard().next().is_some();
        let Some(restored_at) = moves.doubt.restored_at.filter(|_| is_doubted) else { return };
        let (origin, mut accepted) =
            (delivery.message.id.node, Some(delivery.message.stamp.wall()));
        self.shared.peer_clocks.translate(&mut accepted, origin, now);
        let age = accepted
            .filter(|_| self.shared.clock_offset(origin).is_some())
            .map(|at| now.wall.since(at));
        if age.is_some_and(|age| age + CLOCK_ERROR_MAX < now.mono.since(restored_at))
            && moves.doubt.origins.len() < RECENT_MAX
        {
            moves.doubt.origins.insert(delivery.name(), Origin::Recent);
        }
    }

    /// A session's connection has ended: its client repeats what was held.
    pub(in crate::shard) fn drop_held(&mut self, no: SessionNo) {
        if let Some(moves) = self.sessions.get_mut(&no).and_then(|it| it.moving.kept()) {
            let held = std::mem::replace(&mut moves.doubt.held, HeldPackets::new());
            moves.doubt.held_since = None;
            moves.doubt.unanswered = moves.doubt.unanswered.max(held.len());
        }
    }

    /// Something waits: sets the timer for the limit.
    pub(in crate::shard) fn watch_doubt(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get(&no).filter(|it| it.moving.doubt.until.is_none())
        else {
            return;
        };
        let until = self.doubt_ends(session).map(|(_, at)| at).min().unwrap_or(now.mono);
        if let Some(session) = self.sessions.get_mut(&no) {
            session.moving.change().doubt.until = Some(until);
        }
        self.arm(no);
    }

    /// When the limit ends the doubt about each segment, and about a resume (`None`). It counts from
    /// when the node fell silent, so that it does not begin again with each handover.
    fn doubt_ends(&self, session: &Session) -> impl Iterator<Item = (Option<Claim>, Millis)> {
        let (moves, silences) = (&session.moving, &self.shared.silences);
        let logs = moves.segments.iter();
        let logs = logs.filter(|(_, it)| !it.state.is_history_known() || !it.state.has_given_ids());
        let logs = logs.map(|(log, it)| (Some(*log), it.since, silences.since(log.node)));
        let cut_off = silences.latest().filter(|_| self.peers.is_empty());
        let resume = moves.doubt.resume.map(|resume| (None, resume.since, cut_off));
        logs.chain(resume).map(|(log, since, silent)| {
            (log, silent.map_or(since, |silent| silent.min(since)) + self.shared.doubt.limit)
        })
    }

    /// Ends the doubts that have lasted for `handover.doubt_max`. What they held may now come twice.
    pub(super) fn doubt_timeout(&mut self, no: SessionNo, now: Now) {
        let is_due = |it: &&Session| it.moving.doubt.until.is_some_and(|at| at <= now.mono);
        let Some(session) = self.sessions.get(&no).filter(is_due) else { return };
        let over = self.doubt_ends(session).filter(|(_, at)| *at <= now.mono);
        let over: Vec<Option<Claim>> = over.map(|(log, _)| log).collect();
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let moves = session.moving.change();
        for log in &over {
            match log.and_then(|log| moves.segments.get_mut(&log)) {
                Some(segment) => segment.state.apply(SegmentEvent::HistoryKnown),
                None => moves.doubt.resume = None,
            }
        }
        over.iter().flatten().for_each(|log| session.give_up_ids(*log, &mut self.turn.batch));
        let (moves, here) = (&session.moving, self.config.node);
        let deliveries = session.outbound.aside().filter(|it| !moves.doubts(it, here)).count();
        let packets =
            if moves.awaits_ids() { 0 } else { moves.doubt.held.len().max(moves.doubt.unanswered) };
        if let Some(log) = over.first().filter(|_| deliveries + packets > 0) {
            self.shared.doubt.note_released(deliveries + packets);
            self.journal.released(session, log.unwrap_or(session.claim), deliveries + packets, now);
            tracing::warn!(
                client = %session.client, deliveries, packets,
                "handover.doubt_max has passed without an answer; QoS 2 messages may repeat"
            );
        }
        self.review_doubt(no, now);
    }

    /// Some doubt may have ended: looks again at all that waits.
    pub(in crate::shard) fn review_doubt(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(moves) = session.moving.kept() else { return };
        if moves.unheard().next().is_none() {
            (moves.doubt.origins, moves.doubt.senders) = <_>::default();
        }
        if !moves.awaits_ids() {
            moves.doubt.unanswered = 0;
        }
        if moves.doubt.until.take().is_none() {
            return;
        }
        let is_unanswered = moves.doubt.unanswered > 0;
        let (packets, has_dropped) = std::mem::take(&mut moves.doubt.held).into_parts();
        let latest = moves.claims().map(|it| it.epoch).max();
        let is_contested =
            moves.doubt.held_since.is_some_and(|since| Some(since) < latest) && !packets.is_empty();
        if !moves.awaits_ids() {
            moves.doubt.held_since = None;
        }
        let conn = session.conn;
        session.outbound.return_aside();
        if let Some(conn) = conn.filter(|_| is_contested) {
            let words = "another node has had this session meanwhile; connect again";
            if !self.config.terms.publishes_will_on_takeover() {
                session.will = None;
            }
            return self.disconnect_saying(conn, ReasonCode::UnspecifiedError, words, now);
        }
        for (via, packet) in packets {
            // One of them may have ended the connection, and a stream may have been reset.
            if self.session_of(via.conn) == Some(no) && self.has_stream(via) {
                self.take_held(via, no, &packet, now);
            }
        }
        if let Some(conn) = conn.filter(|_| has_dropped) {
            let words = "too many QoS 2 packets waited for another node; connect again";
            self.disconnect_saying(conn, ReasonCode::QuotaExceeded, words, now);
        } else if let Some(conn) = conn {
            self.free(conn);
        }
        if is_unanswered {
            self.watch_doubt(no, now);
        }
        self.pump(no, now);
    }

    fn take_held(&mut self, via: Via, no: SessionNo, packet: &Packet, now: Now) {
        match packet {
            Packet::Pubrel(id) => self.handle_pubrel(via, no, *id, now),
            Packet::Publish(bytes, came) => {
                let Some(mut publish) = decode_aside(bytes) else { return };
                // The wait counts towards its expiry [MQTT-3.3.2-6].
                let waited = u32::try_from(now.mono.since(*came).as_secs()).unwrap_or(u32::MAX);
                if let Some(properties) = &mut publish.properties {
                    let left = properties.message_expiry_interval;
                    properties.message_expiry_interval = left.map(|it| it.saturating_sub(waited));
                }
                let waits = self.holds_publish(via, no, &publish, now).is_some()
                    || self.wait_for_trail(via, no, &publish, now) == Some(true);
                if !waits && self.is_within_capabilities(via, &publish, now) {
                    let pressed = self.shared.router.pressure().is_any();
                    self.take_publish(
                        via,
                        no,
                        &publish,
                        Intake { pressed, known: None, has_limits: true },
                        now,
                    );
                }
            }
        }
    }

    /// Another node may have served the session. If it has routes here, marks what is queued as in doubt,
    /// and returns true.
    pub(in crate::shard) fn mark_conflicting(&mut self, no: SessionNo, now: Now) -> bool {
        let is_routed = |it: &&mut Session| it.subscriptions.keys().next().is_some();
        let Some(session) = self.sessions.get_mut(&no).filter(is_routed) else { return false };
        let before = session.moving.doubt.resume;
        session.doubt_all(now);
        self.mark_doubted(no, now);
        if let Some(session) = self.sessions.get_mut(&no) {
            session.moving.change().doubt.resume = before;
        }
        true
    }

    /// Moves the messages in doubt among those that were imported. That is stored, and tells the next
    /// owner, or the next incarnation, that any other segment may have sent them.
    pub(in crate::shard) fn mark_doubted(&mut self, no: SessionNo, now: Now) {
        if !self.sessions.get(&no).is_some_and(|session| session.moving.may_doubt()) {
            return;
        }
        self.recall_for_merge(no, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let (here, batch) = (self.config.node, &mut self.turn.batch);
        session.outbound.return_aside();
        let moves = &session.moving;
        let is_due = |entry: &Entry| moves.doubts(entry, here) && entry.order.lane != LANE_IMPORTED;
        let sent = session.outbound.after(OrderKey::default());
        let sent = sent.filter(|(entry, sent)| sent.is_some() && is_due(entry));
        let sent: Vec<_> = sent.map(|(entry, _)| (entry.name(), entry.message.clone())).collect();
        let queued = session.outbound.take_where(is_due);
        for (name, message) in sent {
            let order = session.import_order(None, &message);
            session.outbound.move_inflight(name, order, |entry, id, segment| {
                debts::move_entry(no, entry, order, now, batch);
                if entry.marked {
                    debts::put_inflight(no, entry, id, segment == InflightState::Released, batch);
                }
            });
        }
        for mut entry in queued {
            let order = session.import_order(None, &entry.message);
            debts::move_entry(no, &mut entry, order, now, batch);
            session.outbound.push(entry);
        }
        // Where they came from says nothing about the other node.
        session.moving.change().doubt.origins.clear();
    }
}
